"""A rollout that one version has begun is finished by the next one, or after a downgrade."""

import json
import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.e2e.cluster import Cluster
from tests.polling import eventually
from tests.upgrade.release_sandbox import release_sandbox
from tests.upgrade.switching import check_no_daemon_failed, take, upgrade_directly
from tests.upgrade.user import User
from tests.upgrade.versions import TODAY, Version

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(600)]

Services = dict[str, dict[str, Any]]

SLEEPER = {
    "image": "busybox:latest",
    "pull_policy": "never",
    "stop_signal": "KILL",
    "command": ["sleep", "3600"],
    "restart": "always",
}
GATEKEEPER = {**SLEEPER, "volumes": ["gate:/gate"]}


def gated(release: int, order: str = "start-first", replicas: int = 1, **deploy: Any) -> dict:
    """Return a service whose second release is healthy only after the test opens the gate."""
    check = "true" if release == 1 else "test -e /gate/open"
    return {
        **SLEEPER,
        "environment": {"RELEASE": str(release)},
        "volumes": ["gate:/gate:ro"],
        "healthcheck": {"test": check, "start_period": "10m", "start_interval": "1s"},
        "deploy": {
            "replicas": replicas,
            "update_config": {"order": order, "monitor": "1ms"},
            **deploy,
        },
    }


def with_backend(release: int, name: str) -> Services:
    client = gated(release) | {"depends_on": [name], "networks": [f"of-{name}"]}
    return {"web": client, name: gated(1) | {"networks": [f"of-{name}"]}}


def only_web(**options: Any) -> tuple[Services, Services]:
    return {"web": gated(1, **options)}, {"web": gated(2, **options)}


CHANGES = {
    "start-first": only_web(replicas=2),
    "stop-first": only_web(order="stop-first", replicas=2),
    "no-room": only_web(placement={"max_replicas_per_node": 1}),
    "renamed-backend": (with_backend(1, "api"), with_backend(2, "core")),
}


@pytest.fixture(params=["direct", "upgrade", "downgrade"])
def versions(request, seventh: Version, eighth: Version) -> tuple[Version, Version]:
    pairs = {
        "direct": (seventh, TODAY),
        "upgrade": (eighth, TODAY),
        "downgrade": (TODAY, eighth),
    }
    return pairs[request.param]


@pytest.fixture
def cluster(
    versions: tuple[Version, Version], tmp_path: Path, monkeypatch
) -> Iterator[Cluster]:
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path / "docker"))
    with release_sandbox(versions[0], 1, 0) as found:
        found.load("busybox-latest")
        yield found


def start_deploy(user: User, app: str, services: Services) -> subprocess.Popen:
    networks = {name: {} for keys in services.values() for name in keys.get("networks", ())}
    project = {"services": services | {"keeper": GATEKEEPER}, "networks": networks}
    file = user.folder / f"{app}.yaml"
    file.write_text(json.dumps(project | {"volumes": {"gate": {}}}))
    cluster = user.cluster
    shoal = (*cluster.shoal, "-H", cluster.hosts["m1"]["docker_host"])
    words = ("deploy", f"--name={app}", f"--file={file}", "--remove-orphans")
    return subprocess.Popen((*shoal, *words), stdin=subprocess.DEVNULL)


def containers(cluster: Cluster, app: str) -> dict[str, tuple[str, str]]:
    """Map the ID of each running container of an app to its service and release."""
    label = f"label=com.docker.stack.namespace={app}"
    ids = cluster.docker("m1", "ps", "-q", "--filter", label).split()
    found = {}
    for container in json.loads(cluster.docker("m1", "inspect", *ids)):
        config = container["Config"]
        service = config["Labels"]["com.docker.swarm.service.name"].removeprefix(f"{app}_")
        variables = dict(variable.split("=", 1) for variable in config["Env"])
        found[container["Id"]] = service, variables.get("RELEASE", "")
    return found


def new_containers(cluster: Cluster, app: str) -> set[str]:
    return {id_ for id_, found in containers(cluster, app).items() if found == ("web", "2")}


def test_other_release_finishes_rollout_and_keeps_its_new_task(
    cluster: Cluster, versions: tuple[Version, Version], tmp_path: Path
) -> None:
    user = User(cluster, tmp_path / "user")
    first = [start_deploy(user, app, before) for app, (before, _) in CHANGES.items()]
    assert [client.wait() for client in first] == [0] * len(CHANGES)
    begun = {}
    for app, (_, after) in CHANGES.items():
        with start_deploy(user, app, after) as client:
            try:
                begun[app] = eventually(partial(new_containers, cluster, app), bool)
            finally:
                client.kill()  # the leader goes on with the rollout

    if versions[1] is TODAY:
        upgrade_directly(cluster)
    else:
        take(cluster, "m1", versions[1], manager="m1")
    for app in CHANGES:
        user.exec(f"{app}_keeper", "touch", "/gate/open")

    for app, (_, after) in CHANGES.items():
        history = partial(cluster.call, "m1", f"/../shoal/v1/apps/{app}/history")
        eventually(history, lambda found: [v["State"] for v in found] == ["deployed"] * 2)
        wanted = [("keeper", "")]
        for name, keys in after.items():
            wanted += [(name, keys["environment"]["RELEASE"])] * keys["deploy"]["replicas"]
        eventually(
            lambda app=app: sorted(containers(cluster, app).values()), sorted(wanted).__eq__
        )
        assert begun[app] <= new_containers(cluster, app)
    check_no_daemon_failed(cluster)
