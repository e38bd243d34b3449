"""Finds a build of QEMU's storage programs that is safe for replicated volumes. Blocking.

Older builds corrupt data that is written through their FUSE export, without an error. Later
series received the fix at other patch levels, so only Debian 13's series is accepted.
"""

import re
import sys
from pathlib import Path
from typing import NamedTuple

from shoal.common.linux.programs import run_program
from shoal.model.errors import FailedPrecondition

STORAGE_DAEMON, IMG = "qemu-storage-daemon", "qemu-img"
INSTALL_ADVICE = "run `shoal install --replication` on that node"
SYSTEM_DIRECTORY = Path("/usr/bin")
_FIRST_SAFE = (10, 0, 10)
_VERSION = re.compile(r" version (\d+)\.(\d+)\.(\d+)")
_SHARED_DIRECTORY = Path("/usr/lib/shoal/qemu")


class QemuPrograms(NamedTuple):
    """The paths of the programs, and their version, such as `10.0.13`.

    They may be scripts that exec a loader, so `/proc/PID/exe` does not identify a process.
    """

    storage_daemon: str
    img: str
    version: str


def fetched_directory() -> Path:
    """Return the directory for a build that Shoal fetches. It outlasts upgrades of Shoal."""
    prefix = Path(sys.prefix)
    if sys.prefix == sys.base_prefix or prefix.is_relative_to(_SHARED_DIRECTORY.parent):
        return _SHARED_DIRECTORY
    return prefix / "tools" / "qemu"


def search_path() -> tuple[Path, ...]:
    """Return where the programs may be. The system's are first: apt keeps them up to date."""
    return SYSTEM_DIRECTORY, fetched_directory() / "bin"


def find_qemu(*directories: Path) -> QemuPrograms:
    """Return the first safe build in the directories, by default those of `search_path`.

    Raises:
        FailedPrecondition: there is none; the message says why, and what to do.
    """
    reason = f"{STORAGE_DAEMON} is not installed"
    for directory in directories or search_path():
        if not (directory / STORAGE_DAEMON).exists():
            continue
        try:
            return check_build(directory)
        except FailedPrecondition as error:
            reason = str(error)
    raise FailedPrecondition(f"{reason}: {INSTALL_ADVICE}")


def check_build(directory: Path) -> QemuPrograms:
    """Return the programs in a directory; raise FailedPrecondition unless they are safe."""
    daemon, img = directory / STORAGE_DAEMON, directory / IMG
    try:
        said = run_program((str(daemon), "--version"), seconds=60)
    except OSError as error:
        raise FailedPrecondition(f"{daemon} does not run ({error.strerror})") from error
    found = _VERSION.search(said.output)
    if said.status or found is None:
        first_line = said.output.partition("\n")[0]
        raise FailedPrecondition(f"{daemon} does not run ({first_line or 'no output'})")
    numbers, version = tuple(map(int, found.groups())), ".".join(found.groups())
    if numbers[:2] != _FIRST_SAFE[:2] or numbers < _FIRST_SAFE:
        raise FailedPrecondition(
            f"{daemon} is version {version}, which may corrupt data (10.0.10 and later 10.0"
            " releases are known to be safe)"
        )
    if not img.exists():
        raise FailedPrecondition(f"{img} is missing")
    return QemuPrograms(str(daemon), str(img), version)
