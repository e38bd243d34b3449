"""Finds the work on this machine that a reboot must not interrupt. Blocking.

systemd before 257 lets root reboot despite an inhibitor, and dpkg without apt takes none. So
Shoal looks at both itself. It takes neither lock, which would make a starting apt fail.

`systemctl --check-inhibitors=yes` is no alternative: it also refuses while a user is logged
in.
"""

import fcntl
import os
import struct
from pathlib import Path

import msgspec
import structlog

from shoal.common.error_text import printable
from shoal.common.host.boots import is_sandbox_host
from shoal.common.linux.programs import run_program

_log = structlog.get_logger(__name__)

_DPKG = Path("/var/lib/dpkg")
_LOCKS = ("lock-frontend", "lock")
"""apt holds the first one between its runs of dpkg, too."""
_FLOCK = struct.Struct("hhqqi4x")
_LOGIND = (
    "org.freedesktop.login1",
    "/org/freedesktop/login1",
    "org.freedesktop.login1.Manager",
)
_LIST_INHIBITORS = ("busctl", "--json=short", "--timeout=3", "call", *_LOGIND, "ListInhibitors")


class _Inhibitor(msgspec.Struct, array_like=True):
    what: str
    who: str
    why: str
    mode: str
    uid: int
    pid: int


class _Reply(msgspec.Struct):
    data: tuple[list[_Inhibitor]]


def reboot_obstacle(run: Path) -> str:
    """Return the program that a reboot must wait for, or "".

    A sandbox's host has no systemd, and its dpkg locks are in its run directory.
    """
    if is_sandbox_host(run):
        return _dpkg_user(run)
    return _dpkg_user(_DPKG) or _inhibitor()


def _dpkg_user(directory: Path) -> str:
    for name in _LOCKS:
        try:
            lock = (directory / name).open("rb")
        except FileNotFoundError:
            continue
        with lock:
            wanted = _FLOCK.pack(fcntl.F_WRLCK, os.SEEK_SET, 0, 0, 0)
            kind, *_, pid = _FLOCK.unpack(fcntl.fcntl(lock, fcntl.F_GETLK, wanted))
        if kind != fcntl.F_UNLCK:
            return f"{_process(pid)}, which holds dpkg's lock"
    return ""


def _process(pid: int) -> str:
    try:
        name = Path(f"/proc/{pid}/comm").read_text(errors="replace").strip()
    except OSError:  # it has ended, or is in another PID namespace
        return "a program"
    return f"{printable(name)} (process {pid})"


def _inhibitor() -> str:
    answer = run_program(_LIST_INHIBITORS)
    if answer.status:  # a host without D-Bus or logind has no inhibitors
        _log.debug("inhibitors not listed", reason=answer.output)
        return ""
    (inhibitors,) = msgspec.json.decode(answer.output.partition("\n")[0], type=_Reply).data
    for one in inhibitors:
        if one.mode == "block" and "shutdown" in one.what.split(":"):
            return printable(
                f"{one.who} (process {one.pid}), which inhibits a shutdown: {one.why}"
            )
    return ""
