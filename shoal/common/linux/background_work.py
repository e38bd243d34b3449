"""Ranks builds, backups and git jobs below the services of a host.

Weights count only among siblings, so this work has two cgroups beside the services' parent:
`background`, with a tenth of their weight, and `urgent`, with their weight. The kernel kills
the processes of both first. Nothing is limited, and nothing fails for lack of a controller.
"""

import asyncio
import itertools
import os
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from enum import StrEnum
from pathlib import Path
from typing import NamedTuple

from shoal.common.linux.cgroup_files import read_counters
from shoal.common.linux.listings import matching
from shoal.common.linux.mountinfo import cgroup_mounts

KILLED_FIRST = 1000
"""The OOM score of this work. It would inherit the daemons' -500."""
DIE_FIRST = f"{{ echo {KILLED_FIRST} >/proc/self/oom_score_adj; }} 2>/dev/null; "
"""Begins a shell script. Any user may raise the score."""
OUT_OF_MEMORY = "the node ran out of memory, and the kernel killed it to keep services running"

_WEIGHTS = {
    "cpu.weight": 10,
    "io.weight": 10,
    "io.bfq.weight": 10,
    "cpu.shares": 102,
    "blkio.weight": 50,
    "blkio.bfq.weight": 10,
}
"""A tenth of each file's default, on cgroups v2 and v1."""
_V1_CONTROLLERS, _V2_CONTROLLERS = {"cpu", "blkio", "memory"}, ("cpu", "io", "memory")
_JOIN = 'while [ "$1" != -- ]; do { echo 0 >"$1"; } 2>/dev/null; shift; done; shift; exec "$@"'
_NICE = ("nice", "-n", "10", "ionice", "-t", "-c", "2", "-n", "7")
"""For hosts without the controllers. With them, it changes nothing."""

_host_cgroups: list[str] = []
_running: set[str] = set()
_numbers = itertools.count()


class Rank(StrEnum):
    """The name of a cgroup. Work is urgent if a service or a user's lock waits for its end."""

    BACKGROUND = "background"
    URGENT = "urgent"


@contextmanager
def ranking_work_below(host_cgroup: str) -> Iterator[None]:
    """Give a daemon's work cgroups, below `/shoal/<instance>`. Other programs use none."""
    _host_cgroups.append(host_cgroup)
    try:
        yield
    finally:
        _host_cgroups.pop()


async def background_cgroup() -> str:
    """Return the cgroup parent for a background container, or "" outside of a daemon."""
    if not _host_cgroups:
        return ""
    group = f"{_host_cgroups[-1]}/{Rank.BACKGROUND}"
    await asyncio.to_thread(_create, group)
    return group


class RankedProgram(NamedTuple):
    """`launcher` is a command that executes its arguments, in the `cgroups` of this program."""

    launcher: tuple[str, ...]
    cgroups: tuple[Path, ...]

    def ran_out_of_memory(self) -> bool:
        """Whether the kernel has counted an OOM kill among the program's processes."""
        files = ("memory.events", "memory.oom_control")
        return any(
            read_counters(at / name).get("oom_kill") for at in self.cgroups for name in files
        )


@asynccontextmanager
async def ranked_program(rank: Rank) -> AsyncIterator[RankedProgram]:
    """Yield how to start one program, which must have ended by the end of the block."""
    cgroups: list[Path] = []
    _running.add(name := f"{os.getpid()}-{next(_numbers)}")
    try:
        if _host_cgroups:
            cgroups = await asyncio.to_thread(
                _create_leaves, f"{_host_cgroups[-1]}/{rank}", name
            )
        joined = (str(directory / "cgroup.procs") for directory in cgroups)
        launcher = ("sh", "-c", DIE_FIRST + _JOIN, rank.value, *joined, "--")
        nice = _NICE if rank is Rank.BACKGROUND else ()
        yield RankedProgram((*launcher, *nice), tuple(cgroups))
    finally:
        _running.discard(name)
        for directory in cgroups:
            with suppress(OSError):  # a process is still dying: `_create_leaves` tries again
                directory.rmdir()


def _roots() -> dict[Path, bool]:
    """Return the hierarchies that have the controllers, and whether each is of cgroup v2."""
    table = cgroup_mounts()
    v1 = {
        mount.device: mount.mount_point
        for mount in reversed(table)
        if mount.filesystem == "cgroup" and _V1_CONTROLLERS & set(mount.options.split(","))
    }
    v2 = [mount.mount_point for mount in table if mount.filesystem == "cgroup2"]
    return dict.fromkeys(v1.values(), False) if v1 else dict.fromkeys(v2[:1], True)


def _create(group: str) -> list[Path]:
    """Create a rank's cgroup in each hierarchy that permits it; return the directories."""
    created = []
    for root, is_v2 in _roots().items():
        directory = root / group.lstrip("/")
        try:
            directory.mkdir(parents=True, exist_ok=True)
        except OSError:  # mounted read-only, or not delegated
            continue
        created.append(directory)
        for parent in (*reversed(directory.parents), directory) if is_v2 else ():
            for controller in _V2_CONTROLLERS if parent.is_relative_to(root) else ():
                _write(parent / "cgroup.subtree_control", f"+{controller}")
        for name, weight in _WEIGHTS.items() if directory.name == Rank.BACKGROUND else ():
            _write(directory / name, str(weight))
    return created


def _create_leaves(group: str, name: str) -> list[Path]:
    """Create one program's cgroup, and remove the empty ones of earlier programs."""
    created = []
    for parent in _create(group):
        for left in matching(parent, "[0-9]*-[0-9]*"):
            daemon = left.name.partition("-")[0]
            is_own = daemon == str(os.getpid())
            if left.name not in _running and (is_own or not Path("/proc", daemon).exists()):
                with suppress(OSError):
                    left.rmdir()
        with suppress(OSError):  # such as a limit on the number of cgroups
            (parent / name).mkdir()
            created.append(parent / name)
    return created


def _write(file: Path, text: str) -> None:
    with suppress(OSError), file.open("r+b", buffering=0) as control:  # if the kernel has it
        control.write(text.encode())
