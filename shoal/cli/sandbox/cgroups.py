"""Tracks a host's processes with cgroups.

A host's daemons, and commands that `exec` has started, are in one group of one hierarchy, which
is enough to find them. Containers are in groups that the agent creates in every hierarchy.
Works with control groups v1, v2 and both. Called by `boot` (joining) and `lifecycle` (finding,
removing).
"""

import os
import time
from contextlib import suppress
from functools import cache
from pathlib import Path

from shoal.common.clock import monotonic
from shoal.model.errors import Internal


@cache
def hierarchies() -> tuple[Path, ...]:
    """Return the cgroup mount points, v2 first. v1 has several."""
    found: list[tuple[bool, Path]] = []
    for line in Path("/proc/self/mounts").read_text().splitlines():
        _, where, kind, *_ = line.split(" ")
        if kind in ("cgroup", "cgroup2"):
            found.append((kind != "cgroup2", Path(where)))
    if not found:
        raise Internal("no control groups are mounted; mount cgroup2 on /sys/fs/cgroup")
    return tuple(path for _, path in sorted(found))


def join(group: str, pid: int) -> None:
    """Move a process into the group, in the first hierarchy (v2 if mounted)."""
    directory = hierarchies()[0] / group
    directory.mkdir(parents=True, exist_ok=True)
    (directory / "cgroup.procs").write_text(f"{pid}\n")


def create_container_parent(group: str) -> None:
    """On v1, create the parent of all containers' groups with the CPU weight of five hosts.

    The kernel gives each host's session of daemons the weight of a whole top-level group. With
    that weight for the containers of all hosts together, they starve on a busy machine.
    """
    for root in hierarchies():
        if (root / "cpu.shares").exists():
            with suppress(FileExistsError, FileNotFoundError):  # other sandboxes come and go
                (root / group).mkdir()
                (root / group / "cpu.shares").write_text(f"{5 * 1024}\n")


def members(group: str) -> set[int]:
    """Return the PIDs in the group and its descendants, in all hierarchies."""
    found: set[int] = set()
    for root in hierarchies():
        for directory, _, files in os.walk(root / group):
            if "cgroup.procs" in files:
                found.update(_read(Path(directory) / "cgroup.procs"))
    return found


def _read(path: Path) -> set[int]:
    try:
        return {int(line) for line in path.read_text().split()}
    except OSError:  # already removed, or a threaded group, whose parent lists the same PIDs
        return set()


def thaw(group: str) -> None:
    """Thaw the group and its descendants. On v1, SIGKILL does not kill a frozen process."""
    for root in hierarchies():
        for directory, _, files in os.walk(root / group):
            if "freezer.state" in files:
                with suppress(FileNotFoundError):  # its container has just been removed
                    (Path(directory) / "freezer.state").write_text("THAWED")


def remove(group: str) -> list[Path]:
    """Remove the empty group and its descendants; return those that remain."""
    left = []
    for root in hierarchies():
        for directory, _, _ in os.walk(root / group, topdown=False):
            try:
                os.rmdir(directory)
            except FileNotFoundError:
                continue
            except OSError:
                left.append(Path(directory))
    return left


def remove_when_empty(group: str, seconds: float = 2) -> list[Path]:
    """Remove the group, with retries: exited processes stay in it briefly."""
    deadline = monotonic() + seconds
    while left := remove(group):
        if monotonic() > deadline:
            break
        time.sleep(0.01)
    return left


def remove_if_empty(group: str) -> None:
    """Remove a parent group unless another sandbox uses it."""
    for root in hierarchies():
        try:
            (root / group).rmdir()
        except OSError:
            continue
