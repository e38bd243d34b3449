"""Reads which shares and disks the host mounts at boot, from fstab and units. Blocking."""

import os
import re
from collections.abc import Iterator
from pathlib import Path

from msgspec import Struct
from msgspec.structs import replace

from agent.plugins.remote_mounts import is_remote_filesystem
from shoal.common.linux.mountinfo import unescaped_path
from shoal.model.volumes.local_volumes import is_network_filesystem

AUTOMOUNT = "autofs"
WITHOUT_DATA = frozenset({"tmpfs", "ramfs", "devtmpfs", "swap", "squashfs"})
"""The local file systems that keep no data over a reboot."""
_ENABLED = ("*.wants/*mount", "*.requires/*mount")
_SETTING = re.compile(r"^[ \t]*(Where|Type)[ \t]*=[ \t]*(.*?)\s*$", re.MULTILINE)


class Share(Struct, frozen=True):
    """A mount that another machine or program serves, or a local disk.

    Attributes:
        declared_in: the file that has the host mount it at boot, if there is one.
    """

    point: Path
    filesystem: str
    declared_in: Path | None = None
    is_disk: bool = False

    @property
    def noun(self) -> str:
        return "disk" if self.is_disk else "share"

    @property
    def is_on_network(self) -> bool:
        """Whether a file server has it, which is assumed of an automount."""
        return self.filesystem == AUTOMOUNT or is_network_filesystem(self.filesystem)


def declared_shares(etc: Path) -> list[Share]:
    """Return the shares and disks of `etc/fstab` and of the enabled (auto)mount units."""
    return [
        replace(share, is_disk=not _is_share(share.filesystem))
        for share in (*_of_fstab(etc / "fstab"), *_of_units(etc / "systemd/system"))
        if share.point.is_absolute() and share.filesystem not in WITHOUT_DATA
    ]


def _is_share(filesystem: str) -> bool:
    return is_remote_filesystem(filesystem) or is_network_filesystem(filesystem)


def _of_fstab(file: Path) -> Iterator[Share]:
    for line in _text(file).split("\n"):
        fields = line.split()
        if len(fields) < 3 or fields[0].startswith("#"):
            continue
        options = fields[3].split(",") if len(fields) > 3 else []
        if "noauto" not in options or "x-systemd.automount" in options:
            yield Share(unescaped_path(fields[1]), fields[2], file)


def _of_units(directory: Path) -> Iterator[Share]:
    for link in sorted(link for pattern in _ENABLED for link in directory.glob(pattern)):
        name = f"{link.stem}.mount"  # an automount unit starts the mount unit of its name
        unit = directory / name
        if not os.path.lexists(unit):
            unit = Path(os.path.realpath(link)).with_name(name)
        files = (unit, *sorted((directory / f"{name}.d").glob("*.conf")))
        settings = dict(pair for file in files for pair in _SETTING.findall(_text(file)))
        if "Where" in settings:
            yield Share(Path(settings["Where"]), settings.get("Type", ""), link)


def _text(file: Path) -> str:
    """Return a file's text; the host mounts nothing from one that it cannot read."""
    try:
        return os.fsdecode(file.read_bytes()).replace("\0", "")
    except OSError:
        return ""
