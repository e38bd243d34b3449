"""What a command waits for: its round trips and its imports."""

import asyncio
import re
import subprocess
import sys

import msgspec
import pytest
from msgspec.structs import replace

from shoal import __version__
from shoal.cli.__main__ import main
from shoal.cli.client.endpoint import ssh_endpoint
from shoal.common.engine_http.client import Exchange
from shoal.model.api.apps.deploys import DeployEvent, Plan, Verdict
from shoal.model.api.apps.rollouts import RolloutStatus
from shoal.model.api.apps.settings import SettingsList
from shoal.model.api.apps.status import AppStatus, ServiceStatus
from shoal.model.api.routes.versions import API_VERSION, ApiVersions
from shoal.model.logs.search import LogPage
from tests.integration.client.fake_managers import FakeCluster

SHOP = "/shoal/v1/apps/shop"
SERVICES = [
    ServiceStatus(name=name, id=name, image="web", state="running", running=1, desired=1)
    for name in ("web", "db", "cache")
]
STATUS = AppStatus(name="shop", version=1, services=SERVICES)
DEPLOYED = Verdict(
    succeeded=True, changed=False, summary="done", status=STATUS, is_verified=True
)
OTHERS = [
    AppStatus(name=name, version=1, services=[replace(SERVICES[0], id=f"{name}web")])
    for name in (f"app{number}" for number in range(30))
]
ANSWERS = {
    "/shoal/versions": ApiVersions(versions=(API_VERSION,), release=__version__),
    "/shoal/v1/problems": [],
    "/shoal/v1/apps": [STATUS, *OTHERS],
    "/shoal/v1/logs": LogPage(),
    "/services": [{"ID": service.id, "Spec": {}} for service in SERVICES],
    "/tasks": [],
    SHOP: STATUS,
    "/shoal/v1/node-dependencies": [],
    f"{SHOP}/history": [],
    f"{SHOP}/other-folders": [],
    f"{SHOP}/rollout": RolloutStatus(),
    f"{SHOP}/settings/values": SettingsList(),
    f"{SHOP}/plan": Plan(),
    f"{SHOP}/deploy": DeployEvent(verdict=DEPLOYED),
    f"{SHOP}/stop": DeployEvent(verdict=DEPLOYED),
}

_PRINTING_MODULES = """
import sys
from shoal.cli.__main__ import main

status = main()
print(*sys.modules)
sys.exit(status)
"""


@pytest.fixture
def shop(hosts, tmp_path, monkeypatch):
    """Start a cluster, and change to the folder of its app."""
    cluster = hosts.start(FakeCluster("c1", {"m1": ("manager", "10.0.0.1")}), saved_as="prod")
    cluster.answers = msgspec.to_builtins(ANSWERS)
    (folder := tmp_path / "shop").mkdir()
    services = ", ".join(f"{service.name}: {{image: web}}" for service in SERVICES)
    (folder / "compose.yaml").write_text(f"services: {{{services}}}")
    monkeypatch.chdir(folder)


@pytest.fixture
def sent(shop, monkeypatch):
    """Return the paths that a command has sent together, for each of its round trips."""
    assert main(["ps"]) == 0  # the first command learns the cluster's nodes
    start, flights, waiting = Exchange.start, [], set()

    async def record(exchange, head, request):
        if not waiting:
            flights.append([])
        flights[-1] += re.findall(r"(?m)^[A-Z]+ (/[^ ?]*)", head.decode())
        waiting.add(exchange)
        try:
            await asyncio.sleep(0.01)  # other requests of this round trip follow at once
            return await start(exchange, head, request)
        finally:
            waiting.remove(exchange)

    monkeypatch.setattr(Exchange, "start", record)
    return flights


@pytest.mark.parametrize(
    ("command", "count"),
    [
        ("status", 2),
        ("status --json", 2),
        ("status shop", 2),
        ("status --app shop", 2),
        ("status -H ssh://m1", 1),
        ("ps", 3),  # in a project, with its tasks
        ("app ls", 2),
        ("ps shop", 4),
        ("logs", 5),  # without any lines, it also reads the log drivers
        ("logs shop", 5),
        ("logs web db", 5),
        pytest.param(f"logs {' '.join(app.name for app in OTHERS)}", 5, id="logs of 30 apps"),
        ("deploy", 3),
        ("app stop shop", 3),
        ("app stop shop/web", 3),
    ],
)
def test_command_stays_within_its_round_trips(sent, command, count):
    assert main(command.split()) == 0
    assert len(sent) == count, sent


@pytest.mark.parametrize(
    ("command", "own", "in_all"),
    [("ps", 110, 305), ("ps shop", 100, 275), ("logs", 125, 320), ("status", 115, 310)],
)
async def test_command_imports_only_what_it_uses(hosts, shop, command, own, in_all):
    """Imports are most of such a command's time. Before raising a bound, look for the cause."""
    async with hosts.socket_of(ssh_endpoint("m1")) as socket:
        words = [
            sys.executable,
            "-c",
            _PRINTING_MODULES,
            *command.split(),
            f"-Hunix://{socket}",
        ]
        done = await asyncio.to_thread(subprocess.run, words, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    modules = done.stdout.splitlines()[-1].split()
    assert {"_colorize", "ctypes", "rich", "shoal.model.programs.catalogue"}.isdisjoint(modules)
    assert {"shoal.model.api.apps.deploys", "shoal.model.objects", "shutil"}.isdisjoint(modules)
    assert sum(name.startswith("shoal.") for name in modules) <= own, modules
    assert len(modules) <= in_all, modules


def test_deploy_starts_its_build_in_the_fourth_round_trip(sent, tmp_path):
    (tmp_path / "shop/compose.yaml").write_text("services: {web: {build: .}}")
    (tmp_path / "shop/Dockerfile").write_text("FROM scratch")
    assert main(["deploy"]) == 1  # this manager has no builder
    assert sent[2:4] == [[f"{SHOP}/plan"], ["/grpc", "/session"]]
