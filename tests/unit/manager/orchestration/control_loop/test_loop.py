"""The control loop: one commit for each pass, conflicts, timers, unknown outcomes, errors."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager
from datetime import datetime, timedelta
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from manager.orchestration.control_loop import failing_keys
from manager.orchestration.control_loop.batching import BATCH_DELAY_SECONDS, BUSY_PASSES
from manager.orchestration.control_loop.loop import (
    MAX_GROUPS,
    RETRY_SECONDS,
    ControlLoop,
    Row,
)
from manager.orchestration.control_loop.table import TABLE
from manager.orchestration.control_loop.wake_rules import on_change_of
from manager.state.view import View
from manager.store import keys
from manager.store.codec import encode
from manager.store.commit import Commit
from manager.store.kv import DeleteRange, Put
from shoal.model.changes import NOTHING, Create, Decision, Event, Group, Update
from shoal.model.ids import IdSource, NodeID, TaskID
from shoal.model.objects import Node, NodeReport, Task
from shoal.model.states import TaskState as S
from tests.builders import START, make_cluster, make_node, make_service, make_spec, make_task
from tests.unit.manager.store.simulated_store import ManagerStore, elect, simulated_store

pytestmark = pytest.mark.looptime

Decide = Callable[[View, str, datetime, IdSource], Decision]


class LoopClock:
    """Wall-clock time that follows the event loop's."""

    def now(self) -> datetime:
        return START + timedelta(seconds=asyncio.get_running_loop().time())


@asynccontextmanager
async def leading(made: ManagerStore, table: Iterable[Row] = TABLE) -> AsyncIterator[None]:
    """Run the control loop of an elected leader."""
    epoch = await elect(made.kv, "me")
    await made.memory.wait_for(epoch)
    commit = Commit(made.kv, made.memory, made.ids, (b"leader", epoch))
    loop = ControlLoop(tuple(table), made.memory, commit, LoopClock(), made.ids)
    async with asyncio.TaskGroup() as group:
        running = group.create_task(loop.run())
        yield
        running.cancel()


def one_row(decide: Decide) -> tuple[Row, ...]:
    """Return a table with one decider, for nodes."""

    @on_change_of(Node)
    def wakes(event: Event, view: View) -> Iterable[str]:
        return (event.object.id,)

    return (Row("row", wakes, lambda view: [node.id for node in view.nodes()], decide),)


async def cluster(made: ManagerStore, *nodes: str) -> None:
    """Create nodes that are connected and have reported their description."""
    for name in nodes:
        node = make_node(name)
        assert node.description is not None
        assert node.session is not None
        report = NodeReport(description=node.description, addr=node.addr)
        puts = (
            Put(keys.describe_key(name).encode(), encode(report)),
            Put(keys.session_key(name).encode(), encode(node.session)),
        )
        await made.kv.txn((), puts)
    await made.create(make_cluster(), *(make_node(node) for node in nodes))


async def test_a_new_service_is_assigned_in_one_commit() -> None:
    async with simulated_store() as made:
        await cluster(made, "n1", "n2")
        async with leading(made):
            await made.create(make_service("s1", make_spec(replicas=50)))
            created = made.memory.revision
            await made.memory.wait_for(created + 1)
            tasks = list(made.memory.tasks())
            assert [task.status.state for task in tasks] == [S.ASSIGNED] * 50
            assert {task.version for task in tasks} == {created + 1}


async def test_thousands_of_tasks_are_written_in_batches() -> None:
    """Nothing else runs during a decision, so neither the lease nor sessions are renewed."""
    async with simulated_store() as made:
        await cluster(made, "n1", "n2")
        async with leading(made):
            pieces: list[int] = []
            made.memory.listen(lambda events: pieces.append(len(events)))
            await made.create(make_service("s1", make_spec(replicas=3 * MAX_GROUPS)))
            await asyncio.sleep(60)
            tasks = list(made.memory.tasks())
            assert [task.status.state for task in tasks] == [S.ASSIGNED] * 3 * MAX_GROUPS
            assert max(pieces) <= MAX_GROUPS


async def test_each_task_of_a_large_service_is_written_once() -> None:
    async with simulated_store() as made:
        await cluster(made, "n1")
        async with leading(made):
            events: list[Event] = []
            made.memory.listen(events.extend)
            await made.create(make_service("s1", make_spec(replicas=2 * MAX_GROUPS + 1)))
            await asyncio.sleep(60)
    states = [e.object.status.state for e in events if isinstance(e.object, Task)]
    assert states == [S.ASSIGNED] * (2 * MAX_GROUPS + 1)


async def test_later_row_waits_for_groups_that_did_not_fit() -> None:
    seen: list[int] = []
    names = [f"t{number}" for number in range(MAX_GROUPS + 1)]

    def create(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
        missing = [name for name in names if view.task(TaskID(name)) is None]
        return Decision(groups=tuple(Group((Create(make_task(name)),)) for name in missing))

    def count(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
        seen.append(len(list(view.tasks())))
        return NOTHING

    async with simulated_store() as made:
        await made.create(make_node("n1"))
        async with leading(made, one_row(create) + one_row(count)):
            await asyncio.sleep(1)
    assert seen == [len(names)]


async def test_small_service_does_not_wait_behind_two_large_ones() -> None:
    async with simulated_store() as made:
        await cluster(made, "n1")
        for name, replicas in (("a", 4 * MAX_GROUPS), ("b", 1), ("c", 4 * MAX_GROUPS)):
            await made.create(make_service(name, make_spec(name=name, replicas=replicas)))
        events: list[Event] = []
        made.memory.listen(events.extend)
        async with leading(made, [row for row in TABLE if row.name == "replicated"]):
            await asyncio.sleep(60)
    created = [e.object.service_id for e in events if isinstance(e.object, Task)]
    assert created.index("b") <= 2 * MAX_GROUPS


async def test_decision_is_logged_once_for_each_reason(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("manager.orchestration.control_loop.loop._log", log := Mock())
    async with simulated_store() as made:
        await cluster(made, "n1")
        async with leading(made):
            await made.create(make_service("s1", make_spec(replicas=50)))
            await asyncio.sleep(1)
    logs = [call.kwargs for call in log.info.call_args_list]
    assert [line["groups"] for line in logs if line.get("row") == "replicated"] == [50]


async def test_chain_of_decisions_is_not_delayed() -> None:
    def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
        node = view.node(NodeID(key))
        if node is None or node.message != "asks":
            return NOTHING
        return Decision(groups=(Group((Update(with_message(node, "answered")),)),))

    async with simulated_store() as made:
        await made.create(make_node("n1"))
        async with leading(made, one_row(decide)):
            for _ in range(5 * BUSY_PASSES):
                await made.write(Update(with_message(made.memory.nodes()[0], "asks")))
                await asyncio.sleep(BATCH_DELAY_SECONDS / 4)
                assert made.memory.nodes()[0].message == "answered"


async def test_stream_of_changes_without_decisions_shares_passes() -> None:
    seen: list[str] = []

    def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
        seen.append(view.nodes()[0].message)
        return NOTHING

    async with simulated_store() as made:
        await made.create(make_node("n1"))
        async with leading(made, one_row(decide)):
            for number in range(100):
                await made.write(Update(with_message(made.memory.nodes()[0], str(number))))
                await asyncio.sleep(BATCH_DELAY_SECONDS / 10)
            await asyncio.sleep(BATCH_DELAY_SECONDS)
    assert seen[-1] == "99"
    assert len(seen) <= BUSY_PASSES + 15


async def test_stream_of_new_services_shares_commits() -> None:
    async with simulated_store() as made:
        await cluster(made, "n1")
        async with leading(made):
            for number in range(100):
                spec = make_spec(name=f"web{number}", replicas=1)
                await made.create(make_service(f"s{number}", spec))
                await asyncio.sleep(BATCH_DELAY_SECONDS / 10)
            await asyncio.sleep(1)
        revisions = [task.version for task in made.memory.tasks()]
    assert len(revisions) == 100
    assert len(set(revisions)) <= BUSY_PASSES + 15


async def test_delayed_write_creates_no_duplicate_tasks() -> None:
    """The loop decides again only once it is certain that its write will never happen."""
    async with simulated_store() as made:
        await cluster(made, "n1")
        async with leading(made):
            await made.create(make_service("s1", make_spec(replicas=3)))
            made.fault_for(2.0, late_request=1.0, late=(0.1, 6.0))
            await asyncio.sleep(10)
            tasks = [task for task in made.memory.tasks() if task.wanted]
            assert sorted(task.slot for task in tasks) == [1, 2, 3]


async def test_clock_set_back_does_not_delay_a_timer(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    seen: list[datetime] = []

    def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
        seen.append(now)
        return Decision(wake_at=now + timedelta(seconds=30))

    async with simulated_store() as made:
        await made.create(make_node("n1"))
        async with leading(made, one_row(decide)):
            await asyncio.sleep(10)
            monkeypatch.setattr(LoopClock, "now", lambda _: START - timedelta(days=1))
            await asyncio.sleep(30)
        assert len(seen) == 2


async def test_decider_runs_again_at_its_wake_time() -> None:
    seen: list[float] = []

    def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
        seen.append((now - START).total_seconds())
        later = START + timedelta(seconds=30)
        return Decision(wake_at=later) if now < later else NOTHING

    async with simulated_store() as made:
        await made.create(make_node("n1"))
        async with leading(made, one_row(decide)):
            await asyncio.sleep(100)
        assert len(seen) == 2
        assert seen[1] == pytest.approx(30)


async def test_conflict_is_retried_with_current_state() -> None:
    async with simulated_store() as made:
        await made.create(make_node("n1"))
        rounds: list[str] = []

        def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
            node = view.node(NodeID(key))
            assert node is not None
            rounds.append(node.message)
            if node.message == "done":
                return NOTHING
            return Decision(groups=(Group((Update(with_message(node, "done")),)),))

        made.fault_for(0.5, lag=(0.2, 0.2))
        node = made.memory.node(NodeID("n1"))
        assert node is not None
        async with leading(made, one_row(decide)):
            await made.commit.commit([Group((Update(with_message(node, "moved")),))])
            await asyncio.sleep(2)
        after = made.memory.node(NodeID("n1"))
        assert after is not None
        assert after.message == "done"
        assert rounds[0] == ""
        assert "moved" in rounds


async def test_rejected_write_is_retried_after_a_delay() -> None:
    times: list[float] = []

    def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
        times.append(asyncio.get_running_loop().time())
        if view.task(TaskID("t1")) is not None:
            return NOTHING
        return Decision(groups=(Group((Create(make_task("t1")),)),))

    async with simulated_store() as made:
        await made.create(make_node("n1"))
        async with leading(made, one_row(decide)):
            made.fault_for(1.0, unavailable=1.0)
            await asyncio.sleep(3)
        assert isinstance(made.memory.task(TaskID("t1")), Task)
        assert len(times) > 3
        assert times[1] - times[0] >= RETRY_SECONDS


def with_message(node: Node, message: str) -> Node:
    return replace(node, message=message)


async def test_deposed_leader_does_not_retry_in_a_tight_loop() -> None:
    """It may notice late; until then all its writes are in conflict."""
    decided: list[datetime] = []

    def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
        del view, key
        decided.append(now)
        return Decision(groups=(Group((Create(make_task(ids.new())),)),))

    async with simulated_store() as made:
        await made.create(make_node("n1"))
        async with leading(made, one_row(decide)):
            await made.kv.txn((), (DeleteRange(b"leader"),))
            async with asyncio.timeout(10):
                await asyncio.sleep(2)
        assert len(list(made.memory.tasks())) <= 1
        assert len(decided) <= 3 + 2 / RETRY_SECONDS


def poisoned(of: str, until: float = float("inf")) -> Decide:
    """Return a decider that marks each node, but raises on one of them until a given time."""

    def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
        seconds = (now - START).total_seconds()
        if key == of and seconds < until:
            raise ZeroDivisionError("seven by nothing")
        node = view.node(NodeID(key))
        if node is None or node.joined_from:
            return NOTHING
        return Decision(groups=(Group((Update(replace(node, joined_from="10.0.0.9")),)),))

    return decide


def row_of_nodes(decide: Decide) -> tuple[Row, ...]:
    (row,) = one_row(decide)
    return (replace(row, error_field=failing_keys.NODE_MESSAGE),)


async def test_decider_error_on_one_key_does_not_block_others() -> None:
    decide = Mock(wraps=poisoned("n2"))
    async with simulated_store() as made:
        await made.create(*(make_node(node, joined_from="") for node in ("n1", "n2", "n3")))
        async with leading(made, row_of_nodes(decide)):
            await asyncio.sleep(30)
            await made.create(make_node("n4", joined_from=""))
            await asyncio.sleep(1)
        given = {str(node.id): node.joined_from for node in made.memory.nodes()}
        assert given == {"n1": "10.0.0.9", "n2": "", "n3": given["n1"], "n4": given["n1"]}
        calls = [call for call in decide.call_args_list if call.args[1] == "n2"]
        assert 4 <= len(calls) <= 8, "again and again, but less and less often"


async def test_decider_error_is_shown_to_users_until_it_recovers() -> None:
    decide = poisoned("n2", until=10)
    async with simulated_store() as made:
        await made.create(make_node("n1", joined_from=""), make_node("n2", joined_from=""))
        async with leading(made, row_of_nodes(decide)):
            await asyncio.sleep(5)
            said = {str(node.id): node.message for node in made.memory.nodes()}
            assert said["n1"] == ""
            assert said["n2"] == (
                "internal error in row: ZeroDivisionError('seven by nothing');"
                " it is tried again"
            )
            await asyncio.sleep(60)
            assert {node.message for node in made.memory.nodes()} == {""}


async def test_new_leader_clears_error_messages_of_the_previous_one() -> None:
    async with simulated_store() as made:
        await made.create(
            make_node("n1", message="internal error in row: KeyError(); it is tried again")
        )
        async with leading(made, row_of_nodes(poisoned("n2"))):
            await asyncio.sleep(1)
        assert [node.message for node in made.memory.nodes()] == [""]


async def test_unwritable_change_does_not_block_others() -> None:
    def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
        node = view.node(NodeID(key))
        if node is None or node.message:
            return NOTHING
        said = "good" if key != "n1" else object()
        return Decision(groups=(Group((Update(with_message(node, said)),)),))  # type: ignore[arg-type]

    async with simulated_store() as made:
        await made.create(make_node("n1"), make_node("n2"), make_node("n3"))
        async with leading(made, one_row(decide)):
            await asyncio.sleep(5)
        assert [node.message for node in made.memory.nodes()] == ["", "good", "good"]


async def test_error_in_wake_function_wakes_every_key() -> None:
    seen: list[str] = []

    @on_change_of(Node)
    def wakes(event: Event, view: View) -> Iterable[str]:
        raise KeyError("nothing")

    def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
        seen.append(key)
        return NOTHING

    async with simulated_store() as made:
        await made.create(make_node("n1"))
        row = Row("row", wakes, lambda view: [node.id for node in view.nodes()], decide)
        async with leading(made, (row,)):
            await asyncio.sleep(1)
            await made.create(make_node("n2"))
            await asyncio.sleep(1)
        assert seen == ["n1", "n1", "n2"]


async def test_bursts_are_batched_and_single_change_is_handled_immediately() -> None:
    decided: dict[str, datetime] = {}

    def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
        decided[key] = now
        return NOTHING

    async with simulated_store() as made, leading(made, one_row(decide)):
        for number in range(100):
            await made.create(make_node(f"n{number}", subnet=""))
            await asyncio.sleep(0.002)
        await asyncio.sleep(1)
        assert len(decided) == 100
        assert len(set(decided.values())) < 30

        await made.create(make_node("single"))
        await asyncio.sleep(0.001)
        assert "single" in decided
