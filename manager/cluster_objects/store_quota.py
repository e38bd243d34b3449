"""Refuses new objects before the store is full.

When etcd reaches its quota it rejects all writes: no lease, so no leader, and no task status.
So users' objects and their tasks may fill only part of it (`shoal.model.problems.store_usage`).
Changes that delete, shrink or barely grow objects are always allowed. `store_writer` checks
here before each write.
"""

import asyncio
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager

import structlog
from msgspec import Struct
from msgspec.structs import replace

from manager.store.codec import encode_object
from manager.store.kv import KV, Compacted
from manager.store.memory import Memory
from shoal.common.clock import monotonic
from shoal.model.access.records import EndedSession
from shoal.model.api.volume_transfer import VolumeHold
from shoal.model.apps.admin_only_settings import WithheldSettings
from shoal.model.apps.backup_or_restore import DataWork
from shoal.model.apps.change_order import KeptNetworks, RolloutOrder
from shoal.model.apps.first_starts import FirstStarts, Migrations
from shoal.model.apps.records import AppEdits, FileImageEdits, VersionNote
from shoal.model.apps.spec_journal import SpecJournal
from shoal.model.apps.updates import RemovedImages
from shoal.model.apps.version_ledger import AppLedger
from shoal.model.autoscaling.settings import most_replicas
from shoal.model.changes import Change, Create, Delete, Group
from shoal.model.cluster_backups import LastBackup
from shoal.model.defaults import Mode, job_size, mode_of
from shoal.model.errors import NO_ROOM_CODE, ResourceExhausted, Unavailable, Unimplemented
from shoal.model.objects import Config, KeyedObject, Network, Secret, Service, StoredObject
from shoal.model.problems.store_usage import MIB, STORE_FULL_ADVICE, StoreUsage, mebibytes
from shoal.model.rollouts import (
    AppRollout,
    RolloutCheck,
    RolloutTimers,
    RunningCommands,
    VersionFailure,
)

_log = structlog.get_logger(__name__)

SMALL_GROWTH_BYTES = 1024
"""An update may always add this much, such as a label or a new replica count."""

TASK_BYTES = 2048
"""Estimated size of one task in the store, including its status."""
FEW_TASKS = 10
"""An update may always add this many tasks."""

USAGE_SECONDS = 5.0
USAGE_PART = 0.02
"""Cached usage expires after this time, or once this fraction of the quota is written."""

ROOM_SECONDS = 20.0
FREED_SECONDS = 1.5
"""How long etcd takes after a compaction to report the pages as free."""

POLL_SECONDS = 0.25
MAKING_ROOM = (
    "the managers' store is being compacted, and has no room for new objects until that is"
    " done; try again in a few seconds"
)
_KINDS: dict[type[StoredObject], str] = {
    Service: "service",
    Network: "network",
    Secret: "secret",
    Config: "config",
}
_ALWAYS_ALLOWED = (
    *(LastBackup, VolumeHold, EndedSession, AppRollout, AppLedger, RolloutCheck, RolloutTimers),
    *(SpecJournal, AppEdits, FileImageEdits, VersionNote, WithheldSettings, DataWork),
    *(FirstStarts, Migrations, RolloutOrder, KeptNetworks, VersionFailure, RemovedImages),
    RunningCommands,
)
"""Small records that backups, sign-out, updates and removals need. They are exempt."""


class Growth(Struct, frozen=True):
    """Store space that changes need: the largest object's name, and the total bytes."""

    what: str
    size: int


class StoreQuota:
    """Admits a group of changes only if the store has room for it."""

    def __init__(self, store: KV, memory: Memory) -> None:
        self._store = store
        self._memory = memory
        self._usage: StoreUsage | None = None
        self._usage_valid_until = 0.0
        self._fetching = asyncio.Lock()  # concurrent writes share one fetch of the usage
        self._written = 0  # bytes since the usage was read
        self._pending = 0
        self._compact_after = 0.0  # leaves a joining manager time to read the store

    @asynccontextmanager
    async def room_for(self, group: Group) -> AsyncIterator[None]:
        """Reserve store space for a group of changes; commit it inside the block.

        If space is short, compact the history first and wait for any pending defragmentation.

        Raises:
            ResourceExhausted: reports what does not fit, the store's usage, and the fix.
        """
        growth = growth_of(self._memory, group)
        if growth is None:
            yield
            return
        self._pending += growth.size
        try:
            if not (await self._recent_usage()).has_room(self._pending + self._written):
                await self._make_room(growth)
            yield
            self._written += growth.size
        finally:
            self._pending -= growth.size

    async def _make_room(self, growth: Growth) -> None:
        """Compact and wait for free space. Raise a user-facing error on timeout."""
        give_up = monotonic() + ROOM_SECONDS
        freed_by = give_up
        compacted = False
        while True:
            if not compacted and monotonic() >= self._compact_after:
                await self._compact()
                compacted, freed_by = True, monotonic() + FREED_SECONDS
            await asyncio.sleep(POLL_SECONDS)
            usage = self._with_smallest_quota(await self._fetch_usage())
            if usage.has_room(self._pending):
                return
            if monotonic() > freed_by and not usage.defragmentation_due:
                refusal = ResourceExhausted(_refusal(growth, usage, self._memory))
                raise refusal.with_code(NO_ROOM_CODE)
            if monotonic() > give_up:
                raise Unavailable(MAKING_ROOM, retry_after=ROOM_SECONDS)

    async def _recent_usage(self) -> StoreUsage:
        """Return the fullest etcd member's usage, cached for a few seconds."""
        async with self._fetching:
            usage = self._usage
            if (
                usage is None
                or monotonic() > self._usage_valid_until
                or self._written > USAGE_PART * usage.quota
            ):
                usage = await self._fetch_usage()
        return self._with_smallest_quota(usage)

    def _with_smallest_quota(self, own: StoreUsage) -> StoreUsage:
        """Return the usage with the smallest quota of all members.

        All members have the same data, but one may have a smaller quota or less free disk
        space.
        """
        smaller = [
            reported
            for reported in self._memory.store_usages.values()
            if reported.quota < own.quota
        ]
        if not smaller:
            return own
        least = min(smaller, key=lambda one: one.quota)
        return replace(own, quota=least.quota, file=max(least.file, own.data))

    async def _fetch_usage(self) -> StoreUsage:
        try:
            usage = await self._store.usage()
        except (Unavailable, Unimplemented) as error:
            _log.info("store usage unknown", reason=str(error))
            usage = StoreUsage(quota=0, file=0, data=0)
        self._usage, self._written = usage, 0
        self._usage_valid_until = monotonic() + USAGE_SECONDS
        return usage

    async def _compact(self) -> None:
        """Delete old versions of objects from the store's history."""
        try:
            await self._store.compact(self._memory.revision)
        except Compacted:
            return  # no new history since the last compaction
        except Unavailable as error:
            _log.info("history not compacted", reason=str(error))
        again = (await self._fetch_usage()).reading_seconds
        self._compact_after = monotonic() + again


def growth_of(memory: Memory, group: Group) -> Growth | None:
    """Return the store space a group needs; None if too small to check."""
    grown = [_growth(memory, change) for change in group.changes]
    size = sum(growth.size for growth in grown)
    largest = max(grown, key=lambda each: each.size, default=None)
    if largest is None or largest.size <= 0 or size <= 0:
        return None
    return Growth(largest.what, size)


def _growth(memory: Memory, change: Change) -> Growth:
    """Return the store space a change needs; size 0 if exempt from the quota."""
    stored = change.object
    if not isinstance(stored, (*_KINDS, KeyedObject)) or isinstance(stored, _ALWAYS_ALLOWED):
        return Growth("", 0)
    before = memory.find(stored.id)
    had = len(encode_object(before)) if before is not None else 0
    name = (
        stored.spec.name if isinstance(stored, Service) else getattr(stored, "name", stored.id)
    )
    what = stored.id if isinstance(stored, KeyedObject) else f"{_KINDS[type(stored)]} {name}"
    if isinstance(change, Delete):
        return Growth(what, -had)
    more = len(encode_object(stored)) - had
    size = more if isinstance(change, Create) or more > SMALL_GROWTH_BYTES else 0
    if isinstance(stored, Service):
        ran = _tasks_of(memory, before) if isinstance(before, Service) else 0
        tasks = _tasks_of(memory, stored) - ran
        if tasks > FEW_TASKS:
            return Growth(f"{tasks} tasks of {what}", size + tasks * TASK_BYTES)
    return Growth(what, size)


def _tasks_of(memory: Memory, service: Service) -> int:
    """Return how many tasks the leader creates for the service."""
    match mode_of(service.spec):
        case Mode.REPLICATED:
            return most_replicas(service.spec)
        case Mode.REPLICATED_JOB:
            return job_size(service.spec).completions
        case _:
            return sum(1 for _ in memory.nodes())


def _refusal(growth: Growth, usage: StoreUsage, memory: Memory) -> str:
    refused = f"there is no room for {growth.what} ({growth.size / 1024:.1f} KiB)"
    for manager, reported in memory.store_usages.items():
        if reported.is_limited_by_disk and reported.quota == usage.quota:
            name = node.hostname if (node := memory.node(manager)) else manager
            return f"{refused}: the disk of manager {name} is too full: {reported.advice}"
    return (
        f"{refused}: the managers' store is"
        f" {usage}, and the rest is kept for running the cluster;"
        f" {_share('configs', memory.configs())} and {_share('secrets', memory.secrets())}:"
        f" {STORE_FULL_ADVICE}"
    )


def _share(kind: str, payloads: Iterable[Config | Secret]) -> str:
    size = sum(
        len(payload.data if isinstance(payload, Config) else payload.sealed)
        for payload in payloads
    )
    return f"{kind} hold {mebibytes(size)} MiB" if size >= MIB / 10 else f"{kind} hardly any"
