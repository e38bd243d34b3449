"""After a boot, the stored routes name other nodes' tasks only if the node was off briefly."""

import asyncio
import errno
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import msgspec
import pytest
from msgspec.structs import replace

from agent.cluster.boot.record import BootContent, BootRecord
from agent.cluster.boot.starts import BootStarts
from agent.task.boot_gate import BootGate
from shoal.model.assignment import AssignedTask, Assignments, LocalRestarts, Payload
from shoal.model.ingress.delivery import ROUTING_ID, Routing
from shoal.model.ingress.traefik_source import PROXY_SERVICE, SOURCE_LABEL
from shoal.model.spec.task import ContainerSpec
from tests.doubles.boot_host import MemoryBootHost

pytestmark = pytest.mark.looptime

START = datetime(2027, 1, 1, tzinfo=UTC)
OWN, PEER, LABEL = "http://10.0.1.2:80", "http://10.0.2.2:80", "https://example.test"
ALL = {"both": [OWN, PEER], "peer": [PEER], "own": [OWN], "label": [LABEL]}
ONLY_OWN = {"both": [OWN], "peer": [], "own": [OWN], "label": [LABEL]}
ROUTING = Routing(
    http={
        "services": {
            name: {"loadBalancer": {"servers": [{"url": url} for url in urls]}}
            for name, urls in ALL.items()
        }
    },
    backends=frozenset({("10.0.1.2", 80), ("10.0.2.2", 80)}),
    tasks={"10.0.1.2:80": "web.1", "10.0.2.2:80": "web.2"},
)
RULE = LocalRestarts(after_failure=True, after_boot=True)
WEB = AssignedTask(id="web", service_id="w", service_name="web", name="web.1")
PROXY = AssignedTask(
    id="proxy",
    service_id="p",
    service_name=PROXY_SERVICE,
    name="proxy",
    container=ContainerSpec(labels={SOURCE_LABEL: "auto"}),
    local_restarts=RULE,
)


@pytest.fixture(autouse=True)
def _no_threads(monkeypatch):
    """Virtual time would pass while a thread works."""
    monkeypatch.setattr(asyncio, "to_thread", AsyncMock(side_effect=lambda f, *a: f(*a)))


class Node:
    def __init__(self, routing=ROUTING):
        self.now, self.disk = START, MemoryBootHost()
        secrets = {ROUTING_ID: Payload(id=ROUTING_ID, data=msgspec.json.encode(routing))}
        self.assignments = Assignments(tasks={"web": WEB, "proxy": PROXY}, secrets=secrets)
        content = BootContent(tasks=frozenset(self.assignments.tasks), secrets=secrets)
        self.disk.record = BootRecord(content=content, confirmed_at=START, ran_at=START)
        self.disk.save = self.save = Mock(wraps=self.disk.save)

    @asynccontextmanager
    async def running(self, *, off=0, has_booted=True):
        self.now += timedelta(minutes=off)
        self.gate = BootGate(is_closed=has_booted)
        self.worker = Mock(assignments=self.assignments, statuses=dict)
        self.worker.reports.has_session = False
        clock = SimpleNamespace(now=lambda: self.now)
        self.starts = BootStarts(self.disk, self.gate, self.worker, clock)
        async with asyncio.TaskGroup() as self.group:
            self.group.create_task(self.starts.run())
            await asyncio.sleep(31)
            yield
            self.group.cancel()

    async def spend(self, minutes):
        for _ in range(minutes):
            self.now += timedelta(minutes=1)
            await asyncio.sleep(62)

    @property
    def routing(self):
        secrets, _ = self.worker.resume.call_args.args
        return msgspec.json.decode(secrets[ROUTING_ID].data, type=Routing)

    @property
    def servers(self):
        return {
            name: [server["url"] for server in service["loadBalancer"].get("servers", ())]
            for name, service in self.routing.http["services"].items()
        }


@pytest.mark.parametrize(
    ("off", "servers"), [(19, ALL), (-1, ALL), (21, ONLY_OWN), (-30, ONLY_OWN)]
)
async def test_other_nodes_stay_only_after_a_brief_pause(off, servers):
    node = Node()
    async with node.running(off=off):
        assert node.servers == servers
        assert (("10.0.2.2", 80) in node.routing.backends) == (servers is ALL)


@pytest.mark.parametrize("way", ["boot", "agent restart", "session lost", "session"])
async def test_running_node_renews_the_time_of_its_routes_but_not_the_records_age(way):
    node = Node()
    async with node.running(has_booted=way == "boot"):
        if way.startswith("session"):
            node.worker.reports.has_session = way == "session"
            node.starts.assigned(node.assignments)
        await node.spend(30)
    assert node.save.call_count <= 7
    assert (node.disk.record.confirmed_at > START) == (way == "session")
    async with node.running(off=14):
        assert node.servers == ALL


async def test_outdated_routes_stay_outdated_until_a_manager_answers():
    node = Node()
    async with node.running(off=-30):
        await node.spend(35)
        assert node.servers == ONLY_OWN
    async with node.running(off=1):
        assert node.servers == ONLY_OWN
        node.starts.session_opened()
        node.starts.assigned(node.assignments)
        await node.spend(1)
    async with node.running(off=1):
        assert node.servers == ALL


async def test_clock_that_is_set_after_the_boot_reveals_a_long_pause():
    node = Node()
    async with node.running():
        node.now += timedelta(days=1)
        await asyncio.sleep(6)
        assert node.servers == ONLY_OWN


async def test_routes_to_own_tasks_alone_cost_no_writes():
    node = Node(replace(ROUTING, tasks={"10.0.1.2:80": "web.1"}))
    async with node.running():
        await node.spend(30)
    node.save.assert_not_called()


async def test_full_disk_does_not_cost_the_record():
    node = Node()
    node.disk.write_error = OSError(errno.ENOSPC, "No space left on device")
    async with node.running():
        await node.spend(25)
        assert node.servers == ALL
    assert node.disk.record.ran_at == START


async def test_task_that_waits_for_its_owner_is_avoided_until_it_starts():
    node = Node()
    async with node.running():
        node.group.create_task(node.gate.wait(WEB, AsyncMock(), has_files=True))
        await asyncio.sleep(6)
        assert node.servers == ALL | {"both": [PEER]}
        assert await node.starts.start_for_owner("web")
        await asyncio.sleep(6)
        assert node.servers == ALL
