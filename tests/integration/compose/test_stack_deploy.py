"""The real `docker stack deploy` stores the same specs, so a takeover restarts nothing."""

import asyncio
from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from manager.apps.api_views.history import history
from manager.apps.networks.completion import with_networking
from manager.cluster_objects.networks import canonical_network
from manager.cluster_objects.service_checks.service_networks import resolve_networks
from manager.cluster_objects.service_checks.spec_defaults import canonical_service
from manager.orchestration.tasks.slots import compare_specs
from shoal.common.engine_http.server import EngineServer
from shoal.model.shoal_labels import ALIASES, REPLACE
from shoal.model.spec.network import NetworkSpec
from shoal.model.spec.secrets_and_configs import PayloadSpec
from shoal.model.spec.service import ServiceSpec
from tests.integration.compose.sample_projects import ELEMENTS, PROJECTS, app_of
from tests.tools import tool
from tests.unit.manager.api.control_loop import control_loop
from tests.unit.manager.api.manager_api import Manager, running_manager

_ALSO_STACKS = (
    "gitea kafka nextcloud portainer rabbitmq traefik_labels voting_app wireguard wordpress"
)
FILES = [
    ELEMENTS / "of_stacks.yaml",
    *(PROJECTS / f"{name}.yaml" for name in _ALSO_STACKS.split()),
]


async def stack_deploy(manager: Manager, file: Path, directory: Path) -> None:
    flags = ("--detach", "--resolve-image=never")
    await docker(manager, directory, "stack", "deploy", "-c", str(file), *flags, "app")


async def docker(manager: Manager, directory: Path, *words: str) -> None:
    """Run the CLI against a manager without an agent, so no images are pulled."""
    router, socket = manager.router(), directory / "s"
    (info,) = (route for route in router if route.pattern == "/internal/info")
    router.add("GET", "/info", info.handler)
    async with EngineServer(router) as server:
        await server.serve_unix(socket)
        process = await asyncio.create_subprocess_exec(
            *(tool("docker"), "-H", f"unix://{socket}", *words),
            env={"DOCKER_API_VERSION": "1.50", "DOCKER_CONFIG": str(directory)},
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
        )
        output, _ = await process.communicate()
    assert process.returncode == 0, output.decode()


async def create_externals(manager: Manager) -> None:
    await manager.operations.networks.create(NetworkSpec(name="proxy"))
    await manager.operations.payloads.create_secret(PayloadSpec(name="existing", data=b"x"))
    await manager.operations.payloads.create_config(PayloadSpec(name="existing", data=b"x"))


def as_stored(manager: Manager, spec: ServiceSpec) -> ServiceSpec:
    secrets = {secret.name: secret.id for secret in manager.memory.secrets()}
    configs = {config.name: config.id for config in manager.memory.configs()}
    container = spec.task_template.container_spec
    assert container is not None
    container = replace(
        container,
        secrets=tuple(
            replace(ref, secret_id=secrets[ref.secret_name]) for ref in container.secrets
        ),
        configs=tuple(
            replace(ref, config_id=configs[ref.config_name]) for ref in container.configs
        ),
    )
    spec = replace(spec, task_template=replace(spec.task_template, container_spec=container))
    return resolve_networks(manager.memory, canonical_service(spec))


@pytest.mark.parametrize("file", FILES, ids=lambda file: file.stem)
async def test_converted_specs_match_docker_stack_deploy(file: Path, tmp_path: Path) -> None:
    async with running_manager(timeout=60) as manager, control_loop(manager):
        await create_externals(manager)
        await stack_deploy(manager, file, tmp_path)
    memory = manager.memory
    app = with_networking(memory, app_of(file), dict)
    stored = {service.spec.name: service.spec for service in memory.services()}
    for service in app.services.values():
        ours, theirs = as_stored(manager, service.spec), stored.pop(service.spec.name)
        labels = {name: value for name, value in ours.labels.items() if name != ALIASES}
        assert msgspec.to_builtins(replace(ours, labels=labels)) == msgspec.to_builtins(theirs)
        assert compare_specs(ours, theirs) == (True, True)
    assert stored == {}
    networks = {
        network.name: network.spec for network in memory.networks() if network.spec.labels
    }
    assert {network.name: canonical_network(network) for network in app.networks} == networks
    for specs, payloads in ((app.secrets, memory.secrets()), (app.configs, memory.configs())):
        assert {spec.name: spec.labels for spec in specs} == {
            payload.name: {**payload.labels, REPLACE: "true"}
            for payload in payloads
            if payload.labels
        }


async def test_restart_and_repeated_deploy_add_no_version(tmp_path: Path) -> None:
    """The CLI sorts lists and adds empty objects when it sends a spec back."""
    async with running_manager() as manager, control_loop(manager):
        await create_externals(manager)
        await stack_deploy(manager, FILES[0], tmp_path)
        for service in list(manager.memory.services()):
            await docker(manager, tmp_path, "service", "update", "-d", "--force", service.id)
        await stack_deploy(manager, FILES[0], tmp_path)

        assert [entry.changes for entry in history(manager.memory, "app")[1:]] == []
