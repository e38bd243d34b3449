"""How an agent's session handles manager messages in any order and timing."""

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from agent.cluster.session.manager_session import Description, Session
from agent.cluster.session.status_report import Reports
from proto import dispatcher_pb2
from proto.convert import to_message
from shoal import __version__
from shoal.model.assignment import AssignedTask, Assignments, Difference, Stamp
from shoal.model.errors import ClusterError, Unavailable
from shoal.model.ids import ServiceID, TaskID
from shoal.model.objects import TaskStatus
from shoal.model.states import TaskState
from tests.polling import until


class Wire:
    """A connection whose manager end the test controls."""

    def __init__(self) -> None:
        self.sent: list[dispatcher_pb2.AgentMessage] = []
        self._said: asyncio.Queue[dispatcher_pb2.ManagerMessage | ClusterError] = (
            asyncio.Queue()
        )
        self.say(
            dispatcher_pb2.ManagerMessage(
                welcome=dispatcher_pb2.Welcome(
                    session_id="s", heartbeat_ns=10**9, version=__version__
                )
            )
        )

    @property
    def unread(self) -> int:
        return self._said.qsize()

    def say(self, word: dispatcher_pb2.ManagerMessage | ClusterError) -> None:
        self._said.put_nowait(word)

    def assign(self, sequence: int, *tasks: str, revision: int | None = None) -> None:
        message = dispatcher_pb2.ManagerMessage()
        said = message.assignments
        stamp = Stamp(incarnation=1, epoch=1, revision=revision or sequence)
        to_message(stamp, said.stamp)
        said.complete, said.sequence = sequence == 1, sequence
        new = [
            AssignedTask(id=TaskID(t), service_id=ServiceID("s"), service_name="s", name=t)
            for t in tasks
        ]
        to_message(Difference(tasks=tuple(new)), said.difference)
        self.say(message)

    async def write(self, message: dispatcher_pb2.AgentMessage) -> None:
        self.sent.append(message)

    async def read(self) -> dispatcher_pb2.ManagerMessage:
        word = await self._said.get()
        if isinstance(word, ClusterError):
            raise word
        return word

    def applied(self) -> list[int]:
        return [m.applied.sequence for m in self.sent if m.WhichOneof("said") == "applied"]


class Host:
    """Applies assignments only when the test allows it."""

    def __init__(self) -> None:
        self.stamp = Stamp(incarnation=1, epoch=1, revision=0)
        self.network_applied = True
        self.acted: list[list[str]] = []
        self.may = asyncio.Event()
        self.begun = asyncio.Event()

    async def apply(self, stamp: Stamp, told: Assignments) -> None:
        self.begun.set()
        await self.may.wait()
        self.stamp = stamp
        self.acted.append(sorted(told.tasks))


async def talking(
    wire: Wire, host: Host, reports: Reports, test: Callable[[], Awaitable[None]]
) -> Exception:
    """Run the test inside a session, close it, and return its error."""
    session = Session(wire, host, reports, Description, lambda _: None, 5)

    async def run() -> Exception:
        with pytest.raises(ClusterError) as caught:
            await session.run()
        return caught.value

    async with asyncio.TaskGroup() as group:
        running = group.create_task(run())
        await test()
        wire.say(Unavailable("the line is cut"))
        return await running


async def test_assignments_received_during_apply_are_batched() -> None:
    wire, host = Wire(), Host()

    async def test() -> None:
        wire.assign(1, "a")
        await host.begun.wait()
        for sequence, task in enumerate("bcde", 2):
            wire.assign(sequence, task)
        await until(lambda: wire.unread == 0, pause=0)
        host.may.set()
        await until(lambda: wire.applied()[-1:] == [5], pause=0)

    await talking(wire, host, Reports(), test)
    assert host.acted[0] == ["a"]
    assert host.acted[-1] == ["a", "b", "c", "d", "e"]
    assert len(host.acted) == 2
    assert host.stamp.revision == 5


async def test_assignments_received_before_disconnect_are_applied() -> None:
    wire, host = Wire(), Host()
    host.may.set()

    async def test() -> None:
        wire.assign(1, "a")
        wire.assign(2, "b")

    assert str(await talking(wire, host, Reports(), test)) == "the line is cut"
    assert host.acted[-1] == ["a", "b"]


async def test_status_ack_is_handled_while_assignments_are_applied() -> None:
    wire, host, reports = Wire(), Host(), Reports()

    async def test() -> None:
        wire.assign(1, "a")
        await host.begun.wait()
        reports.put(TaskID("a"), TaskStatus(state=TaskState.RUNNING))
        await until(lambda: wire.sent[-1].WhichOneof("said") == "status", pause=0)
        ack = dispatcher_pb2.StatusAck(sequence=wire.sent[-1].status.sequence)
        wire.say(dispatcher_pb2.ManagerMessage(status_ack=ack))
        await until(lambda: reports.all_acknowledged, pause=0)
        host.may.set()

    await talking(wire, host, reports, test)
    assert host.acted == [["a"]]


async def test_session_ends_when_manager_is_behind() -> None:
    wire, host = Wire(), Host()
    host.may.set()

    async def test() -> None:
        wire.assign(1, "a", revision=9)
        wire.assign(2, "b", revision=8)

    assert "the manager is behind" in str(await talking(wire, host, Reports(), test))
    assert host.stamp.revision in (0, 9)


async def test_sequence_gap_triggers_resync() -> None:
    wire, host = Wire(), Host()
    host.may.set()

    async def test() -> None:
        wire.assign(1, "a")
        wire.assign(3, "c")
        await until(lambda: any(m.WhichOneof("said") == "resync" for m in wire.sent), pause=0)
        wire.assign(1, "a", "b", "c", revision=4)
        await until(lambda: wire.applied()[-1:] == [1] and len(host.acted) > 1, pause=0)

    await talking(wire, host, Reports(), test)
    assert host.acted == [["a"], ["a", "b", "c"]]


async def test_session_has_applied_only_once_the_network_follows_its_assignments() -> None:
    wire, host = Wire(), Host()
    host.network_applied = False
    host.may.set()
    session = Session(wire, host, Reports(), Description, lambda _: None, 5)
    async with asyncio.TaskGroup() as group:
        running = group.create_task(session.run())
        wire.assign(1, "a")
        await until(lambda: bool(host.acted), pause=0)
        assert not session.has_applied
        host.network_applied = True
        session.wake()
        await until(lambda: session.has_applied, pause=0)
        running.cancel()


@pytest.mark.parametrize("version", ["", "0.6.0"])
async def test_agent_takes_no_assignments_from_a_manager_that_is_too_old(version: str) -> None:
    wire, host = Wire(), Host()
    await wire.read()  # this version's welcome
    wire.say(dispatcher_pb2.ManagerMessage(welcome=dispatcher_pb2.Welcome(version=version)))
    wire.assign(1, "t1")
    with pytest.raises(Unavailable, match="the manager is too old"):
        await Session(wire, host, Reports(), Description, lambda _: None, 5).run()
    assert not host.begun.is_set()
