"""`GET /events` for cluster objects, with a history of the last 256 events.

Events are derived from changes to memory, so every manager reports the same ones. The agent
merges them with its local events. A slow client is disconnected; it can request what it missed
with `since`.
"""

import asyncio
from collections import deque
from collections.abc import Iterable, Sequence
from heapq import merge

import msgspec
from aiohttp import web

from manager.api.backend import Backend
from manager.api.engine.wire.events import TASK, EventMessage, event_message
from shoal.common.aio.broadcast import Broadcast, Relist
from shoal.common.engine_http.call import Call, Stream
from shoal.common.engine_http.query import Filters
from shoal.common.engine_http.router import handles
from shoal.common.engine_http.shared_filters import EVENT_FILTERS
from shoal.common.engine_http.timestamps import parse_time_range, to_nanoseconds
from shoal.model.api.routes import docker_routes
from shoal.model.changes import Event

HISTORY_LENGTH = 256
_CLUSTER_TYPES = ("service", "node", "secret", "config", "network")
_HOST_TYPES = ("container", "image", "volume", "plugin", "daemon")


class RecordedEvent(msgspec.Struct, frozen=True, kw_only=True):
    """An event and when this manager observed it, in nanoseconds since 1970."""

    message: EventMessage
    nanos: int

    def to_json(self) -> dict[str, object]:
        """Return the event in the format of `docker events`."""
        return {
            "Type": self.message.kind,
            "Action": self.message.action,
            "Actor": {"ID": self.message.actor, "Attributes": self.message.attributes},
            "scope": "swarm",
            "time": self.nanos // 1_000_000_000,
            "timeNano": self.nanos,
        }


class EventHandlers:
    """Records cluster events from startup, and streams them to clients."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._recent_events: deque[RecordedEvent] = deque(maxlen=HISTORY_LENGTH)
        self._recent_task_events: deque[RecordedEvent] = deque(maxlen=HISTORY_LENGTH)
        self._broadcast: Broadcast[RecordedEvent] = Broadcast()
        self._loaded = backend.operations.memory.revision > 0
        backend.operations.memory.listen(self._on_events)

    def _on_events(self, events: Sequence[Event]) -> None:
        if not self._loaded:  # the first load of the store: these objects are not new
            self._loaded = True
            return
        nanos = to_nanoseconds(self._backend.clock.now())
        for event in events:
            message = event_message(event)
            if message is not None:
                recorded = RecordedEvent(message=message, nanos=nanos)
                # Tasks have their own history, or they would push the other events out.
                is_task = message.kind == TASK
                (self._recent_task_events if is_task else self._recent_events).append(recorded)
                self._broadcast.publish(recorded)

    @handles(docker_routes.EVENTS)
    async def stream(self, call: Call) -> web.StreamResponse:
        filters = call.filters(EVENT_FILTERS)
        now = self._backend.clock.now()
        since, until = parse_time_range(call.text("since"), call.text("until"), now)
        with self._broadcast.subscribe() as reader:
            task_events = self._recent_task_events if TASK in filters.get("type") else ()
            replay = events_between(
                merge(self._recent_events, task_events, key=_nanos), since, until
            )
            stream = await call.stream("application/json")
            for recorded in replay:
                if matches(filters, recorded):
                    await _write(stream, recorded)
            seconds_left = (
                None if until is None else max(0.0, (until - to_nanoseconds(now)) / 1e9)
            )
            try:
                async with asyncio.timeout(seconds_left):
                    async for item in reader:
                        if isinstance(item, Relist):
                            break
                        if matches(filters, item):
                            await _write(stream, item)
            except TimeoutError:
                pass  # reached the client's `until`
        return stream.response


def events_between(
    events: Iterable[RecordedEvent], since: int | None, until: int | None
) -> list[RecordedEvent]:
    """Return the recorded events in this time range; none if the client gave no time."""
    if since is None and until is None:
        return []
    return [
        event
        for event in events
        if (since is None or event.nanos >= since) and (until is None or event.nanos <= until)
    ]


async def _write(stream: Stream, recorded: RecordedEvent) -> None:
    await stream.write(msgspec.json.encode(recorded.to_json()) + b"\n")


def matches(filters: Filters, recorded: RecordedEvent) -> bool:
    """Whether the event matches the client's filters."""
    message = recorded.message
    if message.kind == TASK:
        return _matches_task(filters, message)
    name = message.attributes.get("name", "")
    if any(kind in filters for kind in _HOST_TYPES):
        return False
    wanted = [kind for kind in _CLUSTER_TYPES if kind in filters]
    if wanted and message.kind not in wanted:
        return False
    return (
        filters.exact("type", message.kind)
        and filters.exact("event", message.action)
        and filters.exact("scope", "swarm")
        and (
            not wanted
            or any(filters.prefix(message.kind, key) for key in (message.actor, name))
        )
        and filters.labels(message.attributes)
    )


def _matches_task(filters: Filters, message: EventMessage) -> bool:
    """Whether a task event matches the filters.

    Task events need the filter `type=task`; `service` and `node` match the task's service and
    node.
    """
    attributes = message.attributes
    return (
        TASK in filters.get("type")
        and not any(kind in filters for kind in _HOST_TYPES)
        and filters.exact("event", message.action)
        and filters.exact("scope", "swarm")
        and filters.exact("service", attributes["service.id"], attributes["service.name"])
        and filters.exact("node", attributes.get("node.id", ""))
        and filters.labels(attributes)
    )


def _nanos(recorded: RecordedEvent) -> int:
    return recorded.nanos
