"""Parse and format sizes such as `10m`, and durations as Go does. Pure."""

import re

_SIZE = re.compile(r"(\d{1,18}(?:\.\d+)?) ?([kmgtp]?)i?b?", re.IGNORECASE | re.ASCII)
_POWERS = {"": 0, "k": 1, "m": 2, "g": 3, "t": 4, "p": 5}
_DURATION_PART = re.compile(r"(\d++\.?\d*+|\.\d++)(ns|us|µs|ms|s|m|h)", re.ASCII)
_DURATION = re.compile(f"(?:{_DURATION_PART.pattern})+", re.ASCII)
_NANOSECONDS = {
    "ns": 1,
    "us": 1_000,
    "µs": 1_000,
    "ms": 1_000_000,
    "s": 1_000_000_000,
    "m": 60_000_000_000,
    "h": 3_600_000_000_000,
}
_DAYS_OR_WEEKS = re.compile(r"(?<![0-9.])([0-9]+(?:\.[0-9]+)?)([dw])")
_HOURS = {"d": 24, "w": 7 * 24}
_MAX_DURATION = 1 << 63


def parse_size(text: str) -> int:
    """Parse `10m`, `1.5GiB` or `512` to bytes (base 1,024, like Docker) or raise ValueError."""
    match = _SIZE.fullmatch(text.strip())
    if match is None:
        raise ValueError(f"invalid size: '{text}'")
    return int(float(match[1]) * 1024 ** _POWERS[match[2].lower()])


def parse_duration(text: str) -> int:
    """Parse a duration such as `1h30m` or `500ms`; return nanoseconds.

    As in Go, the maximum is 292 years, so that it fits in 64 bits.

    Raises:
        ValueError: not a duration, or too long; the message is for the user.
    """
    if text == "0":
        return 0
    if _DURATION.fullmatch(text) is None:
        raise ValueError(f"{text!r} is no duration such as 500ms or 1h30m")
    parts = _DURATION_PART.findall(text)
    total = sum(float(number) * _NANOSECONDS[unit] for number, unit in parts)
    if total >= _MAX_DURATION:
        raise ValueError(f"{text!r} is longer than 292 years")
    return round(total)


def parse_long_duration(text: str) -> int:
    """As `parse_duration`, but also with days and weeks, which Go lacks: `1w2d`."""
    return parse_duration(
        _DAYS_OR_WEEKS.sub(lambda each: f"{float(each[1]) * _HOURS[each[2]]}h", text)
    )


def go_duration(seconds: float) -> str:
    """Format a duration in seconds as Go does.

    >>> go_duration(0.05), go_duration(1.5), go_duration(90), go_duration(7200)
    ('50ms', '1.5s', '1m30s', '2h0m0s')
    """
    nanoseconds = round(seconds * 1_000_000_000)
    for size, unit in ((1_000, "ns"), (1_000_000, "µs"), (1_000_000_000, "ms")):
        if 0 < nanoseconds < size:
            return f"{nanoseconds * 1000 / size:.3f}".rstrip("0").rstrip(".") + unit
    minutes, rest = divmod(nanoseconds, 60_000_000_000)
    text = f"{rest / 1_000_000_000:.9f}".rstrip("0").rstrip(".") + "s"
    hours, minutes = divmod(minutes, 60)
    if hours:
        return f"{hours}h{minutes}m{text}"
    return f"{minutes}m{text}" if minutes else text


def format_size(size: int) -> str:
    """Format a size in bytes with decimal units, as `docker images` does.

    >>> format_size(0), format_size(999), format_size(1500), format_size(2_000_000_000)
    ('0 B', '999 B', '1.5 kB', '2.0 GB')
    """
    for power, unit in ((12, "TB"), (9, "GB"), (6, "MB"), (3, "kB")):
        if size >= 10**power:
            return f"{size / 10**power:.1f} {unit}"
    return f"{size} B"
