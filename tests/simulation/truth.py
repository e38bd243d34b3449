"""The real state of the store, its recent states, and the trace of a run.

It gets each revision before any watch shows it, and the checks read it. A decider may have seen
an older state, so its decisions are compared with everything that was true in the last seconds
(`STALE`).
"""

import asyncio
from collections.abc import Callable, Iterator

import msgspec
from msgspec import Struct

from manager.store import kv
from manager.store.election import Candidate
from manager.store.keys import LEADER_KEY, ROOT
from manager.store.memory import Entry, Memory
from shoal.model.changes import Event
from shoal.model.ids import NodeID, ServiceID
from shoal.model.objects import Node, Service, Task
from shoal.model.replication.records import ReplicatedVolume
from shoal.model.replication.reports import CopyReport, NodeReplication, ReplicationReport
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import Availability, NodeState, TaskState, UpdateState
from tests.simulation.slots import slot_key_of

MOST_REVISIONS = 400
"""The limit for one second. More means that deciders keep undoing each other's changes."""

STALE = 8.0
"""How many seconds a manager may be behind the store, whatever the faults."""

_BACK = (
    UpdateState.ROLLBACK_STARTED,
    UpdateState.ROLLBACK_PAUSED,
    UpdateState.ROLLBACK_COMPLETED,
)


class Revision(Struct, frozen=True):
    """A revision of the store: who wrote it ("" if a lease ended), and what it changed."""

    writer: str
    number: int
    at: float
    events: tuple[Event, ...]

    def stops(self) -> Iterator[tuple[Task, Task]]:
        """Return running tasks that are no longer wanted, before and after the change."""
        for event in self.events:
            before, after = event.before, event.after
            if not isinstance(before, Task) or not isinstance(after, Task):
                continue
            ran = before.status.state is TaskState.RUNNING
            if ran and before.wanted and not after.wanted:
                yield before, after


class ServiceState(Struct, frozen=True):
    """A service's spec at some time, and whether it was being rolled back."""

    spec: ServiceSpec
    back: bool


Check = Callable[[Revision], None]


class Truth:
    """The current state of the store, as objects."""

    def __init__(self, trace: list[str]) -> None:
        self.view = Memory()
        self.leader = ""
        self.violations: list[str] = []
        self.violated = asyncio.Event()
        self.checks: list[Check] = []
        self.stop: Callable[[], None] = lambda: None
        self._second = -1
        self._revisions = 0
        self._trace = trace
        self._specs: dict[ServiceID, list[tuple[float, ServiceState]]] = {}
        self._unfit_until: dict[NodeID, float] = {}
        self._down_until: dict[NodeID, float] = {}

    # -- recording events

    def say(self, line: str) -> None:
        """Add a line to the trace."""
        self._trace.append(f"{self.now():9.4f}  {line}")

    def report(self, sentence: str) -> None:
        """Record that a check has failed."""
        self.violations.append(sentence)
        self.violated.set()
        self.say(f"VIOLATED: {sentence}")

    def now(self) -> float:
        return asyncio.get_running_loop().time()

    def witness(self, writer: str, number: int, happened: tuple[kv.Event, ...]) -> None:
        self._count()
        entries = []
        for event in happened:
            if event.kv.key == LEADER_KEY:
                self._lead(event)
            elif event.kv.key.startswith(ROOT.encode()):
                value = None if event.deleted else event.kv.value
                entries.append(Entry(event.kv.key.decode(), value, event.kv.mod_revision))
        events = self.view.apply(entries, number)
        for change in events:
            self._remember(change)
            self._describe(change, writer, number)
        revision = Revision(writer, number, self.now(), events)
        for check in self.checks:
            check(revision)

    def _count(self) -> None:
        second = int(self.now())
        if second != self._second:
            self._second, self._revisions = second, 0
        self._revisions += 1
        if self._revisions == MOST_REVISIONS:
            self.report(f"{MOST_REVISIONS} revisions within a second: nothing comes of them")
            self.stop()

    def _lead(self, event: kv.Event) -> None:
        self.leader = (
            "" if event.deleted else msgspec.json.decode(event.kv.value, type=Candidate).id
        )
        self.say(f"leader: {self.leader or 'nobody'}")

    # -- recent states

    def _remember(self, event: Event) -> None:
        match event.object:
            case Service():
                before = event.before
                if isinstance(before, Service) and event.after is not None:
                    held = self._specs.setdefault(before.id, [])
                    held.append((self.now(), _held(before)))
                    while held and held[0][0] < self.now() - STALE:
                        held.pop(0)
            case Node():
                known = [node for node in (event.before, event.after) if isinstance(node, Node)]
                if event.after is None or not all(fit(node) for node in known):
                    self._unfit_until[event.object.id] = self.now() + STALE
                if event.after is None or any(_lost(node) for node in known):
                    self._down_until[event.object.id] = self.now() + STALE
            case _:
                return

    def forget_removed(self) -> None:
        """Drop the earlier states of services that no longer exist."""
        self._specs = {key: held for key, held in self._specs.items() if self.view.service(key)}

    def recent_states(self, service: Service) -> list[ServiceState]:
        """Return the current state of a service and those of the last seconds."""
        since = self.now() - STALE
        earlier = [state for until, state in self._specs.get(service.id, ()) if until >= since]
        return [_held(service), *earlier]

    def recently_unfit(self, node: NodeID | None) -> bool:
        """Whether a node is, or was in the last seconds, not ready, drained or removed."""
        if node is None or not fit(self.view.node(node)):
            return True
        return self.now() < self._unfit_until.get(node, -1.0)

    def recently_down(self, node: NodeID) -> bool:
        """Whether a node is, or was in the last seconds, down, removed or without a session."""
        found = self.view.node(node)
        if found is None or _lost(found):
            return True
        return self.now() < self._down_until.get(node, -1.0)

    # -- the trace

    def _describe(self, event: Event, writer: str, number: int) -> None:
        by = f"r{number} {writer or 'lease'}"
        match event.before, event.after:
            case (Task() as before, Task() as after):
                changes = _differences(before, after)
                if changes:
                    self.say(f"{by}: {self.name(after)}: {changes}")
            case (None, Task() as made):
                state, where = made.status.state.name, made.node_id or made.status.err
                self.say(
                    f"{by}: {self.name(made)} created, v{made.spec_version} ({made.reason}):"
                    f" desired {made.desired_state.name}, {state} {where}"
                )
            case (Task() as gone, None):
                self.say(f"{by}: {self.name(gone)} deleted in {gone.status.state.name}")
            case (Node() as old, Node() as new):
                said = _said_of(new)
                if said != _said_of(old):
                    self.say(f"{by}: {new.id}: {said}")
            case (_, Service() as service):
                status = service.update_status
                said = f" {status.state.value}: {status.message}" if status is not None else ""
                self.say(f"{by}: service {service.spec.name} v{service.spec_version}{said}")
            case (_, ReplicatedVolume() as volume):
                self.say(f"{by}: {_roles(volume)}")
            case (_, NodeReplication(report=ReplicationReport() as report) as stored):
                self.say(f"{by}: {stored.id}: {'; '.join(map(_said_of_copy, report.copies))}")
            case _:
                said = "is" if event.after is not None else "is gone"
                self.say(f"{by}: {type(event.object).__name__} {event.object.id} {said}")

    def name(self, task: Task) -> str:
        slot_key = slot_key_of(task)
        return f"{task.service_spec.name}.{slot_key[0] or slot_key[1]}.{task.id[:5]}"


def fit(node: object) -> bool:
    """Whether a node accepts and keeps tasks."""
    return (
        isinstance(node, Node)
        and node.state is NodeState.READY
        and node.lost_since is None
        and node.spec.availability != Availability.DRAIN
    )


def _lost(node: Node) -> bool:
    return node.state is NodeState.DOWN or node.lost_since is not None


def _held(service: Service) -> ServiceState:
    status = service.update_status
    return ServiceState(service.spec, status is not None and status.state in _BACK)


def _differences(before: Task, after: Task) -> str:
    said = []
    if before.desired_state is not after.desired_state:
        said.append(f"desired {after.desired_state.name} ({after.reason})")
    if before.node_id != after.node_id:
        said.append(f"on {after.node_id}")
    if before.status != after.status:
        status = after.status
        said.append(" ".join(filter(None, (status.state.name, status.err or status.message))))
    return "; ".join(said)


def _said_of(node: Node) -> str:
    session = f"session at {node.session.manager}" if node.session is not None else "no session"
    return f"{node.state.value}, {node.spec.availability}, {session}"


def _roles(volume: ReplicatedVolume) -> str:
    record = volume.record
    return (
        f"volume {record.name} e{record.epoch} {record.phase}: primary {record.primary},"
        f" copies {'+'.join(record.copies)}, current {'+'.join(record.current)}"
        + (f", successor {record.successor}" if record.successor else "")
    )


def _said_of_copy(copy: CopyReport) -> str:
    request = copy.request
    said = (
        f"{copy.record.name} e{copy.record.epoch} {copy.state}",
        "" if copy.is_complete else "incomplete",
        f"asks {request.ask} at e{request.epoch}" if request is not None else "",
        copy.error,
    )
    return ", ".join(filter(None, said))
