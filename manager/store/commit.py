"""Writes groups of changes to etcd as transactions. All object writes go through here.

Groups in one commit that change the same object are merged, so a task that is created and then
assigned is written once. Each transaction checks

* that each changed object still has the revision that the decision was based on,
* that each new guard key is free,
* that referenced objects exist, and that deleted objects are not referenced,
* for the leader's writes, that its epoch is unchanged.

Groups are packed into transactions up to a limit of operations and bytes, but never split: the
state is consistent after any number of groups. After a conflict, a transaction's groups are
bisected until only the conflicting ones are left to decide again. If the store does not
respond, `mutation` determines whether the transaction was applied.
"""

from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence

import msgspec

from manager.state.keyed_kinds import Lifetime, Owner, kinds_of
from manager.store import activity_log, keys
from manager.store.codec import encode, encode_object
from manager.store.kv import (
    KV,
    Compare,
    CreateRevisionIs,
    DeleteRange,
    ModRevisionIs,
    Op,
    OutcomeUnknown,
    Prefix,
    Put,
    Selector,
    TxnResult,
)
from manager.store.memory import Memory
from manager.store.mutation import Mutations
from shoal.common.aio.stalls import awake_timeout
from shoal.model.autoscaling.records import ServiceScale
from shoal.model.changes import Change, Create, Delete, Group
from shoal.model.errors import Unavailable
from shoal.model.ids import IdSource
from shoal.model.objects import Config, Network, Node, Secret, Service, StoredObject, Task

# Well below the limits with which Shoal starts etcd: 4,096 compares, 4,096 operations and 4 MiB
# for each transaction.
MAX_OPS = 2000
MAX_BYTES = 1_500_000
BATCH_OPS = 500  # for several groups together: managers apply a transaction without yielding
OUTCOME_SECONDS = 5.0  # how long a user's request waits for the outcome of a write
DECISIONS = 20  # how often `write_decided` decides before it gives up
IMPOSSIBLE_REVISION = 1 << 62  # a revision that no key has, so that the compare fails


class Outcome(msgspec.Struct, frozen=True):
    """The result of a commit.

    Attributes:
        revision: the store's revision after it.
        conflicts: positions of the groups that were not written, because of a conflict or
            because the store became unavailable after the first transactions.
    """

    revision: int
    conflicts: frozenset[int] = frozenset()


class Prepared(msgspec.Struct):
    """Merged groups as etcd compares and operations; `origins`: the groups' positions."""

    origins: tuple[int, ...]
    compares: list[Compare]
    ops: list[Op]

    @property
    def size(self) -> int:
        """The approximate size of the written keys and values, in bytes."""
        return sum(len(op.key) + len(op.value) + 16 for op in self.ops if isinstance(op, Put))

    @property
    def count(self) -> int:
        return max(len(self.compares), len(self.ops))


class Commit:
    """Commits changes to the store. The leader's instance also checks its epoch.

    Args:
        kv: the store.
        memory: the copy of the store on which the changes were decided.
        ids: generates transaction ids (see `mutation`).
        epoch: the leader key and its create revision, which must be unchanged; None for users'
            writes.
    """

    def __init__(
        self, kv: KV, memory: Memory, ids: IdSource, epoch: tuple[bytes, int] | None = None
    ) -> None:
        self._memory = memory
        self._mutations = Mutations(kv, ids)
        self._fence: list[Compare] = (
            [CreateRevisionIs(epoch[0], epoch[1])] if epoch is not None else []
        )

    async def write(self, groups: Sequence[Group]) -> Outcome:
        """Commit the groups, and wait until memory shows them, or what they conflicted with."""
        if not any(group.changes or group.records for group in groups):
            return Outcome(self._memory.revision)
        outcome = await self.commit(groups)
        await self._memory.wait_for(outcome.revision)
        return outcome

    async def write_each(self, reason: str, changes: Iterable[Change]) -> None:
        """Write independent changes. Those that conflict are left out."""
        await self.write([Group((change,), reason) for change in changes])

    async def write_decided(self, reason: str, decide: Callable[[], Iterable[Change]]) -> None:
        """Write changes together; decide them again after a conflict.

        Raises `Unavailable` if they keep conflicting, as those of a replaced leader do.
        """
        for _ in range(DECISIONS):
            if not (await self.write([Group(tuple(decide()), reason)])).conflicts:
                return
        raise Unavailable(f"the store did not accept a change: {reason}")

    async def commit(self, groups: Sequence[Group]) -> Outcome:
        """Write the groups in order. Unlike `write`, return before memory shows them.

        If this manager is no longer the leader, all groups conflict. The leader waits until the
        outcome is known, because its next decision depends on it; other writers time out.

        Raises:
            OutcomeUnknown: it is not known whether the groups were written.
            Unavailable: nothing was written, and nothing will be.
        """
        prepared = [self._prepare(where, changes) for where, changes in merge(groups)]
        for entry in prepared:
            entry.compares.extend(self._unchanged([groups[where] for where in entry.origins]))
            entry.ops.extend(
                Put(*record) for where in entry.origins for record in groups[where].records
            )
        try:
            async with awake_timeout(None if self._fence else OUTCOME_SECONDS):
                return await send_batches(self._mutations.txn, self._fence, prepared)
        except TimeoutError as error:
            raise OutcomeUnknown(f"no answer within {OUTCOME_SECONDS:g} s") from error

    def _unchanged(self, groups: Sequence[Group]) -> Iterable[Compare]:
        """Yield compares for the objects and statuses that the groups require unchanged."""
        for task in dict.fromkeys(
            task for group in groups for task in group.unchanged_statuses
        ):
            key = keys.status_key(task)
            part = self._memory.part(key)
            yield ModRevisionIs(key.encode(), part.revision if part is not None else 0)
        needed = [identity for group in groups for identity in group.unchanged_objects]
        for identity in dict.fromkeys(needed):
            obj = self._memory.find(identity)
            if obj is not None:
                yield ModRevisionIs(keys.object_key(obj).encode(), obj.guard)

    def _prepare(self, origins: tuple[int, ...], changes: Iterable[Change]) -> Prepared:
        prepared = Prepared(origins, [], [])
        for change in changes:
            self._add(prepared, change)
        _transfer_guard_keys(prepared)
        return prepared

    def _add(self, into: Prepared, change: Change) -> None:
        obj = change.object
        key = keys.object_key(obj).encode()
        before = self._memory.find(obj.id)
        held = keys.guard_keys(before) if before is not None else frozenset()
        wanted: frozenset[str] = frozenset()
        into.compares.append(ModRevisionIs(key, 0 if isinstance(change, Create) else obj.guard))
        if isinstance(change, Delete) or (isinstance(obj, Network) and obj.pending_delete):
            into.compares.extend(_not_referenced(obj))
        if isinstance(change, Delete):
            into.ops.extend(DeleteRange(name) for name in _keys_of(obj, key))
        else:
            into.ops.append(Put(key, self._memory.rewritten(key.decode(), encode_object(obj))))
            wanted = keys.guard_keys(obj)
            into.ops.extend(_new_spec(obj, before))
            # Users' changes go to the audit log instead. Any manager can wake a service.
            if self._fence or isinstance(obj, ServiceScale):
                into.ops.extend(activity_log.of_change(before, obj))
            into.compares.extend(self._references_exist(obj, before))
        for guard in sorted(wanted - held):
            into.compares.append(CreateRevisionIs(guard.encode(), 0))
            into.ops.append(Put(guard.encode(), obj.id.encode()))
        into.ops.extend(DeleteRange(guard.encode()) for guard in sorted(held - wanted))

    def _references_exist(
        self, obj: StoredObject, before: StoredObject | None
    ) -> Iterable[Compare]:
        """Return compares that require each newly referenced object to exist."""
        if not isinstance(obj, Service | Task):
            return
        known = keys.references(before) if isinstance(before, Service | Task) else {}
        for key in sorted(keys.references(obj)):
            if key not in known:
                part = self._memory.part(key)
                yield ModRevisionIs(
                    key.encode(), part.revision if part is not None else IMPOSSIBLE_REVISION
                )


def _transfer_guard_keys(prepared: Prepared) -> None:
    """Turn the delete and put of a guard key that changes owner into a single put.

    etcd accepts each key only once per transaction. The compare on the previous owner also
    protects the key.
    """
    given = {op.select for op in prepared.ops if isinstance(op, DeleteRange)}
    passed = given and given & {op.key for op in prepared.ops if isinstance(op, Put)}
    if passed:
        free = {CreateRevisionIs(key, 0) for key in passed if isinstance(key, bytes)}
        prepared.compares = [compare for compare in prepared.compares if compare not in free]
        prepared.ops = [
            op
            for op in prepared.ops
            if not (isinstance(op, DeleteRange) and op.select in passed)
        ]


Send = Callable[[tuple[Compare, ...], tuple[Op, ...]], Awaitable[TxnResult]]
"""Sends a transaction: `Mutations.txn`, or `attempt` for idempotent writes."""


async def send_batches(
    send: Send, fence: Sequence[Compare], prepared: Sequence[Prepared]
) -> Outcome:
    """Write prepared groups in few transactions and find those in conflict.

    A transaction with a conflict is bisected. If the store becomes unavailable after a partial
    write, the remaining groups count as conflicts. Raises `Unavailable` if nothing was written.
    """
    waiting = deque([list(prepared)] if len(prepared) == 1 else _batches(prepared))
    revision = 0
    written = False
    conflicts: set[int] = set()
    renewed: dict[Compare, Compare] = {}
    while waiting:
        batch = waiting.popleft()
        compares = (*fence, *(c for group in batch for c in _compares(group, renewed)))
        try:
            result = await send(compares, tuple(op for group in batch for op in group.ops))
        except Unavailable:
            if not written:
                raise
            conflicts.update(
                o for rest in (batch, *waiting) for group in rest for o in group.origins
            )
            break
        revision = max(revision, result.revision)
        if result.succeeded:
            written = True
            if fence and waiting:
                guards = (c for group in batch for c in _own_guards(group))
                renewed |= {c: ModRevisionIs(c.key, result.revision) for c in guards}
        elif len(batch) == 1:
            conflicts.update(batch[0].origins)
        else:
            middle = len(batch) // 2
            waiting.extendleft((batch[middle:], batch[:middle]))
    return Outcome(revision, frozenset(conflicts))


def _compares(prepared: Prepared, renewed: Mapping[Compare, Compare]) -> Sequence[Compare]:
    """Update a group's compares to revisions written by this commit's earlier batches.

    These groups would not conflict in a single transaction. Without this, a rolling update's
    slot changes would conflict with its own write to the service, and be retried forever.
    """
    if not renewed:
        return prepared.compares
    own = _own_guards(prepared)
    return [c if c in own else renewed.get(c, c) for c in prepared.compares]


def _own_guards(prepared: Prepared) -> set[ModRevisionIs]:
    """Return the revision compares on keys that the group itself writes."""
    put = {op.key for op in prepared.ops if isinstance(op, Put)}
    return {c for c in prepared.compares if isinstance(c, ModRevisionIs) and c.key in put}


def merge(groups: Sequence[Group]) -> list[tuple[tuple[int, ...], tuple[Change, ...]]]:
    """Merge groups that change the same object, leaving one change per object.

    Returns (positions of the groups, changes) in order. An object that is created and then
    deleted is omitted.
    """
    if len(groups) == 1:
        return [((0,), fold(groups[0].changes))]
    root = list(range(len(groups)))

    def find(position: int) -> int:
        while root[position] != position:
            position = root[position]
        return position

    home: dict[str, int] = {}
    for position, group in enumerate(groups):
        for change in group.changes:
            a, b = find(home.setdefault(change.object.id, position)), find(position)
            root[max(a, b)] = min(a, b)
    members: dict[int, list[int]] = {}
    for position in range(len(groups)):
        members.setdefault(find(position), []).append(position)
    return [
        (tuple(together), fold(c for p in together for c in groups[p].changes))
        for _, together in sorted(members.items())
    ]


def fold(changes: Iterable[Change]) -> tuple[Change, ...]:
    """Reduce the changes to one per object, holding the object's final state."""
    first: dict[str, Change] = {}
    last: dict[str, Change] = {}
    for change in changes:
        first.setdefault(change.object.id, change)
        last[change.object.id] = change
    found: list[Change] = []
    for identity, change in last.items():
        if not isinstance(first[identity], Create):
            found.append(change)
        elif not isinstance(change, Delete):
            found.append(Create(change.object))
    return tuple(found)


def _keys_of(obj: StoredObject, key: bytes) -> Iterable[bytes]:
    """Return all keys of an object except guard keys."""
    yield key
    if isinstance(obj, Task):
        yield keys.status_key(obj.id).encode()
    if isinstance(obj, Node):
        yield keys.describe_key(obj.id).encode()
        yield keys.routes_key(obj.id).encode()
        for kind in kinds_of(Owner.NODE, Lifetime.OWNER):
            yield (keys.ROOT + kind.record.id_for(obj.id)).encode()
        yield keys.session_key(obj.id).encode()
        yield keys.applied_key(obj.id).encode()


def _new_spec(obj: StoredObject, before: StoredObject | None) -> Iterable[Op]:
    """Yield a write of a service's new spec version, which its tasks refer to."""
    if isinstance(obj, Service) and not (
        isinstance(before, Service) and before.spec_version == obj.spec_version
    ):
        yield Put(keys.spec_key(obj.id, obj.spec_version).encode(), encode(obj.spec))


def _not_referenced(obj: StoredObject) -> Iterable[Compare]:
    """Yield a compare that fails if anything still refers to the object."""
    if isinstance(obj, Network | Secret | Config):
        prefix = keys.reference_prefix(keys.TABLES[type(obj)], obj.id)
        yield CreateRevisionIs(Prefix(prefix.encode()), 0)


def _batches(prepared: Sequence[Prepared]) -> Iterable[list[Prepared]]:
    """Batch groups up to the limits, never writing a key twice in one transaction.

    Two groups can write the same key if one object releases a guard key and another takes it.
    """
    batch: list[Prepared] = []
    count = size = 0
    touched: set[Selector] = set()
    for group in prepared:
        keys_of = {op.key if isinstance(op, Put) else op.select for op in group.ops}
        its_count, its_size = group.count, group.size
        full = count + its_count > BATCH_OPS or size + its_size > MAX_BYTES
        if batch and (full or not touched.isdisjoint(keys_of)):
            yield batch
            batch, count, size, touched = [], 0, 0, set()
        batch.append(group)
        count += its_count
        size += its_size
        touched |= keys_of
    if batch:
        yield batch
