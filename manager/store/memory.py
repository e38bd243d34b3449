"""The in-memory copy of the store, from which every manager serves its reads.

`feed` fills it with complete revisions, so that a reader never sees half a transaction. Memory
combines the records that different writers store for one object, keeps the indexes (`tables`),
sends events to listeners, and lets callers wait for a revision. It decides nothing and writes
nothing.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

import msgspec

from manager.state.keyed_kinds import KINDS
from manager.state.view import View
from manager.store import keys
from manager.store.codec import RoutesRecord, TaskRecord, decode, encode, join_task
from manager.store.election import Leader
from manager.store.tables import Tables
from manager.store.unknown_fields import with_unknown_fields
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.model.changes import Event
from shoal.model.errors import Internal, Unavailable
from shoal.model.ids import NodeID, ServiceID
from shoal.model.nodes.cluster_format import CLUSTER_FORMAT, ClusterFormat
from shoal.model.objects import (
    Applied,
    Cluster,
    Config,
    KeyedObject,
    Network,
    Node,
    NodeReport,
    NodeSession,
    Object,
    Secret,
    Service,
    ServiceVersion,
    StoredObject,
    TaskStatus,
)
from shoal.model.problems.store_usage import StoreUsage
from shoal.model.releases import Format
from shoal.model.spec.service import ServiceSpec

_OBJECT_TYPES: dict[str, type[Object]] = {
    "service": Service,
    "network": Network,
    "secret": Secret,
    "config": Config,
    "node": Node,
    "cluster": Cluster,
}
# The type of each record, by the first part of its key. The table keeps its name, because
# `tests/upgrade/stored.py` also reads it from earlier versions.
_PARTS: dict[str, type] = {
    "task": TaskRecord,
    "status": TaskStatus,
    "describe": NodeReport,
    "routes": RoutesRecord,
    "session": NodeSession,
    "applied": Applied,
    "spec": ServiceSpec,
    "usage": StoreUsage,
    **_OBJECT_TYPES,
    **{kind.record.table: kind.record for kind in KINDS},
}
KEPT_PREFIXES = tuple(f"{keys.ROOT}{table}".encode() for table in _PARTS)
"""Memory ignores keys that begin with none of these, such as guard keys."""
# Within a revision specs come first, because a task needs the spec that is written with it.
_APPLY_ORDER = {"spec": 0, "node": 1, "task": 1}


class Entry(msgspec.Struct, frozen=True):
    """A key as it is in the store; `value` is None if it was deleted."""

    key: str
    value: bytes | None
    mod_revision: int


class Part(msgspec.Struct, frozen=True):
    """A decoded store value, and the revision at which it was written.

    `raw` is the stored value if `record` does not encode to it, as when it has unknown fields.
    """

    record: Any
    revision: int
    raw: bytes = b""


Listener = Callable[[Sequence[Event]], None]
ChangeFilter = Callable[[Event, View], bool]


class Memory(Tables):
    """The in-memory `View` of the store. Only `manager.store.feed` writes to it."""

    def __init__(self) -> None:
        super().__init__()
        self._parts: dict[str, Part] = {}
        self._listeners: list[Listener] = []
        self._sleepers: dict[
            asyncio.Event, tuple[tuple[type[Object], ...], ChangeFilter | None]
        ] = {}
        self._epoch = 0
        self._leader: NodeID | None = None
        self._usages: dict[NodeID, StoreUsage] = {}
        self._waiting: list[tuple[int, asyncio.Future[None]]] = []
        self.unreadable = ""
        """Why the last record could not be decoded; empty if it could."""
        self.audit_revision = 0
        """The last revision that may have changed the audit log, which is not kept in memory.
        """
        self.changing = asyncio.Lock()
        """Held by the feed for each change, and by slow readers that need a consistent state.
        """

    # -- for readers ---------------------------------------------------------------------------

    def listen(self, listener: Listener) -> Callable[[], None]:
        """Call `listener` with the events of each revision. Return a function to stop this."""
        self._listeners.append(listener)
        return lambda: self._listeners.remove(listener)

    @contextmanager
    def woken_by(
        self, *kinds: type[Object], only_if: ChangeFilter | None = None
    ) -> Iterator[asyncio.Event]:
        """Yield an `asyncio.Event` that is set when an object of these kinds changes.

        The caller clears it before reading the objects. `only_if` selects among the changes.
        """
        woken = asyncio.Event()
        self._sleepers[woken] = kinds, only_if
        try:
            yield woken
        finally:
            del self._sleepers[woken]

    @property
    def epoch(self) -> int:
        """The epoch of the latest known leader; 0 before the first."""
        return self._epoch

    @property
    def leader(self) -> NodeID | None:
        """The leading manager; None if there is none."""
        return self._leader

    def loaded_cluster(self) -> Cluster:
        """Return the cluster object; Unavailable until memory is loaded."""
        found = self.cluster()
        if found is None:
            raise Unavailable("the cluster's state is not loaded yet", retry_after=1.0)
        return found

    @property
    def format(self) -> Format:
        """The cluster's store format version; the initial one if never upgraded."""
        risen = self.keyed(ClusterFormat, CLUSTER_FORMAT)
        return risen.format if risen is not None else Format()

    @property
    def store_usages(self) -> Mapping[NodeID, StoreUsage]:
        """How full each manager's etcd member is, as that manager last reported."""
        return self._usages

    async def wait_for(self, revision: int) -> None:
        """Wait until the in-memory copy has reached a revision."""
        if self._revision >= revision:
            return
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting.append((revision, waiter))
        await waiter

    async def read_in_thread[T](self, read: Callable[[], T]) -> T:
        """Run a slow read in a thread, blocking changes until it is done."""
        async with self.changing:
            return await uninterrupted(asyncio.to_thread(read))

    def objects(self) -> list[StoredObject]:
        """Return a snapshot of all objects."""
        return [obj for obj in self._objects.values() if obj is not None]

    def part(self, key: str) -> Part | None:
        """Return the record of a key, with its revision."""
        return self._parts.get(key)

    def rewritten(self, key: str, value: bytes) -> bytes:
        """Return a key's next value, with the unknown fields of its present one."""
        if (part := self._parts.get(key)) is None or not part.raw:
            return value
        return with_unknown_fields(part.raw, value, type(part.record))

    # -- for the feed --------------------------------------------------------------------------

    def apply(self, entries: Iterable[Entry], revision: int) -> tuple[Event, ...]:
        """Apply the changes of one or more complete revisions, then call the listeners."""
        events: list[Event] = []
        known = [
            (entry, *name) for entry in entries if (name := _split(entry.key))[0] in _PARTS
        ]
        for entry, table, identity in sorted(known, key=_precedence):
            event = self._apply_one(entry, table, identity)
            if event is not None:
                events.append(event)
        self.advance(revision)
        self._notify(events)
        return tuple(events)

    def reset(self, entries: Iterable[Entry], revision: int) -> tuple[Event, ...]:
        """Replace the state with a full key listing. Return the changes as events."""
        listed = list(entries)
        present = {entry.key for entry in listed}
        gone = [Entry(key, None, revision) for key in self._parts if key not in present]
        changed = [
            entry
            for entry in listed
            if (part := self._parts.get(entry.key)) is None
            or part.revision != entry.mod_revision
        ]
        return self.apply([*gone, *changed], revision)

    def set_leader(self, leader: Leader | None) -> None:
        """Set the leader. Call this before applying the revision that changed it."""
        self._leader = None if leader is None else NodeID(leader.candidate.id)
        self._epoch = max(self._epoch, 0 if leader is None else leader.epoch)

    def set_usage(self, manager: NodeID, usage: StoreUsage | None) -> None:
        """Set a manager's etcd usage; None if it no longer reports any."""
        if usage is None:
            self._usages.pop(manager, None)
        else:
            self._usages[manager] = usage

    def advance(self, revision: int) -> None:
        """Advance the in-memory revision, and wake callers waiting for it."""
        self._revision = max(self._revision, revision)
        due = [waiter for wanted, waiter in self._waiting if wanted <= self._revision]
        if due:
            self._waiting = [pair for pair in self._waiting if pair[0] > self._revision]
            for waiter in due:
                if not waiter.done():
                    waiter.set_result(None)

    def _notify(self, events: Sequence[Event]) -> None:
        if not events:
            return
        for listener in tuple(self._listeners):
            listener(events)
        changed = {base for event in events for base in type(event.object).__mro__}
        for woken, (kinds, only_if) in self._sleepers.items():
            if changed.isdisjoint(kinds) or woken.is_set():
                continue
            if only_if is None or any(
                isinstance(event.object, kinds) and only_if(event, self) for event in events
            ):
                woken.set()

    def _apply_one(self, entry: Entry, table: str, identity: str) -> Event | None:
        kind = _PARTS[table]
        if entry.value is None:
            self._parts.pop(entry.key, None)
        else:
            record = self._decoded(entry.key, entry.value, kind)
            raw = b"" if encode(record) == entry.value else entry.value
            self._parts[entry.key] = Part(record, entry.mod_revision, raw)
        match table:
            case "usage":
                part = self._parts.get(entry.key)
                self.set_usage(NodeID(identity), part.record if part is not None else None)
                return None
            case "spec":
                return self._replace(identity, self._spec_version(identity))
            case "task" | "status":
                return self._replace(identity, self._task(identity))
            case "node" | "describe" | "routes" | "session" | "applied":
                return self._replace(identity, self._node(identity))
            case _ if issubclass(kind, KeyedObject):
                return self._replace(kind.id_for(identity), self._single_key_object(entry.key))
            case _:
                obj = self._single_key_object(entry.key)
                identity = obj.id if obj is not None else identity or self._cluster_id()
                return self._replace(identity, obj)

    def _decoded(self, key: str, value: bytes, kind: type) -> object:
        self.unreadable = ""
        try:
            return decode(value, kind)
        except (Internal, UnicodeError) as error:
            self.unreadable = f"{key}: {error}"
            raise

    def _single_key_object(self, key: str) -> Any:
        part = self._parts.get(key)
        if part is None:
            return None
        return msgspec.structs.replace(part.record, version=part.revision, guard=part.revision)

    def _cluster_id(self) -> str:
        cluster = self.cluster()
        return cluster.id if cluster is not None else ""

    def _replace(self, identity: str, obj: StoredObject | None) -> Event | None:
        before = self.drop(identity) if obj is None else self.put(obj)
        if before is None and obj is None:
            return None
        return Event(before=before, after=obj)

    def _spec_version(self, identity: str) -> StoredObject | None:
        part = self._parts.get(f"{keys.ROOT}spec/{identity}")
        if part is None:
            return None
        service, _, number = identity.rpartition("/")
        return ServiceVersion(
            id=identity,
            service_id=ServiceID(service),
            number=int(number),
            spec=part.record,
            version=part.revision,
            guard=part.revision,
        )

    def _task(self, identity: str) -> StoredObject | None:
        main = self._parts.get(keys.ROOT + "task/" + identity)
        if main is None:
            return None
        record: TaskRecord = main.record
        spec = self._parts.get(keys.spec_key(record.service_id, record.spec_version))
        report = self._parts.get(keys.status_key(identity))
        return join_task(
            record,
            spec.record if spec is not None else ServiceSpec(),
            report.record if report is not None else None,
            version=max(main.revision, report.revision if report is not None else 0),
            guard=main.revision,
        )

    def _node(self, identity: str) -> StoredObject | None:
        main = self._parts.get(keys.ROOT + "node/" + identity)
        if main is None:
            return None
        report = self._parts.get(keys.describe_key(identity))
        session = self._parts.get(keys.session_key(identity))
        before = self.node(NodeID(identity))
        same = before is not None and before.spec == main.record.spec
        node: Node = msgspec.structs.replace(
            main.record,
            spec_since=before.spec_since if before is not None and same else main.revision,
            version=max(main.revision, report.revision if report is not None else 0),
            guard=main.revision,
        )
        if report is not None:
            node = msgspec.structs.replace(
                node,
                description=report.record.description,
                addr=report.record.addr,
                data_path_addr=report.record.data_path_addr,
                tunnel=report.record.tunnel,
                taken_ports=report.record.taken_ports,
                trust=report.record.trust,
                left=report.record.left,
                name_order=report.record.name_order,
            )
        if session is not None:
            node = msgspec.structs.replace(node, session=session.record)
        routes = self._parts.get(keys.routes_key(identity))
        if routes is not None:
            node = msgspec.structs.replace(node, routes=routes.record.routes)
        applied = self._parts.get(keys.applied_key(identity))
        if applied is not None:
            node = msgspec.structs.replace(node, applied=applied.record)
        return node


def _split(key: str) -> tuple[str, str]:
    if key == keys.FORMAT:
        return ClusterFormat.table, CLUSTER_FORMAT
    table, _, identity = key.removeprefix(keys.ROOT).partition("/")
    return table, identity


def _precedence(known: tuple[Entry, str, str]) -> tuple[int, int]:
    entry, table, _ = known
    return (entry.mod_revision, _APPLY_ORDER.get(table, 2))
