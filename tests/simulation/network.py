"""Connections between hosts, and the streams of agents' sessions over them, without gRPC.

Messages of one stream stay in order, as with TCP. Those of different streams do not: each takes
its own time, and after an interruption messages may arrive long after a new session has begun.
A broken stream loses the messages that are on the way. Messages that the protocol allows to
repeat may come twice.
"""

import asyncio
import random
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Self

from msgspec import Struct

from proto import dispatcher_pb2
from proto.convert import from_message
from shoal.model.assignment import Stamp
from shoal.model.errors import ClusterError, Unavailable
from shoal.model.ids import NodeID

CONNECT_SECONDS = 2.0
RETRANSMIT_SECONDS, RETRANSMIT_SYN_SECONDS = 0.2, 1.0
"""When Linux first resends a lost segment; the time doubles with each further loss."""

AgentMessage = dispatcher_pb2.AgentMessage
ManagerMessage = dispatcher_pb2.ManagerMessage
Write = Callable[[ManagerMessage], Awaitable[None]]
Serve = Callable[[NodeID, AsyncIterator[AgentMessage], Write], Awaitable[None]]


class LinkFaults(Struct):
    """Delays in seconds, and the probability of each fault for a message.

    Attributes:
        twice: a message arrives twice.
        late: an agent also gets old assignments of this or another manager. TCP never does
            that; only the stamp protects the agent then.
        breaks: the stream breaks.
        loss: a packet between two hosts is lost, and TCP resends it.
    """

    delay: tuple[float, float] = (0.0005, 0.005)
    twice: float = 0.0
    late: float = 0.0
    breaks: float = 0.0
    loss: float = 0.0


class _End(Struct, frozen=True):
    """An end-of-stream marker, queued like a message."""

    why: ClusterError


class Pipe[M: (AgentMessage, ManagerMessage)]:
    """One direction of a stream. It is closed once its end has arrived."""

    def __init__(self, network: Network, origin: str, target: str) -> None:
        self._network = network
        self._origin = origin
        self._target = target
        self._sent: deque[M | _End] = deque()
        self._arrived: deque[M | _End] = deque()
        self._moved = asyncio.Event()
        self._come = asyncio.Event()

    def put(self, item: M | _End) -> None:
        self._sent.append(item)
        self._moved.set()

    def cut_short(self, why: ClusterError) -> None:
        """End the stream now. Messages in flight are lost."""
        self._sent.clear()
        self._arrived.clear()
        self._arrive(_End(why))

    def _arrive(self, item: M | _End) -> None:
        self._arrived.append(item)
        self._come.set()

    async def carry(self, broken: Callable[[], None]) -> None:
        """Deliver messages until the stream ends or breaks."""
        rng = self._network.rng
        while True:
            while not self._sent:
                self._moved.clear()
                await self._moved.wait()
            await self._network.travel(self._origin, self._target)
            faults = self._network.faults
            while self._sent:  # messages that were sent meanwhile arrive together
                item = self._sent.popleft()
                if isinstance(item, _End):
                    self._arrive(item)
                    return
                if faults.breaks and rng.random() < faults.breaks:
                    broken()
                    return
                self._arrive(item)
                older = self._network.earlier_assignments(self._target, item)
                if older is not None:
                    self._arrive(older)  # type: ignore[arg-type]
                if _repeatable(item) and faults.twice and rng.random() < faults.twice:
                    self._arrive(item)

    async def take(self) -> M:
        while not self._arrived:
            self._come.clear()
            await self._come.wait()
        item = self._arrived[0]
        if isinstance(item, _End):
            raise item.why
        self._arrived.popleft()
        return item


def _repeatable(item: AgentMessage | ManagerMessage) -> bool:
    return item.WhichOneof("said") not in ("register", "welcome")


class Stream:
    """A session's stream: the agent's `MessageStream`, and the manager's side."""

    def __init__(self, network: Network, node: NodeID, address: str) -> None:
        self.node = node
        self.address = address
        self.up: Pipe[AgentMessage] = Pipe(network, node, address)
        self.down: Pipe[ManagerMessage] = Pipe(network, address, node)
        self._network = network
        self._applied: Stamp | None = None
        self._served: asyncio.Task[None] | None = None

    # -- the agent's side

    async def write(self, message: AgentMessage) -> None:
        if message.WhichOneof("said") == "register":
            self._applied = from_message(message.register.applied, Stamp)
        self.up.put(message)

    async def read(self) -> ManagerMessage:
        return await self.down.take()

    def hang_up(self) -> None:
        self.up.put(_End(Unavailable("the agent hung up")))

    # -- the manager's side

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> AgentMessage:
        try:
            return await self.up.take()
        except ClusterError:
            # gRPC cancels the handler of a call when the client is gone.
            if self._served is not None:
                self._served.cancel()
            await asyncio.Event().wait()
            raise

    async def tell(self, message: ManagerMessage) -> None:
        if message.WhichOneof("said") == "assignments" and self._applied is not None:
            stamp = from_message(message.assignments.stamp, Stamp)
            self._network.on_assignments(self.address, self.node, self._applied, stamp)
        self.down.put(message)

    async def serve(self, serve: Serve) -> None:
        self._served = asyncio.current_task()
        why: ClusterError = Unavailable("the manager is gone")
        try:
            await serve(self.node, self, self.tell)
            why = Unavailable("the manager ended the session")
        except ClusterError as error:
            why = error
        except ExceptionGroup as group:
            found = _first(group)
            if not isinstance(found, ClusterError):
                raise
            why = found
        finally:
            self.down.put(_End(why))

    # -- both sides

    def break_off(self) -> None:
        """Break the connection for both sides. Messages in flight are lost."""
        self.down.cut_short(Unavailable("the connection broke"))
        self.up.cut_short(Unavailable("the connection broke"))


def _first(group: ExceptionGroup[Exception]) -> Exception:
    error: Exception = group
    while isinstance(error, ExceptionGroup):
        error = error.exceptions[0]
    return error


class Network:
    """Connects all hosts, by address; pairs of them can be disconnected."""

    def __init__(self, rng: random.Random, group: asyncio.TaskGroup) -> None:
        self.rng = rng
        self.faults = LinkFaults()
        self._group = group
        self._listening: dict[str, Serve] = {}
        self._streams: dict[Stream, tuple[asyncio.Task[None], ...]] = {}
        self._cut: dict[tuple[str, str], None] = {}
        self._without_power: dict[str, None] = {}
        self._changed = asyncio.Event()
        self._recent_assignments: dict[str, deque[ManagerMessage]] = {}
        self.on_assignments: Callable[[str, NodeID, Stamp, Stamp], None] = lambda *_: None

    def earlier_assignments(self, target: str, item: object) -> ManagerMessage | None:
        """Occasionally return complete assignments that the node received earlier."""
        if not isinstance(item, ManagerMessage) or item.WhichOneof("said") != "assignments":
            return None
        said = self._recent_assignments.setdefault(target, deque(maxlen=4))
        older = None
        if said and self.faults.late and self.rng.random() < self.faults.late:
            older = said[0]
        if item.assignments.complete:
            said.append(item)
        return older

    def set_faults(self, faults: LinkFaults) -> None:
        self.faults = faults

    # -- connections

    def cut(self, one: str, other: str) -> None:
        self._cut[_pair(one, other)] = None

    def heal(self, one: str, other: str) -> None:
        self._cut.pop(_pair(one, other), None)
        self._wake()

    def mend_all(self) -> None:
        self._cut.clear()
        self._wake()

    def linked(self, one: str, other: str) -> bool:
        return one == other or _pair(one, other) not in self._cut

    def _wake(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()

    async def travel(self, one: str, other: str) -> None:
        """Wait as long as a message takes, or until the hosts are connected again."""
        await asyncio.sleep(self.rng.uniform(*self.faults.delay))
        if one != other:
            await self.retransmit()
        while not self.linked(one, other):
            await self._changed.wait()

    def packet_delay(self, one: str, other: str) -> float | None:
        """Return how long a single packet takes; None if it is lost."""
        if not self.linked(one, other) or self._loses_packet():
            return None
        return self.rng.uniform(*self.faults.delay)

    async def retransmit(self, first: float = RETRANSMIT_SECONDS) -> None:
        """Wait until a packet gets through."""
        pause = first
        while self._loses_packet():
            await asyncio.sleep(pause)
            pause *= 2

    def _loses_packet(self) -> bool:
        return bool(self.faults.loss) and self.rng.random() < self.faults.loss

    async def _handshake(self, origin: str, address: str) -> None:
        """Wait until the SYN and the SYN-ACK get through."""
        if origin != address:
            await self.retransmit(RETRANSMIT_SYN_SECONDS)
            await self.retransmit(RETRANSMIT_SYN_SECONDS)

    # -- managers' ports

    def listen(self, address: str, serve: Serve) -> None:
        self._listening[address] = serve

    def close(self, address: str) -> None:
        """Close a killed manager's port and end its streams."""
        self._listening.pop(address, None)
        for stream, (served, *_) in tuple(self._streams.items()):
            if stream.address == address:
                served.cancel()

    def break_off(self, host: str) -> None:
        """Break all connections of a host's agent. Messages in flight are lost."""
        for stream in self._streams:
            if stream.node == host:
                stream.break_off()

    def lose_power(self, host: str) -> None:
        """Drop the host's messages in flight. Its peers see no end of stream."""
        self._without_power[host] = None
        for stream, tasks in tuple(self._streams.items()):
            if stream.node == host:
                for task in tasks[1:]:
                    task.cancel()
            elif stream.address == host:
                for task in tasks:
                    task.cancel()

    def forget_ended(self) -> None:
        """Drop the streams of which nothing runs any more."""
        for stream, tasks in tuple(self._streams.items()):
            if all(task.done() for task in tasks):
                del self._streams[stream]

    def gain_power(self, host: str) -> None:
        """Let the host's kernel respond to connections again."""
        self._without_power.pop(host, None)

    async def send_syn(self, origin: str, address: str) -> None:
        """Connect to a manager's port (`port_probe.Connect`). Other hosts refuse."""
        await self._handshake(origin, address)
        await asyncio.sleep(self.rng.uniform(*self.faults.delay))
        if not self.linked(origin, address) or address in self._without_power:
            await asyncio.Event().wait()
        if address not in self._listening:
            raise ConnectionRefusedError

    @asynccontextmanager
    async def connect(
        self, node: NodeID, address: str, patience: float
    ) -> AsyncIterator[Stream]:
        """Open the stream of a session from a node to a manager."""
        try:
            async with asyncio.timeout(min(CONNECT_SECONDS, patience)):
                await self._handshake(node, address)
                await self.travel(node, address)
        except TimeoutError as error:
            raise Unavailable(f"no answer within {patience:g} s") from error
        serve = self._listening.get(address)
        if serve is None:
            raise Unavailable("connection refused")
        stream = Stream(self, node, address)
        self._streams[stream] = tuple(
            self._group.create_task(work)
            for work in (
                stream.serve(serve),
                stream.up.carry(stream.break_off),
                stream.down.carry(stream.break_off),
            )
        )
        try:
            yield stream
        finally:
            stream.hang_up()


def _pair(one: str, other: str) -> tuple[str, str]:
    return (one, other) if one < other else (other, one)
