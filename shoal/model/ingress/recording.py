"""Which requests the ingress records, and how Traefik's service carries that setting. Pure."""

from collections.abc import Sequence
from typing import Literal

from shoal.model.errors import InvalidArgument
from shoal.model.formats.numbers import parse_bool

Recording = Literal["slow", "all", "none"]
"""`slow` records the requests that get a 5xx or take over `SLOW_SECONDS`."""
SLOW_SECONDS = 1
ACCESS_LOG = "--accesslog"
_EXPORT = f"{ACCESS_LOG}.otlp"


def is_access_log_flag(argument: str) -> bool:
    return _name(argument).partition(".")[0] == ACCESS_LOG


def is_exported(arguments: Sequence[str]) -> bool:
    """Whether the admin's flags send Traefik's access log to a collector, and not to Shoal."""
    return any(_name(argument).startswith(_EXPORT) for argument in arguments)


def unused_flags(arguments: Sequence[str]) -> list[str]:
    """Return the options of the access log that Shoal replaces with its own."""
    if is_exported(arguments):
        return []
    return [flag for flag in arguments if _name(flag).startswith(f"{ACCESS_LOG}.")]


def check_not_combined(arguments: Sequence[str], stored: Sequence[str]) -> None:
    """Refuse the flags that `--record-requests` cannot replace: new ones, and an export."""
    flags = list(filter(is_access_log_flag, arguments))
    if is_exported(flags) or any(flag not in stored for flag in flags):
        raise InvalidArgument(
            f"--record-requests cannot be combined with --traefik-arg {flags[0][2:]}: leave"
            " out one of them"
        )


def recording_of(arguments: Sequence[str]) -> Recording:
    """Return what the admin's Traefik flags ask for. Each option turns the access log on.

    >>> recording_of([]), recording_of(["--accessLog"]), recording_of(["--accesslog=false"])
    ('slow', 'all', 'none')
    """
    own = list(filter(is_access_log_flag, arguments))
    switches = [flag.partition("=")[2] or "true" for flag in own if _name(flag) == ACCESS_LOG]
    if is_exported(own) or (switches and not parse_bool(switches[-1])):
        return "none"
    return "all" if own else "slow"


def with_recording_flag(arguments: Sequence[str], recording: str) -> tuple[str, ...]:
    """Add the flag from which agents read the setting. The default needs none."""
    flags = {"all": (f"{ACCESS_LOG}=true",), "none": (f"{ACCESS_LOG}=false",)}
    return (*arguments, *flags.get(recording, ()))


def _name(argument: str) -> str:
    return argument.partition("=")[0].lower()
