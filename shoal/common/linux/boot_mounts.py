"""Reads what the host mounts at boot, from fstab and systemd's units. Blocking."""

import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from shoal.common.linux.listings import matching
from shoal.common.linux.mountinfo import unescaped_path

WITHOUT_DATA = frozenset({"tmpfs", "ramfs", "devtmpfs", "swap", "squashfs"})
"""The local file systems that keep no data over a reboot."""
_ENABLED = ("*.wants/*mount", "*.requires/*mount")
_SETTING = re.compile(r"^[ \t]*(Where|Type)[ \t]*=[ \t]*(.*?)\s*$", re.MULTILINE)


class BootMount(NamedTuple):
    """A mount, and the file that has the host make it."""

    point: Path
    filesystem: str
    declared_in: Path


def boot_mounts(etc: Path) -> list[BootMount]:
    """Return the mounts of `etc/fstab` and of the enabled (auto)mount units that keep data."""
    return [
        mount
        for mount in (*_of_fstab(etc / "fstab"), *_of_units(etc / "systemd/system"))
        if mount.point.is_absolute() and mount.filesystem not in WITHOUT_DATA
    ]


def _of_fstab(file: Path) -> Iterator[BootMount]:
    for line in _text(file).split("\n"):
        fields = line.split()
        if len(fields) < 3 or fields[0].startswith("#"):
            continue
        options = fields[3].split(",") if len(fields) > 3 else []
        if "noauto" not in options or "x-systemd.automount" in options:
            yield BootMount(unescaped_path(fields[1]), fields[2], file)


def _of_units(directory: Path) -> Iterator[BootMount]:
    for link in sorted(link for pattern in _ENABLED for link in matching(directory, pattern)):
        name = f"{link.stem}.mount"  # an automount unit starts the mount unit of its name
        unit = directory / name
        if not os.path.lexists(unit):
            unit = Path(os.path.realpath(link)).with_name(name)
        files = (unit, *sorted(matching(directory / f"{name}.d", "*.conf")))
        settings = dict(pair for file in files for pair in _SETTING.findall(_text(file)))
        if "Where" in settings:
            yield BootMount(Path(settings["Where"]), settings.get("Type", ""), link)


def _text(file: Path) -> str:
    """Return a file's text; the host mounts nothing from one that it cannot read."""
    try:
        return os.fsdecode(file.read_bytes()).replace("\0", "")
    except OSError:
        return ""
