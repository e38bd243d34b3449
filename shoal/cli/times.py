"""Reads the times that users give to commands: `--at`, `--since` and `--until`.

Each flag takes the forms that people type, and those of the API: RFC 3339 and Unix time.
"""

import re
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta, timezone, tzinfo
lazy from zoneinfo import ZoneInfo, available_timezones

from shoal.common.engine_http.timestamps import (
    format_nanoseconds,
    from_nanoseconds,
    parse_nanoseconds,
    to_nanoseconds,
)
from shoal.model.errors import InvalidArgument
from shoal.model.formats.units import parse_long_duration

_MAX_LENGTH = 100
_SHORT_NUMBER = re.compile(r"\d{1,8}(?:\.\d*)?|-.*")
"""For `--at`, this is a duration without its unit or with a sign, rather than a Unix time."""
_FORMS = (
    "write '2026-01-31 14:30', 2026-01-31, 14:30, 'yesterday 18:00' or a duration such as 2h;"
    " a time may end with a zone, such as UTC, +01:00 or Europe/Berlin"
)
_UNITS = re.compile(r"(?<=\d) ?(?:(w)eek|(d)ay|(h)(?:ou)?r|(m)in(?:ute)?|(s)ec(?:ond)?)s?\b")
_TIME = re.compile(
    r"(?P<day>today|yesterday|\d{4}-\d\d?-\d\d?)?"
    r"(?:(?(day)[ t])(?P<hour>\d\d?):(?P<minute>\d\d)(?::(?P<second>\d\d)(?:[.,]\d+)?)?"
    r"(?: ?(?P<half>[ap])m\b)?)?"
    r"(?: ?(?P<zone>z|utc|gmt|[+-]\d\d(?::?[0-5]\d)?|[a-z_]+(?:/[\w+-]+)+))?",
    re.ASCII | re.IGNORECASE,
)


def parse_time(text: str, now: datetime) -> datetime:
    """Return the last moment that `--at` means: 14:30 includes a backup of 14:30:02.

    A time without a zone is local, and one without a day is the most recent such time.
    """
    words = _words(text, "--at")
    try:
        start, length = _read(words, "--at", now, None)
    except InvalidArgument:
        exact = None if _SHORT_NUMBER.fullmatch(words) else _api_time(words, now, None)
        if exact is None:
            raise
        start, length = from_nanoseconds(exact), timedelta()
    if start > now:
        raise InvalidArgument(f"--at: {start:%Y-%m-%d %H:%M:%S %Z} is in the future")
    end = start + max(length - timedelta(microseconds=1), timedelta())
    # Times in the same zone are compared by their wall clock, which repeats an hour in autumn.
    return end if end <= now.astimezone(UTC) else now.astimezone(end.tzinfo)


def parse_bound(text: str, flag: str, now: datetime, date_zone: tzinfo | None = None) -> int:
    """Return the first nanosecond since 1970 that `--since` or `--until` means.

    A date without a zone is in `date_zone`, by default the local one.
    """
    words = _words(text, flag)
    exact = _api_time(words, now, date_zone)
    return to_nanoseconds(_read(words, flag, now, date_zone)[0]) if exact is None else exact


def bound_for_query(text: str, nanoseconds: int) -> str:
    """Return a parsed bound as the API takes it. A duration is left to the manager's clock."""
    with suppress(ValueError, OverflowError):
        if (length := _duration(" ".join(text.lower().split()))) > timedelta():
            return f"{length // timedelta(microseconds=1)}us"
    return format_nanoseconds(nanoseconds)


def _words(text: str, flag: str) -> str:
    if len(words := " ".join(text.split())) > _MAX_LENGTH:
        raise InvalidArgument(f"{flag}: a time has at most {_MAX_LENGTH} characters: {_FORMS}")
    return words


def _api_time(words: str, now: datetime, zone: tzinfo | None) -> int | None:
    with suppress(InvalidArgument):
        return parse_nanoseconds(words, "", now, zone)
    return None


def _read(
    words: str, flag: str, now: datetime, date_zone: tzinfo | None
) -> tuple[datetime, timedelta]:
    """Return the start and the length of a time as people type it."""
    try:
        found = _TIME.fullmatch(words)
        if found is None or not (found["day"] or found["hour"]):
            return (now - _duration(words.lower())).astimezone(), timedelta()
        return _span(found, flag, now, date_zone)
    except (ValueError, OverflowError) as error:
        raise InvalidArgument(f"{flag}: {words!r} is not a time: {_FORMS}") from error


def _duration(words: str) -> timedelta:
    if words == "now":
        return timedelta()
    short = _UNITS.sub(lambda unit: unit[unit.lastindex or 0], words.removesuffix(" ago"))
    if short == "0":
        raise ValueError("no unit")
    return timedelta(microseconds=parse_long_duration(short.replace(" ", "")) / 1000)


def _span(
    found: re.Match[str], flag: str, now: datetime, date_zone: tzinfo | None
) -> tuple[datetime, timedelta]:
    """Return the start and the length of the day, minute or second that was written."""
    zone, word = _zone(found["zone"] or "", flag), (found["day"] or "").lower()
    day = now.astimezone(zone).date() - timedelta(days=word == "yesterday")
    if word[:1].isdigit():
        day, zone = date(*map(int, word.split("-"))), zone or date_zone

    def at(when: date, clock: time) -> datetime:
        return datetime.combine(when, clock, zone).astimezone(zone)

    if not found["hour"]:
        return at(day, time()), at(day + timedelta(days=1), time()) - at(day, time())
    hour = int(found["hour"])
    if half := found["half"]:
        if not 1 <= hour <= 12:
            raise ValueError("no hour of a 12-hour clock")
        hour = hour % 12 + 12 * (half.lower() == "p")
    clock = time(hour, int(found["minute"]), int(found["second"] or 0))
    if not word and at(day, clock) > now:
        day -= timedelta(days=1)
    return at(day, clock), timedelta(seconds=1 if found["second"] else 60)


def _zone(name: str, flag: str) -> tzinfo | None:
    if name.lower() in ("", "z", "utc", "gmt"):
        return UTC if name else None
    if name[0] in "+-":
        digits = name[1:].replace(":", "")
        offset = timedelta(hours=int(digits[:2]), minutes=int(digits[2:] or 0))
        return timezone(-offset if name[0] == "-" else offset)
    known = {zone.lower(): zone for zone in available_timezones()}
    if name.lower() not in known:
        raise InvalidArgument(f"{flag}: there is no time zone {name!r}")
    return ZoneInfo(known[name.lower()])
