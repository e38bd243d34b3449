"""Handles `/events`: the events of this host and, on a manager, of the cluster, in one stream.

With `since` or `until`, a client first gets past events in time order, up to the last 256 each
of host and cluster. If either source disconnects, the stream ends; clients reconnect with
`since`.
"""

import asyncio
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable
from functools import partial

import msgspec
import structlog
from aiohttp import web

from agent.api.cluster import ClusterGateway, JSONLines
from agent.engine.events import Event, EventBus, matches
from shoal.common.clock import Clock
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.query import Filters
from shoal.common.engine_http.router import handles
from shoal.common.engine_http.shared_filters import EVENT_FILTERS
from shoal.common.engine_http.timestamps import parse_time_range, to_nanoseconds
from shoal.common.engine_http.versions import Version
from shoal.model.api.routes import docker_routes
from shoal.model.errors import Unavailable

_log = structlog.get_logger(__name__)

_IMAGE_CREATE_VERSION = (1, 46)

TimedLine = tuple[int, bytes]
"""The time of an event in nanoseconds, and its line of JSON."""


class _Instant(msgspec.Struct, rename={"nanos": "timeNano"}):
    nanos: int


class EventHandlers:
    """The handler for events."""

    def __init__(self, bus: EventBus, cluster: ClusterGateway, clock: Clock) -> None:
        self._bus = bus
        self._cluster = cluster
        self._clock = clock

    @handles(docker_routes.EVENTS)
    async def stream(self, call: Call) -> web.StreamResponse:
        filters = call.filters(EVENT_FILTERS)
        now = self._clock.now()
        since, until = parse_time_range(call.text("since"), call.text("until"), now)
        cluster_query = {"filters": call.text("filters")}
        is_wanted = partial(_is_wanted, filters, call.version)
        with self._bus.subscribe() as reader:
            async with self._cluster.events(cluster_query) as lines:
                stream = await call.stream("application/json")
                past_events: list[TimedLine] = []
                if since is not None or until is not None:
                    until_now = to_nanoseconds(self._clock.now())
                    last = until_now if until is None else min(until, until_now)
                    past_events = self._past(is_wanted, since, last)
                    past_events += await self._past_of_cluster(cluster_query, since, last)
                for _, line in sorted(past_events):
                    await stream.write(line)
                remaining_seconds = (
                    None if until is None else (until - to_nanoseconds(now)) / 1e9
                )
                if remaining_seconds is None or remaining_seconds > 0:
                    sent = {line for _, line in past_events}

                    async def write(line: bytes) -> None:
                        if line not in sent:  # skip events already sent as past events
                            await stream.write(line)

                    events = (event async for event in reader if is_wanted(event))
                    await self._follow(write, events, lines, remaining_seconds)
        return stream.response

    def _past(
        self, is_wanted: Callable[[Event], bool], since: int | None, until: int
    ) -> list[TimedLine]:
        return [
            (event.nanos, _line(event))
            for event in self._bus.past()
            if (since is None or event.nanos >= since)
            and event.nanos <= until
            and is_wanted(event)
        ]

    async def _past_of_cluster(
        self, cluster_query: dict[str, str], since: int | None, until: int
    ) -> list[TimedLine]:
        query = {**cluster_query, "until": _seconds(until)}
        if since is not None:
            query["since"] = _seconds(since)
        async with self._cluster.events(query) as lines:
            return [
                (msgspec.json.decode(line, type=_Instant).nanos, line)
                async for line in _until_disconnected(lines)
            ]

    async def _follow(
        self,
        write: Callable[[bytes], Awaitable[None]],
        host: AsyncIterable[Event],
        cluster: JSONLines | None,
        remaining_seconds: float | None,
    ) -> None:
        async def follow_host() -> None:
            async for event in host:
                await write(_line(event))

        async def follow_cluster() -> None:
            async for line in _until_disconnected(cluster):
                await write(line)

        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(follow_host())]
            if cluster is not None:
                tasks.append(group.create_task(follow_cluster()))
            await asyncio.wait(
                tasks, timeout=remaining_seconds, return_when=asyncio.FIRST_COMPLETED
            )
            for task in tasks:
                task.cancel()


def _is_wanted(filters: Filters, version: Version, event: Event) -> bool:
    is_image_create = (event.type, event.action) == ("image", "create")
    return matches(event, filters) and not (is_image_create and version < _IMAGE_CREATE_VERSION)


async def _until_disconnected(lines: JSONLines | None) -> AsyncIterator[bytes]:
    if lines is None:
        return
    try:
        async for line in lines:
            yield line
    except Unavailable as error:
        _log.info("manager's event stream disconnected", reason=str(error))


def _line(event: Event) -> bytes:
    return msgspec.json.encode(event.to_wire()) + b"\n"


def _seconds(nanos: int) -> str:
    return f"{nanos // 1_000_000_000}.{nanos % 1_000_000_000:09d}"
