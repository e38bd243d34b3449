"""Decides which mounts inside a volume its scheduled backup leaves out. Blocking."""

import os
from pathlib import Path

import msgspec

from shoal.common.error_text import printable
from shoal.common.linux.mountinfo import mounts
from shoal.model.formats.wording import first_names


class LeftOutMounts(msgspec.Struct, frozen=True):
    """The mounts that are no disks: a share may have terabytes, and a tmpfs secrets.

    Attributes:
        paths: relative to the volume. None of them is below another.
    """

    paths: tuple[str, ...] = ()

    def contains(self, path: str) -> bool:
        return any(path == point or path.startswith(f"{point}/") for point in self.paths)

    def warnings(self) -> list[str]:
        text = (
            "the backup lacks what is mounted inside the volume and is not a local disk:"
            f" {printable(first_names(self.paths, 10))}. Back that up where it is"
        )
        return [text] if self.paths else []


def left_out_mounts(volume: Path) -> LeftOutMounts:
    root, disks = Path(os.path.realpath(volume)), _disk_file_systems()
    visible: dict[Path, str] = {}
    for mount in mounts():
        if (point := mount.mount_point).is_relative_to(root):  # it hides the earlier ones
            visible = {p: kind for p, kind in visible.items() if not p.is_relative_to(point)}
            visible[point] = mount.filesystem
    others = {point for point, kind in visible.items() if point != root and kind not in disks}
    outermost = (point for point in others if others.isdisjoint(point.parents))
    return LeftOutMounts(tuple(sorted(str(point.relative_to(root)) for point in outermost)))


def _disk_file_systems() -> set[str]:
    """ZFS has its own devices, so the kernel lists it among those that need none."""
    lines = Path("/proc/filesystems").read_text().splitlines()
    return {"zfs", *(line.strip() for line in lines if not line.startswith("nodev"))}
