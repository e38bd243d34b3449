"""Handles `/build/prune`, and describes the build cache for `/system/df`."""

from datetime import datetime, timedelta
from typing import Any

from aiohttp import web

from agent.build.builder.cache.pruning import CacheUsage, PruneRules
from agent.build.builder.cache.usage import BuildCacheUsage
from agent.engine.events import EventBus
from agent.engine.queries.container_inspect import format_time
from shoal.common.clock import Clock
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.query import Filters
from shoal.common.engine_http.router import handles
from shoal.common.engine_http.shared_filters import PruneFilters
from shoal.common.engine_http.timestamps import from_nanoseconds, parse_nanoseconds
from shoal.model.api.routes import docker_routes
from shoal.model.errors import InvalidArgument

_TEXTS = ("id", "parent", "type", "description")
_MARKS = ("inuse", "shared", "private")
_TIMES = ("until", "unused-for")  # the second is the older name
_FILTERS = frozenset({*_TEXTS, *_MARKS, *_TIMES, "label", "label!"})


class BuildCacheHandlers:
    """Handlers for the build cache."""

    def __init__(self, caches: BuildCacheUsage, events: EventBus, clock: Clock) -> None:
        self._caches = caches
        self._events = events
        self._clock = clock

    @handles(docker_routes.BUILD_PRUNE)
    async def prune(self, call: Call) -> web.StreamResponse:
        """Prune the build cache. `all` is ignored: it would select nothing extra."""
        filters, now = call.filters(_FILTERS), self._clock.now()
        rules = PruneRules(
            filters=_selectors(filters),
            unused_for=_unused_for(filters, now),
            reserved_space=_size(call, "reserved-space") or _size(call, "keep-storage"),
            max_used_space=_size(call, "max-used-space"),
            min_free_space=_size(call, "min-free-space"),
        )
        labels = {key: filters.get(key) for key in ("label", "label!") if key in filters}
        removed = []
        if PruneFilters(Filters(labels), now).matches({}):  # caches have no labels
            removed = await self._caches.prune(rules)
        freed = sum(cache.size for cache in removed)
        self._events.publish("builder", "prune", "", {"reclaimed": str(freed)})
        deleted = [cache.id for cache in removed]
        return call.json({"CachesDeleted": deleted or None, "SpaceReclaimed": freed})


def cache_row(usage: CacheUsage) -> dict[str, Any]:
    """Convert a build cache entry to Docker's JSON format."""
    return {
        "ID": usage.id,
        "Type": usage.kind,
        "Description": usage.description,
        "InUse": usage.in_use,
        "Shared": False,
        "Size": usage.size,
        "CreatedAt": format_time(usage.created_at),
        "LastUsedAt": format_time(usage.last_used_at),
        "UsageCount": usage.usage_count,
    }


def _selectors(filters: Filters) -> tuple[str, ...]:
    """Convert the filters to BuildKit's syntax, where commas mean AND."""
    selectors = []
    for name in (*_TEXTS, *_MARKS):
        values = filters.get(name)
        if len(values) > 1:
            raise InvalidArgument(
                f"the filter {name} can have one value only", field=f"filters.{name}"
            )
        if name in _MARKS and values:
            selectors.append(f"{name}=={str(filters.boolean(name)).lower()}")
        elif values:
            value = values[0].replace("\\", "\\\\").replace('"', '\\"')
            selectors.append(f'{name}{"~=" if name == "id" else "=="}"{value}"')
    return (",".join(selectors),)


def _unused_for(filters: Filters, now: datetime) -> timedelta:
    given = [value for name in _TIMES for value in filters.get(name)]
    if len(given) > 1:
        raise InvalidArgument("more than one until filter specified", field="filters.until")
    if not given:
        return timedelta()
    until = from_nanoseconds(parse_nanoseconds(given[0], "until", now))
    return max(now - until, timedelta())


def _size(call: Call, name: str) -> int:
    size = call.number(name, 0)
    if size < 0:
        raise InvalidArgument(f"{name} must be a number of bytes, not {size}", field=name)
    return size
