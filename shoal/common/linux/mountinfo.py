"""Parse /proc/self/mountinfo: the mounts that this process sees (see proc(5))."""

import os
import re
from collections.abc import Iterable
from pathlib import Path

from msgspec import Struct

_MOUNTINFO = Path("/proc/self/mountinfo")
_ESCAPED = re.compile(r"\\([0-7]{3})")


class Mount(Struct, frozen=True, kw_only=True):
    """One mount.

    Attributes:
        mount_point: where it is mounted.
        filesystem: type of the file system, such as "ext4".
        options: options of the file system, not of this mount, separated by commas.
        propagation: peer groups of the mount, such as `shared:1` or `master:2`.
        device: `major:minor` of the file system.
        root: the path within the file system that is mounted; not `/` for a bind mount.
    """

    mount_point: Path
    filesystem: str
    options: str
    propagation: tuple[str, ...] = ()
    device: str = ""
    root: Path = Path("/")
    is_read_only: bool = False


def mounts(text: str | None = None) -> list[Mount]:
    """Return all mounts, in the order in which they were made."""
    found = []
    # Mount paths can contain any byte, and the kernel escapes only four.
    text = os.fsdecode(_MOUNTINFO.read_bytes()) if text is None else text
    for line in filter(None, text.split("\n")):
        left, _, right = line.partition(" - ")
        filesystem, _, options = right.split(" ", 2)
        fields = left.split(" ")
        found.append(
            Mount(
                mount_point=unescaped_path(fields[4]),
                filesystem=filesystem,
                options=options,
                propagation=tuple(fields[6:]),
                device=fields[2],
                root=unescaped_path(fields[3]),
                is_read_only="ro" in fields[5].split(","),
            )
        )
    return found


def unescaped_path(field: str) -> Path:
    """Return the path in a field of the mount table or of fstab."""
    return Path(_unescaped(field))


def _unescaped(field: str) -> str:
    return _ESCAPED.sub(lambda octal: chr(int(octal[1], 8)), field)


def mount_points_below(directory: Path) -> list[Path]:
    """Return the mount points strictly below a directory, in mount order."""
    text = os.fsdecode(_MOUNTINFO.read_bytes())
    name = re.split(r"[\s\\]", directory.name)[0]  # the kernel escapes these characters
    likely = mounts("\n".join(line for line in text.split("\n") if name in line))  # for speed
    return [mount.mount_point for mount in likely if directory in mount.mount_point.parents]


def cgroup_mounts() -> list[Mount]:
    """Return the mounts of cgroups, without parsing those of every container."""
    lines = os.fsdecode(_MOUNTINFO.read_bytes()).split("\n")
    return mounts("\n".join(line for line in lines if " - cgroup" in line))


def mount_at(point: Path) -> Mount | None:
    """Return the topmost mount on a directory, without parsing those of every container."""
    lines = filter(None, os.fsdecode(_MOUNTINFO.read_bytes()).split("\n"))
    found = [line for line in lines if _unescaped(line.split(" ", 5)[4]) == str(point)]
    return mounts(found[-1])[0] if found else None


def is_mounted(directory: Path) -> bool:
    """Whether exactly this directory is a mount point; a bind mount counts too."""
    return mount_at(directory) is not None


def filesystem_at(path: Path, among: Iterable[Mount]) -> str:
    """Return the file system type of a path without symbolic links.

    Returns "" in a chroot whose root is not a mount point.
    """
    found = mount_containing(path, among)
    return found.filesystem if found is not None else ""


def mount_containing(path: Path, among: Iterable[Mount]) -> Mount | None:
    """Return the mount that contains a path, which must have no symlinks."""
    holding = [mount for mount in among if mount.mount_point in (path, *path.parents)]
    return max(reversed(holding), key=lambda each: len(each.mount_point.parts), default=None)
