"""Notes when that changes which pages read by requests of their own, so that none polls."""

import zlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager

from manager.store.memory import Memory
from shoal.model.alerts import Alert, AlertChannel, AlertSettings, AlertSilence
from shoal.model.api.host_usage import HostUsage
from shoal.model.api.live_state import Revisions
from shoal.model.changes import Event
from shoal.model.ids import NodeID
from shoal.model.objects import Node, Service, Task


@contextmanager
def following_revisions(
    memory: Memory, hosts: Mapping[NodeID, HostUsage]
) -> Iterator[Callable[[], Revisions]]:
    """Yield a function that returns them. At first all count as just changed."""
    numbers = dict.fromkeys(("timeline", "alerts", "objects"), memory.revision)

    def note(events: Sequence[Event]) -> None:
        numbers.update((name, memory.revision) for event in events for name in _touched(event))

    def current() -> Revisions:
        return Revisions(
            **numbers,
            audit=_checksum(
                memory.audit_revision, [one.audit_entries for one in hosts.values()]
            ),
            inventory=_checksum(
                [(one.inventory_changes, one.images) for one in hosts.values()]
            ),
        )

    stop_listening = memory.listen(note)
    try:
        yield current
    finally:
        stop_listening()


def _checksum(*counts: object) -> int:
    """A sum would miss changes, since a count also falls."""
    return zlib.crc32(repr(counts).encode())


def _touched(event: Event) -> tuple[str, ...]:
    """Each entry of the time line is written together with the object that it tells of."""
    if isinstance(event.object, Alert | AlertChannel | AlertSettings | AlertSilence):
        return ("alerts", "timeline")
    match event.before, event.after:
        case Task(ended=False), Task(ended=True):
            return ("timeline",)
        case Service() as old, Service() as new if old.spec_version == new.spec_version:
            return ("timeline",)
        case Node(), Node():
            return ("timeline",)
        case _:
            return () if isinstance(event.object, Task) else ("timeline", "objects")
