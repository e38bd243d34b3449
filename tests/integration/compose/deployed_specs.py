"""The specs that the sample projects have after a deploy, and after a change of variables.

A spec that changes with a release of Shoal restarts its service at the next deploy. The
samples' `.txt` files show the converted specs, so `deployed_specs.txt` has only a digest of
each stored spec, and the fields in which it differs from the step before.

`python -m tests.integration.compose.deployed_specs` rewrites that file.
"""

import hashlib
import json
import re
import tempfile
from collections.abc import Iterator
from pathlib import Path

import msgspec

from manager.apps.compose.conversion import convert
from manager.cluster_objects.service_checks.spec_defaults import canonical_service
from shoal.cli.compose.loading import load_project
from shoal.cli.compose.project import Project
from shoal.cli.compose.project_options import ProjectOptions
from shoal.model.apps.port_addresses import AddressState
from shoal.model.errors import ClusterError
from shoal.model.spec.network import NetworkSpec
from shoal.model.spec.secrets_and_configs import PayloadSpec
from tests.integration.compose.sample_projects import SAMPLES, loaded
from tests.integration.compose.settings_app import SettingsApp, with_app
from tests.simulation.quiet import quiet
from tests.unit.manager.apps.app_cluster import APP
from tests.unit.manager.apps.bind_project import BindProject

RECORDED = Path(__file__).with_suffix(".txt")
ACCEPTED = [s for s in SAMPLES if not s.with_suffix(".txt").read_text().startswith("refused")]

_DEVICES = ("/dev/dri", "/dev/net/tun", "/dev/serial/by-id/usb-zigbee")
_USUAL = re.compile(r"\.RollbackConfig|\.UpdateConfig\.(?!Order)")
"""Fields that nearly every deploy adds. Only the digest has them."""

Fields = set[str]


def recorded(sample: Path) -> str:
    sections = RECORDED.read_text().strip().split("\n\n")
    return next(text for text in sections if text.startswith(f"# {sample.stem}\n"))


def observed(sample: Path) -> str:
    lines = [f"# {sample.stem}"]

    async def run(app: SettingsApp) -> None:
        await _prepare(app)
        project = _with_variable(sample)
        converted = convert(APP, project.document, project.files, {}).services.values()
        before = _fields(app, [canonical_service(service.spec) for service in converted])
        for name, step in (("deploy", _deploy), ("env set", _set_variables)):
            try:
                await step(app, project)
            except ClusterError as error:
                lines.append(f"{name} refused: {error}")
                return
            after = _fields(app, [s.spec for s in app.cluster.memory.services_of_app(APP)])
            lines.extend(f"{name} {line}" for line in _differences(before, after))
            before = after

    with_app(run)()
    return "\n".join(lines)


async def _prepare(app: SettingsApp) -> None:
    """Create the external objects that the samples name."""
    app.cluster.completes_jobs = True
    await app.operations.networks.create(NetworkSpec(name="proxy", driver="overlay"))
    for name in ("existing", "restic-password"):
        await app.operations.payloads.create_secret(PayloadSpec(name=name, data=b"secret"))
    await app.operations.payloads.create_config(PayloadSpec(name="existing", data=b"config"))
    for device in _DEVICES:
        app.cluster.node_files.put(device, "m1", "m2", "w1")
    app.cluster.node_files.addresses["m2"]["192.168.1.2"] = AddressState.OWN


def _with_variable(sample: Path) -> Project:
    """Load a sample with an override file in which its first service uses `${LEVEL}`."""
    first = min(loaded(sample).document["services"])
    with tempfile.NamedTemporaryFile("w", suffix=".yaml") as override:
        override.write(f"services: {{{first}: {{environment: ['LEVEL=${{LEVEL:-info}}']}}}}")
        override.flush()
        options = ProjectOptions(
            directory=sample.parent,
            environment={"POSTGRES_PASSWORD": "example"},
            files=(str(sample), override.name),
            name=APP,
        )
        return load_project(options)


async def _deploy(app: SettingsApp, project: Project) -> None:
    services = project.document["services"]
    client = BindProject(app.cluster)
    client.on_hosts = set(_DEVICES)
    await client.deploy(
        project.document,
        files=project.files,
        written=project.written,
        variables=project.variables,
        images={key: f"built-{key}" for key in services if "build" in services[key]},
        timeout=10,
    )


async def _set_variables(app: SettingsApp, _: Project) -> None:
    await app.set(LEVEL="debug", DB_PASSWORD="changed", APP_PORT="8080", AIRFLOW_UID="1000")


def _fields(app: SettingsApp, specs) -> dict[str, Fields]:
    """Return the fields of each spec, with names in place of the IDs of other objects."""
    memory, text = app.cluster.memory, msgspec.json.encode(specs).decode()
    for used in (*memory.networks(), *memory.secrets(), *memory.configs()):
        text = text.replace(used.id, used.name)
    return {spec["Name"]: set(_flattened(spec)) for spec in json.loads(text)}


def _flattened(value, path: str = "") -> Iterator[str]:
    if value and isinstance(value, dict | list):
        for key, item in value.items() if isinstance(value, dict) else enumerate(value):
            yield from _flattened(item, f"{path}.{key}")
    else:
        yield f"{path}={value}"


def _differences(before: dict[str, Fields], after: dict[str, Fields]) -> Iterator[str]:
    for name, fields in sorted(after.items()):
        if fields != (old := before.get(name, set())):
            digest = hashlib.sha256(repr(sorted(fields)).encode()).hexdigest()[:8]
            new = " ".join(sorted(field for field in fields - old if not _USUAL.match(field)))
            new = re.sub(r"(^|(?<= ))(\.TaskTemplate)?(\.ContainerSpec)?\.", "", new)
            new = re.sub(r"[0-9a-f]{58}([0-9a-f]{6})", r"\1", new)
            yield f"{name.removeprefix(f'{APP}_')} {digest}: {new}"


if __name__ == "__main__":
    quiet()
    RECORDED.write_text("\n\n".join(map(observed, ACCEPTED)) + "\n")
