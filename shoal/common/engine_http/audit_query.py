"""Parses the query parameters of an audit log or activity request."""

from datetime import datetime

from shoal.common.engine_http.call import Call
from shoal.common.engine_http.timestamps import parse_datetime
from shoal.model.access.audit import KEPT_ENTRIES, Selection
from shoal.model.errors import InvalidArgument

_MAX_SEARCH = 200


def parse_selection(call: Call, now: datetime) -> Selection:
    """Return the entry selection that the request specifies."""
    limit = call.number("limit", Selection().limit)
    if not 1 <= limit <= KEPT_ENTRIES:
        raise InvalidArgument(f"limit: must be 1 to {KEPT_ENTRIES}, not {limit}", field="limit")
    for name in ("kind", "caller", "search"):
        if len(call.text(name)) > _MAX_SEARCH:
            raise InvalidArgument(
                f"{name}: must have at most {_MAX_SEARCH} characters", field=name
            )
    return Selection(
        limit=limit,
        since=parse_datetime(call.text("since"), "since", now),
        until=parse_datetime(call.text("until"), "until", now),
        kinds=frozenset(call.text("kind").lower().replace(",", " ").split()),
        caller=call.text("caller").strip(),
        search=call.text("search"),
    )
