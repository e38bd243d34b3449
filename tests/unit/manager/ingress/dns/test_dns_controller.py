"""The records follow the nodes, slowly where overload or flapping could be the cause."""

import asyncio
import inspect
import random
from collections.abc import Awaitable, Callable

import pytest
from msgspec.structs import replace

from manager.backup.take_over import paused_work
from manager.ingress.dns.presence import DnsPresence, dns_presence
from manager.ingress.dns.zone_edits import Edit, RecordSet
from manager.ingress.dns.zone_jobs import ProviderFailed
from manager.state import pauses
from shoal.model.api.dns import RemovalRequest
from shoal.model.backups.take_over import PENDING, PendingTakeOver
from shoal.model.changes import Delete, Update
from shoal.model.errors import AlreadyExists, FailedPrecondition
from shoal.model.ingress.certificates import CertificateOrder
from shoal.model.ingress.dns_records import DnsAddresses, DnsZone, DnsZoneState, Lookup
from shoal.model.ingress.floating_ip import FloatingIP
from shoal.model.ingress.settings import SETTINGS
from shoal.model.shutdowns import NodeShutdown
from shoal.model.spec.node import NodeSpec
from tests.unit.manager.ingress.dns.dns_cluster import (
    FOREIGN,
    WILDCARD,
    ZONE,
    DnsCluster,
    dns_cluster,
    ip,
    ips,
    node_id,
)

pytestmark = pytest.mark.looptime

URL, HOME = "https://ip.invalid/?token=secret", f"home.{ZONE}"


def with_cluster(test: Callable[..., Awaitable[None]]) -> Callable[..., Awaitable[None]]:
    """Pass three nodes as the first argument. A fixture would run in real time."""

    async def run(**arguments: object) -> None:
        async with dns_cluster() as cluster:
            await test(cluster, **arguments)

    _, *rest = inspect.signature(test).parameters.values()
    vars(run)["__signature__"] = inspect.Signature(rest)
    return run


def shutdown(number: int) -> NodeShutdown:
    return NodeShutdown(id=NodeShutdown.id_for(node_id(number)), boot_id="b")


def presence(cluster: DnsCluster, number: int) -> DnsPresence | None:
    return dns_presence(cluster.memory, node_id(number), cluster.manager.clock.now())


def changes(cluster: DnsCluster) -> list[Edit]:
    return [edit for edit in cluster.zone.edits if (edit.name, edit.kind) == (ZONE, "A")]


async def test_name_waits_for_the_ingress_and_then_gets_four_nodes_at_once() -> None:
    async with dns_cluster(6, is_set_up=False) as cluster:
        await cluster.connect()
        await cluster.add(ZONE)
        assert not await cluster.after(5)
        assert (cluster.status().state, cluster.zone.edits) == ("waiting", [])
        assert "shoal ingress on" in cluster.problems()[0].reason
        await cluster.turn_ingress_on()
        assert await cluster.after(5) == ips(1, 2, 3, 4)
        assert (cluster.status().state, cluster.problems()) == ("published", [])
        await asyncio.sleep(60)
        await cluster.set_up(2, is_up=False)
        assert await cluster.after(2) == ips(1, 3, 4, 5)
        assert len(changes(cluster)) == 2


@with_cluster
async def test_dead_node_leaves_at_once_and_returns_after_a_minute(cluster: DnsCluster) -> None:
    await cluster.set_up(3, is_up=False)
    assert await cluster.after(2) == cluster.zone.resolve(f"a.{ZONE}") == ips(1, 2)
    await cluster.set_up(3, is_up=True)
    assert await cluster.after(55) == ips(1, 2)
    assert await cluster.after(15) == ips(1, 2, 3)


@with_cluster
async def test_drained_and_moved_nodes_leave_at_once(cluster: DnsCluster) -> None:
    await cluster.change(1, spec=NodeSpec(availability="drain"))
    await cluster.move(2, ip(20))
    assert await cluster.after(3) == ips(3)
    assert await cluster.after(70) == ips(3, 20)


@with_cluster
async def test_node_that_shuts_down_is_present_until_the_ttl_ends(cluster: DnsCluster) -> None:
    await cluster.manager.create(shutdown(1))
    assert presence(cluster, 1).cached_until is None
    assert await cluster.after(2) == ips(2, 3)
    await cluster.new_leader()
    await asyncio.sleep(55)
    assert presence(cluster, 1).cached_until is not None
    await asyncio.sleep(5)
    assert presence(cluster, 1) is None
    cluster.zone.error = "it is down"
    await cluster.manager.create(shutdown(2))
    await asyncio.sleep(2)
    assert presence(cluster, 2).is_stuck


@with_cluster
async def test_last_address_stays_until_any_node_works(cluster: DnsCluster) -> None:
    for number in (1, 2, 3):
        await cluster.manager.create(shutdown(number))
        await asyncio.sleep(2)
    assert await cluster.after(600) == ips(3)
    assert presence(cluster, 3).is_only_entry
    await cluster.manager.write(Delete(cluster.memory.keyed(NodeShutdown, node_id(1))))
    assert await cluster.after(3) == ips(1)


@with_cluster
async def test_flapping_node_causes_one_change(cluster: DnsCluster) -> None:
    cluster.zone.edits.clear()
    for turn in range(30):
        await cluster.set_up(3, is_up=turn % 2 == 1)
        await asyncio.sleep(10)
    assert [edit.new for edit in changes(cluster)] == [(ip(1), ip(2))]


@pytest.mark.slow
async def test_failed_checks_remove_at_most_half_and_only_after_five_minutes() -> None:
    async with dns_cluster(4) as cluster:
        cluster.overloaded = ips(1, 2, 3, 4)
        assert len(await cluster.after(295)) == 4
        assert len(await cluster.after(120)) == 2
        await cluster.new_leader()
        assert len(await cluster.after(1200)) == 2
        cluster.overloaded = set()
        assert len(await cluster.after(80)) == 4


@with_cluster
async def test_nothing_changes_while_most_nodes_are_silent(cluster: DnsCluster) -> None:
    cluster.zone.edits.clear()
    for number in (2, 3):
        await cluster.set_up(number, is_up=False)
    assert (await cluster.after(290), cluster.zone.edits) == (ips(1, 2, 3), [])
    assert "most nodes are silent" in cluster.status().message
    assert await cluster.after(20) == ips(1)


@pytest.mark.parametrize(
    ("floating", "nodes", "expected"),
    [
        ("192.168.1.50", "192.168.1.", {"192.168.1.50"}),
        ("192.168.1.50", "203.0.113.", ips(1, 2, 3)),
        (ip(50), "203.0.113.", ips(50)),
    ],
)
@with_cluster
async def test_floating_ip_is_published_unless_it_is_the_only_private_address(
    cluster: DnsCluster, floating: str, nodes: str, expected: set[str]
) -> None:
    for number in (1, 2, 3):
        await cluster.move(number, f"{nodes}{number}")
    await cluster.manager.create(FloatingIP(id=FloatingIP.id_for(SETTINGS), address=floating))
    assert await cluster.after(30) == expected


@with_cluster
async def test_address_from_a_url_counts_once_it_is_returned_twice(cluster: DnsCluster) -> None:
    answers = cluster.provider.answers
    await cluster.add(HOME, address_from=URL)
    assert (await cluster.after(3, HOME), cluster.status(HOME).state) == (
        ips(1, 2, 3),
        "waiting",
    )
    answers[URL] = Lookup(ip(70))
    await cluster.add(HOME, address_from=URL)
    assert await cluster.after(6, HOME) == ips(70)
    assert "secret" not in str(cluster.status(HOME))
    for answer in (Lookup(ip(71)), Lookup(ip(72)), Lookup(error="it failed")):
        answers[URL] = answer
        assert await cluster.after(60, HOME) == ips(70)
    assert "It failed" in cluster.problems()[0].reason
    answers[URL] = Lookup(ip(73))
    await cluster.new_leader()
    assert await cluster.after(125, HOME) == ips(73)
    assert not cluster.problems()


@with_cluster
async def test_provider_failure_is_a_problem_until_a_retry_works(cluster: DnsCluster) -> None:
    cluster.zone.error = "the token has expired"
    await cluster.set_up(3, is_up=False)
    await asyncio.sleep(600)
    (problem,) = cluster.problems()
    assert (problem.severity, problem.reason) == ("error", "The token has expired.")
    assert cluster.status().published == (ip(1), ip(2), ip(3))
    assert cluster.provider.calls < 25
    cluster.zone.error = ""
    assert (await cluster.after(65), cluster.problems()) == (ips(1, 2), [])


@with_cluster
async def test_settled_zone_is_read_every_ten_minutes_and_repaired(cluster: DnsCluster) -> None:
    calls = cluster.provider.calls
    with cluster.memory.woken_by(DnsZone, DnsZoneState, DnsAddresses) as written:
        await asyncio.sleep(1200)
    assert (cluster.provider.calls, written.is_set()) == (calls + 2, False)
    cluster.zone.sets[WILDCARD, "A"] = RecordSet(WILDCARD, "A", (ip(99),), 60)
    cluster.zone.sets[FOREIGN[3].name, "TXT"] = FOREIGN[3]  # as if both wrote at once
    await asyncio.sleep(600)
    assert (cluster.status().state, cluster.status(WILDCARD).state) == ("published", "failing")
    await cluster.add(WILDCARD, take_over=True)
    assert await cluster.after(3, f"a.{ZONE}") == ips(1, 2, 3)


@with_cluster
async def test_take_over_is_needed_and_counts_once(cluster: DnsCluster) -> None:
    theirs = f"theirs.{ZONE}"
    with pytest.raises(AlreadyExists, match=r"cluster b \(A 198.51.100.9\).*--take-over"):
        await cluster.add(HOME, theirs)
    assert await cluster.after(5, theirs) == {"198.51.100.9"}
    assert not cluster.zone.values(HOME)
    await cluster.add(theirs, take_over=True)
    assert await cluster.after(3, theirs) == ips(1, 2, 3)
    cluster.zone.sets |= {(record.name, record.kind): record for record in FOREIGN}
    assert await cluster.after(700, theirs) == {"198.51.100.9"}
    await cluster.admin.remove(RemovalRequest(names=(theirs,)))
    assert (await cluster.after(3, theirs), cluster.problems()) == ({"198.51.100.9"}, [])


@with_cluster
async def test_removal_deletes_records_and_a_disconnect_keeps_them(cluster: DnsCluster) -> None:
    await cluster.admin.remove(RemovalRequest(names=(WILDCARD,)))
    assert not await cluster.after(3, f"a.{ZONE}")
    await cluster.admin.disconnect(ZONE)
    assert await cluster.after(3) == ips(1, 2, 3)
    assert not [
        *cluster.memory.all_keyed(DnsZoneState),
        *cluster.memory.all_keyed(DnsAddresses),
    ]
    await cluster.connect()
    await cluster.add(ZONE)
    await cluster.admin.remove(RemovalRequest(names=(ZONE,)))
    await asyncio.sleep(5)
    assert set(cluster.zone.read()) == set(FOREIGN)


@pytest.mark.parametrize("cause", ["admin", "restore", "create --from"])
@with_cluster
async def test_paused_zone_is_not_written(cluster: DnsCluster, cause: str) -> None:
    memory, now = cluster.memory, cluster.manager.clock.now()
    if cause == "admin":
        await cluster.admin.pause((), is_paused=True)
    elif cause == "restore":
        await cluster.manager.write(*pauses.pause(memory, now))
    else:
        pending = PendingTakeOver(id=PendingTakeOver.id_for(PENDING), backup_taken_at=now)
        await cluster.manager.create(pending)
        assert paused_work(memory) == [f"DNS zone {ZONE}"]
    await cluster.set_up(3, is_up=False)
    for change in (cluster.add(HOME), cluster.admin.remove(RemovalRequest(names=(ZONE,)))):
        with pytest.raises(FailedPrecondition, match="paused until"):
            await change
    assert await cluster.after(900) == ips(1, 2, 3)
    assert (cluster.status().state, cluster.status().wanted) == ("paused", (ip(1), ip(2)))
    if cause == "create --from":
        with pytest.raises(FailedPrecondition, match="shoal cluster take-over"):
            await cluster.admin.pause((), is_paused=False)
        await cluster.manager.write(*map(Delete, memory.all_keyed(PendingTakeOver)))
    else:
        assert cluster.problems()[0].actions[0].command == f"shoal dns resume {ZONE}"
        await cluster.admin.pause((), is_paused=False)
    assert await cluster.after(3) == ips(1, 2)


@with_cluster
async def test_old_cluster_yields_to_its_restored_copy(cluster: DnsCluster) -> None:
    async def become(incarnation: int) -> None:
        changed = replace(cluster.memory.cluster(), incarnation=incarnation)
        await cluster.manager.write(Update(changed))
        await asyncio.sleep(10)

    await become(5)
    assert cluster.status().state == "published"
    await become(1)
    await cluster.set_up(3, is_up=False)
    assert await cluster.after(5) == ips(1, 2, 3)
    assert "restored from a backup of this one" in cluster.problems()[0].reason


class Campaign:
    """Random faults of nodes, leader and provider, while challenges come and go."""

    def __init__(self, cluster: DnsCluster, seed: int, nodes: int) -> None:
        self.cluster, self.rng, self.numbers = cluster, random.Random(seed), range(1, nodes + 1)
        self.violations: list[str] = []
        cluster.zone.after_edit, cluster.zone.is_atomic = self.check, seed % 2 == 1
        # Only a transaction can keep both a name and those below it.
        labels = ("", "www.", "a.b.", "c.b.", "x.y.z.", *(("b.", "x.a.b.") if seed % 2 else ()))
        self.served = [label + ZONE for label in labels]

    def check(self) -> None:
        zone = self.cluster.zone
        self.violations += [
            f"{name} is empty" for name in self.served if not zone.resolve(name)
        ]
        for record in FOREIGN:
            found = zone.values(record.name, record.kind)
            if not found >= {*record.values} or (record.kind != "TXT" and len(found) > 1):
                self.violations.append(f"{record.name} has changed")

    def fail_sometimes(self, _: Edit) -> None:
        if self.rng.random() < 0.3:
            raise ProviderFailed("status 502")

    async def step(self) -> None:
        cluster, rng = self.cluster, self.rng
        number, memory = rng.choice(self.numbers), cluster.memory
        match rng.randrange(8):
            case 0 | 1:
                await cluster.set_up(number, is_up=rng.random() < 0.5)
            case 2:
                for turn in range(6):
                    await cluster.set_up(number, is_up=turn % 2 == 1)
                    await asyncio.sleep(10)
            case 3:
                cluster.overloaded = {ip(n) for n in self.numbers if rng.random() < 0.7}
            case 4:
                await self.toggle(memory.find(shutdown(number).id), shutdown(number))
            case 5:
                await cluster.new_leader()
            case 6:
                cluster.zone.before_edit = rng.choice([self.fail_sometimes, lambda _: None])
                cluster.provider.seconds = rng.choice([0.5, 25])
            case 7:
                name = rng.choice([WILDCARD, *self.served])
                order = CertificateOrder(
                    id=CertificateOrder.id_for(name),
                    name=name,
                    directory="",
                    dns_value=f"{name}-value",
                )
                await self.toggle(memory.find(order.id), order)
        await asyncio.sleep(rng.choice([0, 0.5, 5, 30, 200]))

    async def toggle(self, present: object, record: NodeShutdown | CertificateOrder) -> None:
        manager = self.cluster.manager
        await (manager.write(Delete(present)) if present else manager.create(record))

    async def heal(self) -> None:
        cluster, memory = self.cluster, self.cluster.memory
        cluster.overloaded, cluster.zone.before_edit = set(), lambda _: None
        for record in (*memory.all_keyed(NodeShutdown), *memory.all_keyed(CertificateOrder)):
            await cluster.manager.write(Delete(record))
        for number in self.numbers:
            await cluster.set_up(number, is_up=True)
        await asyncio.sleep(240)


@pytest.mark.slow
@pytest.mark.seeds(3, full=200, fresh=50)
async def test_faults_change_no_foreign_record_and_leave_no_name_empty(seed: int) -> None:
    nodes = 1 + (seed + 2) % 5
    async with dns_cluster(nodes) as cluster:
        before, campaign = set(cluster.zone.sets), Campaign(cluster, seed, nodes)
        for _ in range(40):
            await campaign.step()
        await campaign.heal()
        assert not campaign.violations
        assert len(cluster.zone.resolve(ZONE)) == min(nodes, 4)
        assert (set(cluster.zone.sets), cluster.problems()) == (before, [])
        assert len(cluster.zone.values(f"_shoal.{ZONE}", "TXT")) == 3
