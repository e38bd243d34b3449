"""`docker events`: publishes this host's events, and keeps the last 256.

A subscriber that falls too far behind is disconnected, and can resubscribe.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Mapping
from contextlib import suppress

import msgspec

from shoal.common.clock import Clock
from shoal.common.engine_http.query import Filters
from shoal.model.errors import InvalidArgument
from shoal.model.formats.image_reference import parse_reference

REPLAYED = 256
_BACKLOG = 1024
_INVENTORY_ACTIONS = {
    "container": {"create", "rename", "destroy"},
    "image": {"create", "import", "load", "pull", "tag", "untag", "delete"},
    "network": {"create", "connect", "disconnect", "destroy"},
    "volume": {"create", "destroy"},
}
"""Events that change the host's images, networks and volumes, or which containers use them."""


class Event(msgspec.Struct, frozen=True, kw_only=True):
    """One event. Container events have name, image and labels in `attributes`."""

    type: str
    action: str
    actor: str
    attributes: Mapping[str, str]
    nanos: int

    def to_wire(self) -> dict[str, object]:
        """Return Docker's JSON, with the fields that old clients read."""
        out: dict[str, object] = {}
        if self.type in ("container", "image"):
            out["status"] = self.action
            out["id"] = self.actor
            if self.type == "container":
                out["from"] = self.attributes.get("image", "")
        out |= {
            "Type": self.type,
            "Action": self.action,
            "Actor": {"ID": self.actor, "Attributes": dict(self.attributes)},
            "scope": "local",
            "time": self.nanos // 1_000_000_000,
            "timeNano": self.nanos,
        }
        return out


class Subscription:
    """An event subscription. Iteration ends if the subscriber falls too far behind."""

    def __init__(self, bus: EventBus) -> None:
        self._bus = bus
        self._queue: asyncio.Queue[Event] = asyncio.Queue(_BACKLOG)

    def offer(self, event: Event) -> bool:
        """Queue an event. Returns False and ends the subscription if the queue is full."""
        if self._queue.full():
            self._queue.shutdown()
            return False
        self._queue.put_nowait(event)
        return True

    async def __aiter__(self) -> AsyncIterator[Event]:
        with suppress(asyncio.QueueShutDown):
            while True:
                yield await self._queue.get()

    def __enter__(self) -> Subscription:
        return self

    def __exit__(self, *_: object) -> None:
        self._bus.drop(self)


class EventBus:
    """Publishes the host's events to its subscribers."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._past: deque[Event] = deque(maxlen=REPLAYED)
        self._readers: set[Subscription] = set()
        self.inventory_changes = 0

    def publish(
        self, kind: str, action: str, actor: str, attributes: Mapping[str, str] | None = None
    ) -> None:
        """Send an event to all subscribers, and store it for replay."""
        at = self._clock.now()
        nanos = int(at.timestamp()) * 1_000_000_000 + at.microsecond * 1000
        event = Event(
            type=kind,
            action=action,
            actor=actor,
            attributes=dict(attributes or {}),
            nanos=nanos,
        )
        self._past.append(event)
        if action in _INVENTORY_ACTIONS.get(kind, ()):
            self.inventory_changes += 1
        self._readers = {reader for reader in self._readers if reader.offer(event)}

    def publish_image(
        self, action: str, actor: str, name: str, labels: Mapping[str, str] | None = None
    ) -> None:
        """Publish an image event; `actor` is its id, or its reference for pull and push."""
        self.publish("image", action, actor, {**(labels or {}), "name": name})

    def past(self) -> tuple[Event, ...]:
        """Return the stored events, oldest first."""
        return tuple(self._past)

    def subscribe(self) -> Subscription:
        """Subscribe to future events; use it in a `with` block."""
        reader = Subscription(self)
        self._readers.add(reader)
        return reader

    def drop(self, reader: Subscription) -> None:
        self._readers.discard(reader)


def matches(event: Event, filters: Filters) -> bool:
    """Whether an event passes the filters."""
    attributes = event.attributes
    if not filters.exact("type", event.type) or not filters.exact("scope", "local"):
        return False
    if "event" in filters and not any(
        event.action == wanted or event.action.startswith(wanted + ":")
        for wanted in filters.get("event")
    ):
        return False
    if not filters.labels(attributes):
        return False
    for kind in ("container", "network", "volume", "plugin", "daemon", "image"):
        if kind in filters and not _concerns(event, kind, filters):
            return False
    return not any(k in filters for k in ("service", "node", "secret", "config"))


def _concerns(event: Event, kind: str, filters: Filters) -> bool:
    name = event.attributes.get("name", "")
    if kind == "image" and event.type == "container":
        image = event.attributes.get("image", "")
        return filters.exact(kind, image, _untagged(image))
    if event.type != kind:
        return False
    if filters.prefix(kind, event.actor):
        return True
    if kind == "image":
        return filters.exact(kind, name, _untagged(name))
    return filters.prefix(kind, name)  # users follow a service's tasks with `container=web`


def _untagged(image: str) -> str:
    """Return an image's name without tag, as users write it."""
    try:
        return parse_reference(image).familiar_name
    except InvalidArgument:
        return image
