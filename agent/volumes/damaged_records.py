"""Reads the files beside a volume's data, and stands in for damaged ones. Blocking.

They stay in place, so that a restarted agent is just as strict.
"""

import os
from datetime import UTC, datetime
from pathlib import Path
from shlex import quote

from agent.volumes.records import Volume, mark_file, read_mark, read_record, record_file
from shoal.common.host.damaged_files import DamagedFiles
from shoal.common.linux.checked_reads import DamagedFile
from shoal.common.linux.mountinfo import is_mounted
from shoal.model.api.host_problems import Remedy
from shoal.model.api.problems import Severity
from shoal.model.assignment import OutdatedVolume
from shoal.model.volumes.snapshot_content import FILES_DIRECTORY


class UnreadVolume(Volume, frozen=True, kw_only=True):
    """A volume whose labels and options are unknown. `closed` is why nothing may use it."""

    closed: str


class VolumeFiles:
    """The records and marks of the volumes in a directory."""

    def __init__(self, directory: Path, damaged: DamagedFiles) -> None:
        self._directory = directory
        self._damaged = damaged

    def volume(self, name: str) -> Volume | None:
        """Return the plain volume of this name, if its directory has a record."""
        try:
            volume = read_record(self._directory / name)
        except DamagedFile as damage:
            return self._unread(name, damage)
        self.record_is_intact(name)
        return volume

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
        self._damaged.intact(record_file(self._directory / name))

    def mark_is_intact(self, name: str) -> None:
        self._damaged.intact(mark_file(self._directory / name))

    def _unread(self, name: str, damage: DamagedFile) -> UnreadVolume:
        directory = self._directory / name
        files, create = directory / FILES_DIRECTORY, f"docker volume create {quote(name)}"
        # The directory of a volume with options is empty, or something is mounted on it.
        if is_mounted(directory.resolve() / FILES_DIRECTORY) or not _has_files(files):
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


def _has_files(directory: Path) -> bool:
    try:
        with os.scandir(directory) as entries:
            return any(entries)
    except OSError:
        return False
