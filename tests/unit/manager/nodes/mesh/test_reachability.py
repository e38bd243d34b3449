"""The leader finds the addresses of a mesh's nodes, and users are shown only those."""

from collections.abc import AsyncIterator

import pytest
from msgspec.structs import replace

from manager.access.settings import Settings
from manager.ingress.status import ingress_status
from manager.monitoring.alerts.messages import message_of
from manager.monitoring.problems.hosts import on_host
from manager.nodes.mesh import reachability
from manager.store import keys
from manager.store.codec import encode
from manager.store.commit import Commit
from manager.store.kv import Put
from shoal.common.deploy_checks.dns_advice import dns_advice
from shoal.common.random_values import SystemIds
from shoal.model.changes import Create, Delete, Update
from shoal.model.mesh import (
    MESH_SETTINGS,
    MeshMember,
    MeshReport,
    MeshSettings,
    NodeMeshReport,
    SeenEndpoint,
)
from shoal.model.nodes.public_addresses import NodeAddresses
from shoal.model.objects import NodeSession, Task
from shoal.model.problems.alerts import Alert
from tests.unit.manager.api.manager_api import MANAGER2, ME, WORKER, Manager, running_manager
from tests.unit.manager.ingress.certificates.builders import ingress_on

TRAEFIK = "404 None text/plain"
ROUTER, CLOUD, SERVER, SERVER6 = "203.0.113.9", "203.0.113.4", "198.51.100.1", "2001:db8::1"
HOSTS = {  # mesh address, own addresses, where ssh connected to, where others see it
    ME: ("10.63.0.1", ("192.168.1.5",), "192.168.1.5", ROUTER),
    MANAGER2: ("10.63.0.2", (SERVER, SERVER6), SERVER, SERVER),
    WORKER: ("10.63.0.3", ("172.31.0.4",), CLOUD, CLOUD),
}
A_RECORDS = "Create DNS A records that point your domains to one or more nodes ({})."


class Leader:
    """The leader m1 is at home, m2 has public addresses, and w1 is behind 1:1 NAT."""

    def __init__(self, manager: Manager) -> None:
        self.manager, self.memory, self.now = manager, manager.memory, 0.0
        self.responses = dict.fromkeys(
            (*(host[0] for host in HOSTS.values()), SERVER, CLOUD), TRAEFIK
        )
        self.lost: set[str] = set()
        self.asked: list[str] = []
        commit = Commit(manager.kv, self.memory, SystemIds())
        self.controller = reachability.Reachability(self.memory, commit, ME, self._ask)

    async def _ask(self, address: str) -> str:
        self.asked.append(address)
        if address in self.lost:
            self.lost.remove(address)
            return ""
        return self.responses.get(address, "")

    async def run(self, after: float = 0.0) -> None:
        self.now += after
        await self.controller.reconcile()

    async def put(self, key: str, value: object) -> None:
        outcome = await self.manager.kv.txn((), (Put(key.encode(), encode(value)),))
        await self.memory.wait_for(outcome.revision)

    async def turn_ingress_on(self) -> None:
        for made in ingress_on(*HOSTS):
            await self.manager.write(Create(replace(made, guard=0)))
            if isinstance(made, Task):
                await self.put(keys.status_key(made.id), made.status)

    async def report(self, **seen_at: str) -> None:
        """Store where m2 sees the others, and where w1 sees m2."""
        for observer, peers in ((MANAGER2, (ME, WORKER)), (WORKER, (MANAGER2,))):
            seen = tuple(
                SeenEndpoint(
                    peer=HOSTS[peer][0],
                    endpoint=f"{seen_at.get(peer[:2], HOSTS[peer][3])}:51822",
                )
                for peer in peers
            )
            report = MeshReport(own_addresses=HOSTS[observer][1], seen=seen)
            old = self.memory.keyed(NodeMeshReport, observer)
            new = NodeMeshReport(id=NodeMeshReport.id_for(observer), report=report)
            await self.manager.write(
                Update(replace(old, report=report)) if old else Create(new)
            )

    def advice(self) -> list[str]:
        return list(dns_advice(ingress_status(self.memory)))

    def note(self, name: str) -> str:
        (host,) = (host for host in ingress_status(self.memory).hosts if host.name == name)
        return host.message.rpartition("; ")[2]


@pytest.fixture
async def leader(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Leader]:
    async with running_manager() as manager:
        found = Leader(manager)
        monkeypatch.setattr(reachability, "monotonic", lambda: found.now)
        settings = MeshSettings(id=MeshSettings.id_for(MESH_SETTINGS), subnet="10.63.0.0/22")
        await manager.create(settings)
        for node, (address, own, given, _) in HOSTS.items():
            await found.put(keys.session_key(node), NodeSession(manager=ME, session="s"))
            await manager.create(
                MeshMember(
                    id=MeshMember.id_for(address),
                    address=address,
                    public_key=address,
                    node_id=node,
                    own_addresses=own,
                    given_endpoints=(f"{given}:51822",),
                )
            )
        await found.report()
        await found.run()
        yield found


async def test_dns_advice_names_the_nodes_that_visitors_reach(leader: Leader) -> None:
    assert not leader.asked, "nothing is requested while the ingress is off"
    await leader.turn_ingress_on()
    assert all(host.is_checking for host in ingress_status(leader.memory).hosts)
    await leader.run()
    assert not any(host.is_checking for host in ingress_status(leader.memory).hosts)
    assert leader.advice() == [
        A_RECORDS.format(f"{SERVER}, {CLOUD}"),
        A_RECORDS.format(SERVER6).replace(" A ", " AAAA "),
        "Visitors cannot reach m1 directly; the other nodes forward requests there.",
    ]
    assert leader.note("m1") == "not for the DNS: it has no public IP"


@pytest.mark.parametrize("response", ["", "200 router text/html"])
async def test_node_is_left_out_until_its_port_80_leads_to_the_ingress(
    leader: Leader, response: str
) -> None:
    await leader.turn_ingress_on()
    leader.responses[CLOUD] = response
    await leader.run()
    assert leader.advice()[0] == A_RECORDS.format(SERVER)
    assert leader.note("w1") == f"not for the DNS: port 80 is not reachable at {CLOUD}"
    leader.responses[CLOUD] = TRAEFIK
    await leader.run(after=60)
    assert leader.advice()[0] == A_RECORDS.format(f"{SERVER}, {CLOUD}")


async def test_one_lost_request_keeps_the_address(leader: Leader) -> None:
    await leader.turn_ingress_on()
    leader.lost = {CLOUD}
    await leader.run()
    assert leader.advice()[0] == A_RECORDS.format(f"{SERVER}, {CLOUD}")


async def test_overload_keeps_the_address_for_minutes_and_its_end_is_seen_soon(
    leader: Leader,
) -> None:
    both = A_RECORDS.format(f"{SERVER}, {CLOUD}")
    await leader.turn_ingress_on()
    await leader.run()
    del leader.responses[CLOUD]
    for after in (600, *[10] * 11):
        await leader.run(after)
        assert leader.advice()[0] == both
    await leader.run(after=10)
    assert leader.advice()[0] == A_RECORDS.format(SERVER)
    leader.responses[CLOUD] = TRAEFIK
    await leader.run(after=10)
    assert leader.advice()[0] == both


async def test_changed_address_is_checked_at_once(leader: Leader) -> None:
    await leader.turn_ingress_on()
    await leader.run()
    leader.responses["203.0.113.5"] = leader.responses.pop(CLOUD)
    await leader.report(w1="203.0.113.5")
    await leader.run()
    assert leader.advice()[0] == A_RECORDS.format(f"{SERVER}, 203.0.113.5")


async def test_settled_cluster_is_neither_asked_nor_written(leader: Leader) -> None:
    await leader.turn_ingress_on()
    await leader.run()
    leader.asked.clear()
    revision = leader.memory.revision
    await leader.run(after=59)
    assert not leader.asked
    await leader.run(after=600)
    assert CLOUD in leader.asked
    assert leader.memory.revision == revision


async def test_node_that_is_silent_inside_the_mesh_keeps_its_estimate(leader: Leader) -> None:
    await leader.turn_ingress_on()
    del leader.responses["10.63.0.3"], leader.responses[CLOUD]
    for _ in range(4):
        await leader.run(after=1)
    assert not any(host.is_checking for host in ingress_status(leader.memory).hosts)
    assert leader.advice()[0] == A_RECORDS.format(f"{SERVER}, {CLOUD}")


async def test_administrators_get_addresses_outside_the_mesh(leader: Leader) -> None:
    settings = Settings(leader.manager.operations, leader.manager.clock)
    assert settings.addresses() == ("192.168.1.5", SERVER)
    assert settings.addresses(prefer_public=True) == (SERVER, "192.168.1.5")
    assert {"192.168.1.5", SERVER, SERVER6} <= set(settings.completed().names)
    worker = leader.memory.node(WORKER)
    assert on_host(leader.memory, worker, "true") == f"ssh root@{CLOUD} true"
    alert = Alert(
        id=Alert.id_for("a"), cause="", kind="host-lost", severity="error", title="", reason=""
    )
    assert message_of(leader.memory, ME, alert, None).link.startswith(f"https://{SERVER}:2385/")


async def test_records_go_with_the_mesh(leader: Leader) -> None:
    await leader.manager.write(*map(Delete, leader.memory.all_keyed(MeshSettings)))
    assert reachability.is_needed(leader.memory)
    await leader.run()
    assert not leader.memory.all_keyed(NodeAddresses)
    assert not reachability.is_needed(leader.memory)
