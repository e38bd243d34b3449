"""Check kernel limits that a host with many containers may reach."""

from collections.abc import Iterable
from pathlib import Path

from shoal.cli.doctor.finding import CheckedHost, Finding, ok, warning

_RECOMMENDED = {
    "fs/inotify/max_user_instances": 128,
    "kernel/pid_max": 32768,
    "fs/file-max": 100_000,
}


def limits(host: CheckedHost) -> Iterable[Finding]:
    """Read the limits in /proc/sys."""
    del host
    for name, recommended in _RECOMMENDED.items():
        try:
            number = int((Path("/proc/sys") / name).read_text())
        except (OSError, ValueError):
            continue
        yield judge(name.replace("/", "."), number, recommended)


def judge(name: str, number: int, recommended: int) -> Finding:
    """Judge whether a limit is high enough."""
    if number >= recommended:
        return ok(f"{name} is {number}")
    return warning(f"{name} is {number}, which is low", f"`sysctl -w {name}={recommended}`")
