"""Reads the time of `shoal app restore --at`."""

import re
from datetime import UTC, date, datetime, time, timedelta, timezone, tzinfo

from shoal.model.errors import InvalidArgument
from shoal.model.formats.units import parse_long_duration

_MAX_LENGTH = 100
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
    """Return the last moment that a text means: 14:30 includes a backup of 14:30:02.

    A time without a zone is local, and one without a day is the most recent such time.
    """
    if len(words := " ".join(text.split())) > _MAX_LENGTH:
        raise InvalidArgument(f"--at: a time has at most {_MAX_LENGTH} characters: {_FORMS}")
    try:
        found = _TIME.fullmatch(words)
        if found is None or not (found["day"] or found["hour"]):
            return (now - _duration(words.lower())).astimezone()
        start, length = _span(found, now)
        is_future, end = start > now, start + length - timedelta(microseconds=1)
    except (ValueError, OverflowError) as error:
        raise InvalidArgument(f"--at: {words!r} is not a time: {_FORMS}") from error
    if is_future:
        raise InvalidArgument(f"--at: {start:%Y-%m-%d %H:%M:%S %Z} is in the future")
    return min(end, now.astimezone(end.tzinfo))


def _duration(words: str) -> timedelta:
    if words == "now":
        return timedelta()
    short = _UNITS.sub(lambda unit: unit[unit.lastindex or 0], words.removesuffix(" ago"))
    if short == "0":
        raise ValueError("no unit")
    return timedelta(microseconds=parse_long_duration(short.replace(" ", "")) / 1000)


def _span(found: re.Match[str], now: datetime) -> tuple[datetime, timedelta]:
    """Return the start and the length of the day, minute or second that was written."""
    zone, word = _zone(found["zone"] or ""), (found["day"] or "").lower()
    day = now.astimezone(zone).date() - timedelta(days=word == "yesterday")
    if word[:1].isdigit():
        day = date(*map(int, word.split("-")))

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


def _zone(name: str) -> tzinfo | None:
    if name.lower() in ("", "z", "utc", "gmt"):
        return UTC if name else None
    if name[0] in "+-":
        digits = name[1:].replace(":", "")
        offset = timedelta(hours=int(digits[:2]), minutes=int(digits[2:] or 0))
        return timezone(-offset if name[0] == "-" else offset)
    from zoneinfo import ZoneInfo, available_timezones  # imported late: few times need it

    known = {zone.lower(): zone for zone in available_timezones()}
    if name.lower() not in known:
        raise InvalidArgument(f"--at: there is no time zone {name!r}")
    return ZoneInfo(known[name.lower()])
