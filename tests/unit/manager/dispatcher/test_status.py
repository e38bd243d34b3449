"""Task statuses are stored once, in order, and only from the current session."""

import asyncio

import pytest
from msgspec.structs import replace

from manager.dispatcher.status import Report, StatusWriter
from manager.store.codec import encode, encode_object
from manager.store.encryption import Sealer
from manager.store.kv import DeleteRange, Put
from shoal.model.changes import Delete
from shoal.model.errors import Unavailable
from shoal.model.ids import NodeID, TaskID
from shoal.model.objects import NodeSession, Task, TaskStatus
from shoal.model.states import TaskState as S
from tests.builders import at, make_node, make_task
from tests.unit.manager.store.simulated_store import ManagerStore, simulated_store

pytestmark = pytest.mark.looptime

SESSION = b"shoal/session/n1"


async def connected(made: ManagerStore) -> int:
    """Create node n1 with a session and a task; return the session's revision."""
    await made.create(make_node("n1"), make_task("t1", state=S.ASSIGNED))
    session = encode(NodeSession(manager=NodeID("m1"), session="1"))
    revision = (await made.kv.txn((), (Put(SESSION, session),))).revision
    await made.memory.wait_for(revision)
    return revision


def report(revision: int, state: S, since: float = 1, task: str = "t1") -> Report:
    status = TaskStatus(state=state, timestamp=at(since))
    return Report(NodeID("n1"), revision, TaskID(task), status)


async def store(made: ManagerStore, *reports: Report) -> None:
    writer = StatusWriter(made.kv, made.memory, Sealer(b"k" * 32))
    async with asyncio.TaskGroup() as group:
        running = group.create_task(writer.run())
        await writer.store(reports)
        running.cancel()


def task_of(made: ManagerStore) -> Task:
    found = made.memory.task(TaskID("t1"))
    assert found is not None
    return found


async def test_the_last_of_several_reports_is_stored() -> None:
    async with simulated_store() as made:
        session = await connected(made)
        await store(made, report(session, S.PREPARING), report(session, S.RUNNING, 2))
        assert task_of(made).status == TaskStatus(state=S.RUNNING, timestamp=at(2))


async def test_obsolete_reports_are_acknowledged_but_not_stored() -> None:
    async with simulated_store() as made:
        session = await connected(made)
        await store(made, report(session, S.RUNNING))
        revision = made.memory.revision
        await store(made, report(session, S.RUNNING), report(session, S.RUNNING, task="gone"))
        await store(made, report(session, S.PREPARING))
        await store(made, report(session - 1, S.FAILED))
        failed = TaskStatus(state=S.FAILED)
        await store(made, Report(NodeID("n2"), session, TaskID("t1"), failed))
        assert made.memory.revision == revision
        assert task_of(made).status.state is S.RUNNING


async def test_report_from_closed_session_is_not_stored() -> None:
    async with simulated_store() as made:
        session = await connected(made)
        await made.kv.txn((), (DeleteRange(SESSION),))
        await store(made, report(session, S.FAILED))
        assert task_of(made).status.state is S.ASSIGNED


async def test_report_for_deleted_task_leaves_no_status_key() -> None:
    async with simulated_store() as made:
        session = await connected(made)
        await made.write(Delete(task_of(made)))
        await store(made, report(session, S.RUNNING))
        assert "shoal/status/t1" not in await made.keys()


async def test_late_write_does_not_overwrite_newer_status() -> None:
    """The older report reaches the store after the newer one."""
    async with simulated_store() as made:
        session = await connected(made)
        made.fault_for(0.01, late_request=1.0, late=(3.0, 3.0))
        await store(made, report(session, S.RUNNING))
        await store(made, report(session, S.FAILED, 2))
        assert task_of(made).status.state is S.FAILED
        await asyncio.sleep(5)
        assert task_of(made).status.state is S.FAILED


async def test_hanging_store_response_does_not_block_status_write() -> None:
    async with simulated_store() as made:
        session = await connected(made)
        begun = asyncio.get_running_loop().time()
        made.fault_for(0.9, answer=(6.7, 6.7))
        await store(made, report(session, S.RUNNING))
        assert asyncio.get_running_loop().time() - begun < 2
        assert task_of(made).status.state is S.RUNNING


async def test_status_write_is_retried_after_concurrent_task_change() -> None:
    async with simulated_store() as made:
        session = await connected(made)
        stale = task_of(made)
        changed = replace(stale, desired_state=S.SHUTDOWN, guard=0, version=0)
        made.fault_for(1.0, lag=(0.5, 0.5))
        await made.kv.txn((), (Put(b"shoal/task/t1", encode_object(changed)),))
        await store(made, report(session, S.RUNNING))
        assert task_of(made).status.state is S.RUNNING
        assert task_of(made).desired_state is S.SHUTDOWN


async def test_batch_is_stored_although_its_first_write_raises(monkeypatch) -> None:
    failures = [OSError("Cannot allocate memory")]

    def encode_or_fail(status: TaskStatus) -> bytes:
        if failures:
            raise failures.pop()
        return encode(status)

    monkeypatch.setattr("manager.dispatcher.status.encode", encode_or_fail)
    async with simulated_store() as made:
        await store(made, report(await connected(made), S.RUNNING))
        assert task_of(made).status.state is S.RUNNING


async def test_report_that_cannot_be_stored_fails_only_its_own_update(monkeypatch) -> None:
    def encode_or_fail(status: TaskStatus) -> bytes:
        if status.state is S.FAILED:
            raise ValueError("cannot be encoded")
        return encode(status)

    monkeypatch.setattr("manager.dispatcher.status.encode", encode_or_fail)
    async with simulated_store() as made, asyncio.TaskGroup() as group:
        session = await connected(made)
        await made.create(make_task("t2", state=S.ASSIGNED))
        writer = StatusWriter(made.kv, made.memory, Sealer(b"k" * 32))
        good = group.create_task(writer.store([report(session, S.RUNNING)]))
        running = group.create_task(writer.run())
        with pytest.raises(Unavailable, match="could not store"):
            await writer.store([report(session, S.FAILED, task="t2")])
        await good
        await writer.store([report(session, S.COMPLETE, 2)])
        assert task_of(made).status.state is S.COMPLETE
        running.cancel()
