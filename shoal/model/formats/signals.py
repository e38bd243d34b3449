"""Parse signals by name or number, as `docker kill -s` and `--stop-signal` take them. Pure."""

import signal

from shoal.model.errors import InvalidArgument
from shoal.model.formats.numbers import parse_integer_in_range

KILL = int(signal.SIGKILL)
TERM = int(signal.SIGTERM)


def parse(text: str, default: int = TERM) -> int:
    """Parse `9`, `KILL`, `sigkill`, `SIGRTMIN+3` or `RTMAX-1`; an empty text is the default."""
    if not text:
        return default
    if (number := parse_integer_in_range(text, 1, signal.NSIG - 1)) is not None:
        return number
    name = text.upper().removeprefix("SIG")
    base, plus, offset = name.partition("+")
    room = int(signal.SIGRTMAX) - int(signal.SIGRTMIN)
    if (
        base == "RTMIN"
        and (further := parse_integer_in_range(offset if plus else "0", 0, room)) is not None
    ):
        return int(signal.SIGRTMIN) + further
    base, _, offset = name.partition("-")
    if base == "RTMAX" and (back := parse_integer_in_range(offset, 0, room)) is not None:
        return int(signal.SIGRTMAX) - back
    try:
        return int(signal.Signals[f"SIG{name}"])
    except KeyError as error:
        raise InvalidArgument(f"invalid signal: {text}", field="signal") from error
