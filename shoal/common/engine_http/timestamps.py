"""Parse times in queries: Unix time, RFC 3339, or a duration before now. Pure."""

import contextlib
import re
from datetime import UTC, datetime, timedelta, tzinfo

from shoal.model.errors import InvalidArgument
from shoal.model.formats.units import parse_long_duration

_UNIX_SECONDS = re.compile(r"(-?)(\d{1,11})(?:\.(\d{1,9})\d*)?")
_BELOW_MICROSECONDS = re.compile(r"\.[0-9]{6}([0-9]{1,3})")


def to_nanoseconds(at: datetime) -> int:
    """Convert a time to nanoseconds since 1970, exactly."""
    span = at - datetime(1970, 1, 1, tzinfo=UTC)
    return (span.days * 86_400 + span.seconds) * 1_000_000_000 + span.microseconds * 1_000


def from_nanoseconds(nanos: int) -> datetime:
    """Convert nanoseconds since 1970 to a time with a precision of microseconds."""
    return datetime(1970, 1, 1, tzinfo=UTC) + timedelta(microseconds=nanos // 1000)


def format_nanoseconds(nanos: int) -> str:
    """Return RFC 3339 in UTC with nine decimals, as log lines have it."""
    return f"{from_nanoseconds(nanos).isoformat()[:19]}.{nanos % 1_000_000_000:09d}Z"


_FIRST = to_nanoseconds(datetime.min.replace(tzinfo=UTC))
_LAST = to_nanoseconds(datetime.max.replace(tzinfo=UTC))


def parse_nanoseconds(text: str, name: str, now: datetime, zone: tzinfo | None = UTC) -> int:
    """Parse a time from year 1 to 9999 and return nanoseconds since 1970.

    A time without a zone is in `zone`; None is the local one.

    >>> parse_nanoseconds("1.5", "since", datetime.now(UTC))
    1500000000
    """
    nanos = _nanoseconds(text, now, zone)
    if nanos is None or not _FIRST <= nanos <= _LAST:
        raise InvalidArgument(
            f"invalid value for '{name}': {text!r} is not a valid time (use a Unix"
            " timestamp, RFC 3339, or a duration such as 10m, of at most 292 years)",
            field=name,
        )
    return nanos


def _nanoseconds(text: str, now: datetime, zone: tzinfo | None) -> int | None:
    plain = _UNIX_SECONDS.fullmatch(text)
    if plain is not None:
        nanos = int(plain[2]) * 1_000_000_000 + int((plain[3] or "0").ljust(9, "0"))
        return -nanos if plain[1] else nanos
    with contextlib.suppress(ValueError):
        return to_nanoseconds(now) - parse_long_duration(text)
    with contextlib.suppress(ValueError, OverflowError):
        at = datetime.fromisoformat(text)
        rest = int(found[1].ljust(3, "0")) if (found := _BELOW_MICROSECONDS.search(text)) else 0
        if at.tzinfo is None:
            at = at.replace(tzinfo=zone) if zone else at.astimezone()
        return to_nanoseconds(at) + rest
    return None


def parse_datetime(text: str, name: str, now: datetime) -> datetime | None:
    """Parse a time with a precision of microseconds; None for "" and "0"."""
    if text in ("", "0"):
        return None
    return from_nanoseconds(parse_nanoseconds(text, name, now))


def parse_time_range(since: str, until: str, now: datetime) -> tuple[int | None, int | None]:
    """Parse `since` and `until` of an events request to nanoseconds; None for an empty one.

    Raises:
        InvalidArgument: one is not a time, or `until` is before `since`.
    """
    first = parse_nanoseconds(since, "since", now) if since else None
    last = parse_nanoseconds(until, "until", now) if until else None
    if first is not None and last is not None and last < first:
        raise InvalidArgument(
            f"`since` time ({since}) cannot be after `until` time ({until})", field="since"
        )
    return first, last
