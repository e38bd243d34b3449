"""Revision counters that notify the dashboard when to refetch data, instead of polling."""

import zlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager

from manager.store.memory import Memory
from shoal.model.api.host_usage import HostUsage
from shoal.model.api.live_state import Revisions
from shoal.model.apps.job_history import JobHistory
from shoal.model.changes import Event
from shoal.model.ids import NodeID
from shoal.model.objects import Node, Service, Task
from shoal.model.problems.alerts import Alert, AlertChannel, AlertSettings, AlertSilence


@contextmanager
def following_revisions(
    memory: Memory, hosts: Mapping[NodeID, HostUsage]
) -> Iterator[Callable[[], Revisions]]:
    """Track changes during the block; yield a function that returns the revisions."""
    numbers = dict.fromkeys(("timeline", "alerts", "objects"), memory.revision)

    def note(events: Sequence[Event]) -> None:
        numbers.update((name, memory.revision) for event in events for name in _touched(event))

    def current() -> Revisions:
        return Revisions(
            **numbers,
            audit=_checksum(
                memory.audit_revision, [usage.audit_entries for usage in hosts.values()]
            ),
            inventory=_checksum(
                [(usage.inventory_changes, usage.images) for usage in hosts.values()]
            ),
        )

    stop_listening = memory.listen(note)
    try:
        yield current
    finally:
        stop_listening()


def _checksum(*counts: object) -> int:
    """Hash the counts; a sum would miss changes, since counts can also fall."""
    return zlib.crc32(repr(counts).encode())


def _touched(event: Event) -> tuple[str, ...]:
    """Return the names of the revision counters that an event increments."""
    if isinstance(event.object, Alert | AlertChannel | AlertSettings | AlertSilence):
        return ("alerts", "timeline")
    match event.before, event.after:
        case Task(ended=False), Task(ended=True):
            return ("timeline",)
        case Service() as old, Service() as new if old.spec_version == new.spec_version:
            return ("timeline",)
        case Node(), Node():
            return ("timeline",)
        case _ if isinstance(event.object, Task | JobHistory):  # pages follow the job's tasks
            return ()
        case _:
            return ("timeline", "objects")
