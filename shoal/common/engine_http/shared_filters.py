"""Filters shared by the agent's and the manager's Engine API. Pure."""

from collections.abc import Mapping
from datetime import UTC, datetime, timedelta

from shoal.common.engine_http.query import Filters
from shoal.common.engine_http.timestamps import parse_nanoseconds
from shoal.model.errors import InvalidArgument

_EVENT_FILTERS = """
type event scope container image label service node secret config network volume plugin daemon
"""
EVENT_FILTERS = frozenset(_EVENT_FILTERS.split())
NETWORK_FILTERS = frozenset({"dangling", "driver", "id", "label", "name", "scope", "type"})
NETWORK_TYPES = ("builtin", "custom")
PRUNE_FILTERS = frozenset({"label", "label!", "until"})


class PruneFilters:
    """The filters of one prune request, received at `now`."""

    def __init__(self, filters: Filters, now: datetime) -> None:
        self._filters = filters
        self._until: datetime | None = None
        given = filters.get("until")
        if len(given) > 1:
            raise InvalidArgument("more than one until filter specified", field="filters.until")
        if given:
            nanos = parse_nanoseconds(given[0], "until", now)
            self._until = datetime(1970, 1, 1, tzinfo=UTC) + timedelta(
                microseconds=nanos // 1000
            )

    def matches(self, labels: Mapping[str, str], created_at: datetime | None = None) -> bool:
        """Whether to prune an unused object. `until` is ignored if its age is unknown."""
        if self._until is not None and created_at is not None and created_at > self._until:
            return False
        if not self._filters.labels(labels):
            return False
        return "label!" not in self._filters or not self._filters.labels(labels, "label!")
