"""Only one machine with a node's identity gets its session; a new boot or disk does at once."""

import asyncio
from datetime import timedelta
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace

from manager.dispatcher.node_holders import SessionAnswer, judge, with_holder_heard
from manager.monitoring.problems.copied_nodes import copied_nodes
from manager.nodes.membership.manager_addresses import unless_elsewhere, update_own_records
from manager.nodes.membership.node_copies import NodeCopies
from manager.store.commit import Commit
from manager.store.tables import Tables
from shoal.common.host.config import HostConfig
from shoal.model.assignment import Stamp
from shoal.model.errors import AlreadyExists, Unavailable
from shoal.model.node_identity import Machine, NodeHolder
from shoal.model.nodes.release import RELEASE_ENTRY, needs_upgrade
from shoal.model.objects import EngineDescription, Node, NodeDescription, NodeReport
from shoal.model.releases import OLDEST_VERSION
from shoal.model.shutdowns import MachineReport, NodeShutdown
from shoal.model.states import NodeState
from shoal.model.stored_causes import Why
from tests.builders import START, make_cluster, make_node
from tests.unit.manager.dispatcher.simulated_managers import until, world
from tests.unit.shoal.common.trusted import FixedClock

ORIGINAL = Machine(boot_id="a", hostname="w1", addresses=("192.0.2.1",))
CLONE = Machine(boot_id="b", hostname="w2", addresses=("192.0.2.2",))


def rebooted(machine: Machine) -> Machine:
    return replace(machine, boot_id=f"{machine.boot_id}+")


class Contest:
    """A node that `ORIGINAL` holds."""

    def __init__(self) -> None:
        self.view, self.now = Tables(), START
        self.view.put(make_cluster())
        self.view.put(make_node(addr="192.0.2.1"))
        assert self.ask(ORIGINAL) is SessionAnswer.ADMIT

    def ask(self, machine: Machine, after: float = 0) -> SessionAnswer:
        self.now += timedelta(seconds=after)
        verdict, record = judge(self.view, self.view.node("n1"), machine, self.now)
        self.view.put(record)
        if verdict is SessionAnswer.ADMIT:
            self.view.put(make_node(addr=machine.addresses[0]))
        return verdict

    def heartbeat(self, after: float = 1) -> None:
        self.now += timedelta(seconds=after)
        self.view.put(with_holder_heard(self.view.keyed(NodeHolder, "n1"), self.now))

    def lose_session(self, **more) -> None:
        self.view.put(make_node(session=False, lost_since=self.now, addr="192.0.2.1", **more))

    def with_known_copy(self) -> Contest:
        assert self.ask(CLONE) is SessionAnswer.WAIT
        self.heartbeat()
        assert self.ask(CLONE) is SessionAnswer.REFUSE
        return self

    @property
    def reasons(self) -> list[str]:
        return [problem.reason for problem in copied_nodes(self.view)]


def test_quick_power_cycle_is_admitted_while_the_old_session_lingers() -> None:
    contest = Contest()
    for machine in (rebooted(ORIGINAL), rebooted(rebooted(ORIGINAL))):
        assert contest.ask(machine, after=1) is SessionAnswer.ADMIT
    assert not contest.reasons


def test_moved_disk_is_admitted_at_once_if_the_node_is_down() -> None:
    contest = Contest()
    contest.lose_session(state=NodeState.DOWN)
    assert contest.ask(CLONE) is SessionAnswer.ADMIT
    assert not contest.reasons


def test_new_address_waits_seconds_for_a_node_that_is_not_marked_down() -> None:
    contest, moved = Contest(), replace(rebooted(ORIGINAL), addresses=("192.0.2.9",))
    assert contest.ask(moved) is SessionAnswer.WAIT
    contest.heartbeat(after=0.1)  # sent before the power cut
    contest.lose_session()
    assert contest.ask(moved, after=4) is SessionAnswer.WAIT
    assert contest.ask(moved, after=1) is SessionAnswer.ADMIT
    assert not contest.reasons


def test_copy_is_refused_and_the_problem_names_both_addresses() -> None:
    (reason,) = Contest().with_known_copy().reasons
    assert "w1 at 192.0.2.1" in reason
    assert "w2 at 192.0.2.2" in reason


def test_copy_waits_while_the_daemons_of_the_original_restart() -> None:
    contest = Contest()
    contest.lose_session(answered_at=contest.now)
    assert contest.ask(CLONE) is contest.ask(CLONE, after=12) is SessionAnswer.WAIT
    assert contest.ask(ORIGINAL) is SessionAnswer.ADMIT
    assert contest.ask(CLONE) is SessionAnswer.REFUSE


def test_known_copy_does_not_use_a_gap_or_a_reboot_of_the_original() -> None:
    contest = Contest().with_known_copy()
    contest.lose_session()
    assert contest.ask(CLONE, after=50) is SessionAnswer.REFUSE
    contest.view.put(NodeShutdown(id=NodeShutdown.id_for("n1"), created_at=START, boot_id="a"))
    contest.lose_session(state=NodeState.DOWN)
    assert contest.ask(CLONE) is contest.ask(rebooted(CLONE)) is SessionAnswer.WAIT
    assert contest.ask(rebooted(ORIGINAL), after=60) is SessionAnswer.ADMIT
    assert contest.ask(CLONE) is SessionAnswer.REFUSE
    assert len(contest.reasons) == 1


def test_known_copy_replaces_an_original_that_is_off() -> None:
    contest = Contest().with_known_copy()
    contest.lose_session(state=NodeState.DOWN)
    assert contest.ask(CLONE) is SessionAnswer.ADMIT
    assert not contest.reasons


@pytest.mark.parametrize(
    ("returning", "after", "is_known", "verdict"),
    [
        (ORIGINAL, 500, False, SessionAnswer.ADMIT),
        (ORIGINAL, 700, False, SessionAnswer.WAIT),
        (rebooted(ORIGINAL), 5, False, SessionAnswer.ADMIT),
        (rebooted(ORIGINAL), 60, False, SessionAnswer.WAIT),
        (rebooted(ORIGINAL), 60, True, SessionAnswer.ADMIT),
    ],
)
def test_original_takes_its_node_back_only_for_a_while(returning, after, is_known, verdict):
    contest = Contest().with_known_copy() if is_known else Contest()
    contest.lose_session(state=NodeState.DOWN)
    assert contest.ask(CLONE) is SessionAnswer.ADMIT
    assert contest.ask(returning, after) is verdict
    contest.heartbeat()
    assert (
        contest.ask(CLONE if verdict is SessionAnswer.ADMIT else returning)
        is SessionAnswer.REFUSE
    )


def test_twin_with_the_same_name_and_address_is_found_when_the_original_returns() -> None:
    contest, twin = Contest(), replace(ORIGINAL, boot_id="twin")
    assert contest.ask(twin) is contest.ask(ORIGINAL, after=1) is SessionAnswer.ADMIT
    assert contest.ask(twin) is SessionAnswer.WAIT
    contest.heartbeat()
    assert contest.ask(twin) is SessionAnswer.REFUSE
    assert contest.ask(rebooted(ORIGINAL), after=60) is SessionAnswer.ADMIT
    assert contest.ask(twin) is SessionAnswer.REFUSE


@pytest.mark.parametrize("address", ["192.0.2.1", "192.0.2.9"])
def test_late_request_of_a_dead_boot_does_not_make_its_successor_a_copy(address) -> None:
    contest, successor = Contest(), replace(rebooted(ORIGINAL), addresses=(address,))
    contest.lose_session(state=NodeState.DOWN)
    assert contest.ask(successor) is contest.ask(ORIGINAL, after=1) is SessionAnswer.ADMIT
    assert (
        contest.ask(ORIGINAL, after=2) is SessionAnswer.ADMIT
    )  # read by another stalled manager
    assert contest.ask(successor) is SessionAnswer.WAIT
    contest.lose_session()
    assert contest.ask(successor, after=5) is SessionAnswer.ADMIT
    assert not contest.reasons


def test_known_copy_is_refused_as_soon_as_the_original_returns() -> None:
    contest = Contest().with_known_copy()
    contest.lose_session(state=NodeState.DOWN)
    assert contest.ask(CLONE) is contest.ask(ORIGINAL, after=1) is SessionAnswer.ADMIT
    assert contest.ask(CLONE) is SessionAnswer.REFUSE


def test_machines_that_cut_off_each_others_heartbeats_do_not_alternate_forever() -> None:
    contest = Contest()
    for verdict in (SessionAnswer.WAIT, SessionAnswer.REFUSE):
        contest.lose_session(state=NodeState.DOWN)
        assert contest.ask(CLONE) is contest.ask(ORIGINAL, after=1) is SessionAnswer.ADMIT
        assert contest.ask(CLONE) is verdict


def test_copy_that_gave_way_gains_nothing_by_a_reboot() -> None:
    contest = Contest()
    for copy, original in ((CLONE, ORIGINAL), (rebooted(CLONE), rebooted(ORIGINAL))):
        contest.lose_session(state=NodeState.DOWN)
        assert contest.ask(copy) is contest.ask(original, after=60) is SessionAnswer.ADMIT
    assert contest.ask(rebooted(CLONE)) is SessionAnswer.REFUSE


def test_holders_request_proves_a_later_boot_of_the_copy_that_gave_way() -> None:
    contest = Contest()
    contest.lose_session(state=NodeState.DOWN)
    assert contest.ask(CLONE) is contest.ask(ORIGINAL, after=60) is SessionAnswer.ADMIT
    contest.heartbeat()
    assert contest.ask(rebooted(CLONE), after=3600) is SessionAnswer.WAIT
    assert contest.ask(ORIGINAL, after=2) is SessionAnswer.ADMIT
    contest.lose_session()
    assert contest.ask(rebooted(CLONE), after=6) is SessionAnswer.REFUSE


def test_record_from_before_a_restore_holds_nobody_back() -> None:
    contest = Contest().with_known_copy()
    cluster = contest.view.cluster()
    contest.view.put(replace(cluster, incarnation=cluster.incarnation + 1))
    assert not contest.reasons
    assert contest.ask(CLONE) is SessionAnswer.ADMIT


async def test_copied_manager_leaves_the_stored_addresses_alone() -> None:
    view, updates = Contest().view, []

    async def update() -> float:
        updates.append(True)
        return 0

    await unless_elsewhere(view, "n1", "192.0.2.2", update)
    assert not updates
    await unless_elsewhere(view, "n1", "192.0.2.1", update)
    assert updates


async def test_manager_stores_its_new_address_only_with_a_session_from_there() -> None:
    contest, certificates, store = Contest(), AsyncMock(), AsyncMock()
    store.find.return_value = SimpleNamespace(id=7, peer_urls=("https://192.0.2.1:2384",))
    config = HostConfig(address="192.0.2.2")
    parts = (certificates, config, "n1", contest.view, store, store, store)

    contest.lose_session()
    await update_own_records(*parts)
    certificates.renew_if_needed.assert_awaited_once()  # a session needs a valid one
    assert not store.mock_calls

    contest.view.put(make_node(addr="192.0.2.2"))
    await update_own_records(*parts)
    store.member_update.assert_awaited_once_with(7, ("https://192.0.2.2:2384",))
    assert store.update_address.await_args.args[1].addr == "192.0.2.2:2377"


def register(manager, machine: Machine, node: str = "w1"):
    report = NodeReport(
        description=NodeDescription(hostname=machine.hostname), addr=machine.addresses[0]
    )
    never = Stamp(incarnation=0, epoch=0, revision=0)
    return manager.sessions.register(
        node, report, never, machine=MachineReport(boot_id=machine.boot_id)
    )


@pytest.mark.looptime
@pytest.mark.parametrize("cure", ["off", "joins"])
async def test_managers_agree_on_a_copy_until_it_is_gone(cure, monkeypatch) -> None:
    clock = FixedClock()
    monkeypatch.setattr("tests.unit.manager.dispatcher.simulated_managers.CLOCK", clock)
    async with world(1, managers=2) as made:
        await made.commit(Node(id="w1", state=NodeState.READY))
        earlier = NodeHolder(id=NodeHolder.id_for("w2"), machine=replace(CLONE, boot_id="old"))
        await made.commit(Node(id="w2"), earlier)  # the node that the copy has overwritten
        first, second = made.managers.values()
        session = await register(first, ORIGINAL)
        with pytest.raises(Unavailable, match=Why.MAY_BE_COPY().text):
            await register(second, CLONE)
        await until(lambda: first.sessions.is_contested(session))
        later = clock.now() + timedelta(seconds=1)
        monkeypatch.setattr(clock, "now", lambda: later)
        await first.sessions.defend(session)
        with pytest.raises(AlreadyExists, match=Why.IS_COPY(detail="w1 at 192.0.2.1").text):
            await register(second, CLONE)
        await asyncio.sleep(0.1)
        node = made.memory.node("w1")
        assert (node.session.session, node.hostname, node.addr) == (
            session.id,
            "w1",
            "192.0.2.1",
        )

        listening = {"192.0.2.2:7946"}

        async def probe(address: str) -> bool:
            return address in listening

        commit = Commit(made.kv, made.memory, made.ids)
        copies = NodeCopies(made.memory, commit, clock, (probe, probe), 7946)
        for _ in range(5):
            await copies.reconcile()
        assert list(copied_nodes(made.memory))
        if cure == "off":
            listening.clear()
        else:
            await register(second, CLONE, "w2")
            await asyncio.sleep(0.1)
        for _ in range(3):
            await copies.reconcile()
        assert not list(copied_nodes(made.memory))
        assert await copies.reconcile() is None


def described_by(*entries: tuple[str, str]) -> NodeReport:
    engine = EngineDescription(engine_version="28.2.2", plugins=entries)
    return NodeReport(description=NodeDescription(hostname="w1", engine=engine))


@pytest.mark.looptime
@pytest.mark.parametrize(
    "entries", [(), (("shoal.capabilities", "INGRESS MOVE_PASSES"),)], ids=["0.3", "0.7"]
)
async def test_agent_that_is_too_old_gets_no_session_until_its_upgrade(entries) -> None:
    never = Stamp(incarnation=0, epoch=0, revision=0)
    async with world(1, managers=1) as made:
        await made.commit(Node(id="w1"))
        (manager,) = made.managers.values()
        with pytest.raises(Unavailable, match="Containers here keep running"):
            await manager.sessions.register("w1", described_by(*entries), never)
        await until(lambda: needs_upgrade(made.memory.node("w1").description))
        assert not made.memory.node("w1").is_connected

        of_last_release = described_by((RELEASE_ENTRY, OLDEST_VERSION))
        await manager.sessions.register("w1", of_last_release, never)
        await until(lambda: made.memory.node("w1").is_connected)
        assert not needs_upgrade(made.memory.node("w1").description)
