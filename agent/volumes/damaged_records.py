"""Reads the files beside a volume's data, and stands in for damaged ones. Blocking.

They stay in place, so that a restarted agent is just as strict.
"""

import contextlib
import os
from datetime import UTC, datetime
from pathlib import Path
from shlex import quote

from msgspec.structs import asdict

from agent.volumes.records import Volume, mark_file, read_mark, read_record, record_file
from shoal.common.host.damaged_files import DamagedFiles
from shoal.common.linux.checked_reads import DamagedFile
from shoal.common.linux.mountinfo import is_mounted
from shoal.model.api.host_problems import Remedy
from shoal.model.api.problems import Severity
from shoal.model.assignment import OutdatedVolume
from shoal.model.volumes.snapshot_content import FILES_DIRECTORY


class UnreadVolume(Volume, frozen=True, kw_only=True):
    """A volume whose record or directory is lost. `closed` is why nothing may use it."""

    closed: str


class VolumeFiles:
    """The records and marks of the volumes in a directory."""

    def __init__(self, directory: Path, damaged: DamagedFiles) -> None:
        self._directory = directory
        self._damaged = damaged

    def volume(self, name: str) -> Volume | None:
        """Return the plain volume of this name, if its directory has a record."""
        directory = self._directory / name
        try:
            volume = read_record(directory)
        except DamagedFile as damage:
            return self._unread(name, damage)
        if volume is None and _has_data(directory):
            return self.lost(name)
        if volume is not None and not _has_directory(directory):
            return self._without_data(volume)
        self.record_is_intact(name)
        return volume

    def lost(self, name: str) -> Volume | None:
        """Stand in for a volume whose record is missing; None if the disk refuses that."""
        directory = self._directory / name
        if os.path.lexists(directory) and not directory.is_dir():
            damage = DamagedFile(directory, "it is not a directory")
            self._damaged.set_aside(damage, f"The data of volume {name} is lost.")
        damage = self._damaged.mark_lost(record_file(directory))
        return self._unread(name, damage) if directory.is_dir() else None

    def make_directory(self, name: str) -> None:
        """Give a volume an empty directory for its data, if it has none."""
        if not _has_directory(self._directory / name):
            files = self._directory / name / FILES_DIRECTORY
            if files.exists():
                damage = DamagedFile(files, "it is not a directory")
                self._damaged.set_aside(damage, f"The data of volume {name} is lost.")
            files.mkdir(mode=0o755)

    def mark(self, name: str) -> OutdatedVolume | None:
        """Return a volume's mark as an outdated copy. A damaged mark counts."""
        try:
            mark = read_mark(self._directory / name)
        except DamagedFile as damage:
            use = Remedy(
                label="Let tasks use this copy, although another node may have newer data",
                command=f"shoal volume use {quote(name)}",
            )
            effect = f"Volume {name} still counts as an outdated copy, which no task may use."
            self._damaged.report(damage, effect, (use,), Severity.WARNING)
            return OutdatedVolume(name=name, service="(unknown)", moved_to="another node")
        if mark is not None:
            self.mark_is_intact(name)
        return mark

    def record_is_intact(self, name: str) -> None:
        self._damaged.intact(self._directory / name)
        self._damaged.intact(record_file(self._directory / name))

    def mark_is_intact(self, name: str) -> None:
        self._damaged.intact(mark_file(self._directory / name))

    def _without_data(self, volume: Volume) -> Volume:
        """Keep containers from starting on an empty directory in place of lost data."""
        name, directory = volume.name, self._directory / volume.name
        if volume.options:  # it is only a mount point
            with contextlib.suppress(OSError):  # then mounting reports the error
                self.make_directory(name)
            return volume
        create = f"docker volume create {quote(name)}"
        lost = f"its directory {directory / FILES_DIRECTORY} is missing"
        search = Remedy(
            label="If lost+found has the directory, move it back and restart Shoal",
            command="sudo shoal restart",
        )
        accept = Remedy(
            label="Or let containers start with an empty volume, and then restore its backup."
            " Add the volume's --opt flags, if it had any",
            command=create,
        )
        effect = f"The data of volume {name} is lost, so containers that use it do not start."
        self._damaged.report(DamagedFile(directory, lost), effect, (search, accept))
        return UnreadVolume(**asdict(volume), closed=f"{lost}. To use it empty, run: {create}")

    def _unread(self, name: str, damage: DamagedFile) -> Volume:
        directory = self._directory / name
        files, create = directory / FILES_DIRECTORY, f"docker volume create {quote(name)}"
        if not _has_directory(directory):
            created_at = datetime.fromtimestamp(directory.stat().st_mtime, UTC)
            volume = Volume(name=name, created_at=created_at, mountpoint=str(files))
            return self._without_data(volume)
        if not _has_data(directory):
            closed = f"{damage}. Run on this node, with the volume's options: {create}"
            effect = (
                f"The labels and options of volume {name} are unknown. It may stand for a share"
                " or a device, so containers that use it do not start."
            )
        else:
            closed = ""
            effect = f"Volume {name} has its data and works, but its labels are unknown."
        label = (
            "Write the record again; add the volume's --label and --opt flags. Its data stays"
        )
        severity = Severity.ERROR if closed else Severity.WARNING
        self._damaged.report(damage, effect, (Remedy(label=label, command=create),), severity)
        return UnreadVolume(
            name=name,
            created_at=datetime.fromtimestamp(directory.stat().st_mtime, UTC),
            mountpoint=str(files),
            closed=closed,
        )


def _has_directory(volume: Path) -> bool:
    """Does not touch what is mounted there. A link counts, as its disk may be mounted later."""
    try:
        with os.scandir(volume) as entries:
            found = (entry for entry in entries if entry.name == FILES_DIRECTORY)
            return any(not entry.is_file(follow_symlinks=False) for entry in found)
    except OSError:
        return False


def _has_data(volume: Path) -> bool:
    """The directory of a volume with options is empty, or something is mounted on it."""
    if is_mounted(volume.resolve() / FILES_DIRECTORY):
        return False
    try:
        with os.scandir(volume / FILES_DIRECTORY) as entries:
            return any(entries)
    except OSError:
        return False
