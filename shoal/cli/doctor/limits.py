"""Check the host's memory, and kernel limits that a host with many containers may reach."""

import os
from collections.abc import Iterable
from pathlib import Path

from shoal.cli.doctor.finding import CheckedHost, Finding, ok, warning

_RECOMMENDED = {
    "fs/inotify/max_user_instances": 128,
    "kernel/pid_max": 32768,
    "fs/file-max": 100_000,
}
_MANAGER_MB = 1024
_WORKER_MB = 512
_VISIBLE_SHARE = 0.78
"""The kernel and the firmware keep up to a fifth of the memory that a small server has."""


def memory(host: CheckedHost) -> Iterable[Finding]:
    """Check the size of the memory for the host's role."""
    total = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    is_manager = os.path.exists(Path(host.config.state, "etcd", "data"))
    return judge_memory(total, is_manager=is_manager)


def judge_memory(total_bytes: int, *, is_manager: bool) -> Iterable[Finding]:
    """Warn if a host has less memory than the installation guide asks for."""
    role, needed = ("manager", _MANAGER_MB) if is_manager else ("worker", _WORKER_MB)
    if (megabytes := total_bytes >> 20) < needed * _VISIBLE_SHARE:
        yield warning(
            f"the host has {megabytes} MB of memory, so the kernel may kill apps or Shoal",
            f"use a server with at least {needed} MB for a {role}, plus what your apps need",
        )


def limits(host: CheckedHost) -> Iterable[Finding]:
    """Read the limits in /proc/sys."""
    del host
    for name, recommended in _RECOMMENDED.items():
        try:
            number = int((Path("/proc/sys") / name).read_text())
        except OSError, ValueError:
            continue
        yield judge(name.replace("/", "."), number, recommended)


def judge(name: str, number: int, recommended: int) -> Finding:
    """Judge whether a limit is high enough."""
    if number >= recommended:
        return ok(f"{name} is {number}")
    return warning(f"{name} is {number}, which is low", f"`sysctl -w {name}={recommended}`")
