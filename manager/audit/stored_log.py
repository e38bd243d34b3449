"""Builds audit records, and reads and trims the logs in the store.

`manager.cluster_objects.store_writer` writes the records with the changes that they describe.
"""

from collections import deque
from collections.abc import Iterable
from datetime import timedelta

import structlog

from manager.audit.descriptions import Description
from manager.store import keys
from manager.store.activity_log import record_of
from manager.store.codec import decode
from manager.store.kv import KV, DeleteRange, Prefix, Put, Span, pages, span_of
from manager.store.memory import Memory
from manager.store.mutation import attempt
from shoal.common.clock import Clock
from shoal.common.engine_http.callers import current_caller
from shoal.model.access.audit import KEPT_ENTRIES, Entry, Selection
from shoal.model.changes import Record
from shoal.model.errors import Unavailable
from shoal.model.ids import NodeID
from shoal.model.objects import EPOCH

_log = structlog.get_logger(__name__)

KEPT = {keys.AUDIT: KEPT_ENTRIES, keys.EVENTS: 2000, keys.DEATHS: 2000}
TRIM_STEP = 200
"""Excess entries allowed before a log is trimmed, to avoid a scan after every write."""
TIDY_SECONDS = 10.0
_PAGE = 500
_MAX_POSTPONED = 1000
_TICK = timedelta(microseconds=1)


class StoredLog:
    """One manager's access to the audit log and the activity log."""

    def __init__(self, store: KV, me: NodeID, clock: Clock) -> None:
        self._store = store
        self._me = me
        self._clock = clock
        self._latest = EPOCH
        self._tidied_at = 0
        self._postponed: deque[Record] = deque(maxlen=_MAX_POSTPONED)

    def records(self, descriptions: Iterable[Description]) -> tuple[Record, ...]:
        """Build audit records for the current caller and time."""
        made = []
        for kind, action, name, detail in descriptions:
            now = self._clock.now()
            # Keys need unique timestamps, but the clock may also be set back.
            is_taken = now <= self._latest < now + timedelta(seconds=1)
            self._latest = now = self._latest + _TICK if is_taken else now
            entry = Entry(
                time=now,
                caller=current_caller(),
                kind=kind,
                action=action,
                name=name,
                detail=detail,
            )
            made.append(record_of(keys.AUDIT, entry, self._me[:8]))
        return tuple(made)

    async def write(self, records: tuple[Record, ...]) -> None:
        """Write standalone records; queue them if the store is unavailable."""
        try:
            await self._put(records)
        except Unavailable:
            self.postpone(records)

    def postpone(self, records: Iterable[Record]) -> None:
        """Queue records until the store accepts writes again."""
        for record in records:
            _log.warning("audit entry not stored yet", entry=record.value.decode())
            self._postponed.append(record)

    async def read(self, log: str, selection: Selection) -> list[Entry]:
        """Return the newest matching entries from the local store; needs no quorum."""
        span = span_of(Prefix(log.encode()))
        if selection.until is not None:
            span = Span(keys.entry_key(log, selection.until, ""), span.end)
        if selection.since is not None:
            span = Span(span.start, keys.entry_key(log, selection.since, "~"))
        found: list[Entry] = []
        postponed = {key: value for key, value in self._postponed if span.contains(key)}
        while span.start < span.end and len(found) < selection.limit:
            page = await self._store.range(span, limit=_PAGE, serializable=True)
            found += _selected(
                (pair.value for pair in page.kvs if pair.key not in postponed), selection
            )
            if not page.more:
                break
            span = Span(page.kvs[-1].key + b"\0", span.end)
        return selection.newest([*found, *_selected(postponed.values(), selection)])

    async def reconcile(self, memory: Memory) -> float:
        """Run `tidy` if the store has changed since the last run."""
        if (revision := memory.revision) != self._tidied_at:
            await self.tidy()
            self._tidied_at = revision
        return TIDY_SECONDS

    async def tidy(self) -> None:
        """Delete the oldest entries, and write those that were postponed."""
        for log, kept in KEPT.items():
            await self._trim(span_of(Prefix(log.encode())), kept)
        while self._postponed:
            await self._put([self._postponed[0]])
            self._postponed.popleft()

    async def _trim(self, log: Span, kept: int) -> None:
        counted = await self._store.range(log, count_only=True, serializable=True)
        if counted.count < kept + TRIM_STEP:
            return
        async for page in pages(self._store, log, size=_PAGE):
            # Page by page, because managers apply a transaction's deletions all at once.
            if surplus := page.kvs[kept:]:
                span = Span(surplus[0].key, surplus[-1].key + b"\0")
                await attempt(self._store, (), (DeleteRange(span),))
            kept = max(0, kept - len(page.kvs))

    async def _put(self, records: Iterable[Record]) -> None:
        await attempt(self._store, (), tuple(Put(key, value) for key, value in records))


def _selected(values: Iterable[bytes], selection: Selection) -> Iterable[Entry]:
    return filter(selection.matches, (decode(value, Entry) for value in values))
