"""A session combines the statuses of starting tasks, and delays no others."""

import asyncio
import random
from unittest.mock import AsyncMock, Mock

import pytest

from agent.cluster.session.status_report import (
    MANY_STARTS,
    SPACING_SECONDS,
    STEP_SECONDS,
    Reports,
)
from agent.cluster.tasks.task_journal import NO_STAMP, Journal
from agent.cluster.tasks.worker import Worker
from proto import dispatcher_pb2
from shoal.common.clock import SystemClock, monotonic
from shoal.model.assignment import AssignedTask, Assignments
from shoal.model.ids import TaskID
from shoal.model.objects import TaskStatus
from shoal.model.states import TaskState
from tests.doubles.fake_controller import FakeHost
from tests.doubles.node import worker_links
from tests.polling import until
from tests.unit.agent.cluster.session.test_session import Host, Wire, talking

pytestmark = pytest.mark.looptime


class AcknowledgingWire(Wire):
    """Stores each update at once."""

    def __init__(self):
        super().__init__()
        self.updates = []

    async def write(self, message):
        if message.WhichOneof("said") == "status":
            self.updates.append([report.task_id for report in message.status.reports])
            ack = dispatcher_pb2.StatusAck(sequence=message.status.sequence)
            self.say(dispatcher_pb2.ManagerMessage(status_ack=ack))


def put(reports, number, state):
    reports.put(TaskID(str(number)), TaskStatus(state=state))


def starting(count):
    reports = Reports()
    for number in range(count):
        put(reports, number, TaskState.STARTING)
    return reports


async def test_fifty_starts_take_few_updates_and_the_last_does_not_wait():
    wire, reports = AcknowledgingWire(), starting(50)

    async def test():
        for number in range(50):
            await asyncio.sleep(SPACING_SECONDS / 10)
            put(reports, number, TaskState.RUNNING)
        await until(lambda: reports.all_acknowledged, pause=0)

    await talking(wire, Host(), reports, test)
    assert len(wire.updates) <= 6 + MANY_STARTS
    assert [task for update in wire.updates[1:] for task in update] == [*map(str, range(50))]


async def test_status_beside_stuck_starts_is_sent_after_the_spacing():
    wire, reports = AcknowledgingWire(), starting(50)

    async def test():
        await until(lambda: reports.all_acknowledged, pause=0)
        put(reports, 7, TaskState.RUNNING)
        await asyncio.sleep(SPACING_SECONDS / 2)
        assert wire.updates[1:] == []
        await asyncio.sleep(SPACING_SECONDS / 2)
        await until(lambda: wire.updates[1:] == [["7"]], pause=0)

    await talking(wire, Host(), reports, test)


@pytest.mark.parametrize(
    ("count", "state"), [(50, TaskState.FAILED), (MANY_STARTS, TaskState.RUNNING)]
)
async def test_ended_task_or_one_of_few_is_reported_at_once(count, state):
    wire, reports = AcknowledgingWire(), starting(count)

    async def test():
        await until(lambda: reports.all_acknowledged, pause=0)
        put(reports, 1, state)
        await until(lambda: wire.updates[1:] == [["1"]], pause=0)

    await talking(wire, Host(), reports, test)


@pytest.mark.parametrize(("last", "seconds"), [("RUNNING", 0), ("STARTING", STEP_SECONDS)])
async def test_steps_of_a_quick_start_are_one_update(last, seconds):
    wire, reports = AcknowledgingWire(), Reports()

    async def test():
        await asyncio.sleep(1)
        for state in ("ACCEPTED", "PREPARING", "READY", last):
            await asyncio.sleep(STEP_SECONDS / 5)
            assert wire.updates == []
            put(reports, 1, TaskState[state])
        await asyncio.sleep(seconds)
        await until(lambda: wire.updates == [["1"]], pause=0)

    await talking(wire, Host(), reports, test)


@pytest.mark.parametrize(("desired", "is_due"), [("READY", True), ("RUNNING", False)])
async def test_prepared_task_is_reported_at_once_if_it_may_not_start(tmp_path, desired, is_due):
    reports, host, due = Reports(), FakeHost(SystemClock()), {}
    worker = Worker(
        Journal(tmp_path),
        host,
        worker_links(Mock(), AsyncMock()),
        reports,
        SystemClock(),
        random.Random(1),
    )
    put_status = reports.put

    def put_and_look(task, status, **more):
        put_status(task, status, **more)
        due[status.state] = reports.due <= monotonic()

    reports.put = put_and_look
    task = AssignedTask(
        id="t", service_id="s", service_name="s", name="t", desired_state=TaskState[desired]
    )
    async with asyncio.TaskGroup() as group:
        running = group.create_task(worker.run())
        await worker.apply(NO_STAMP, Assignments(tasks={task.id: task}))
        await until(lambda: TaskState.READY in due)
        running.cancel()
    assert not due[TaskState.PREPARING]
    assert due[TaskState.READY] is is_due


@pytest.mark.parametrize(
    ("opens_at", "stores_at", "is_stored"), [(1, 2, True), (4.5, 7, True), (4.5, 8, False)]
)
async def test_new_session_gets_time_to_store_an_exit(opens_at, stores_at, is_stored):
    reports, loop = Reports(), asyncio.get_running_loop()
    reports.put(TaskID("t"), TaskStatus(state=TaskState.RUNNING))

    def open_session():
        reports.begin_session()
        reports.wake = Mock()
        reports.take()

    loop.call_later(opens_at, open_session)
    loop.call_later(stores_at, reports.acknowledge, 1)
    assert await reports.wait_until_stored(TaskID("t"), 5) is is_stored
