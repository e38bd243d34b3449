"""Waits for the backups of volumes, and prints their status."""

import sys
from collections.abc import Callable, Iterable
from datetime import datetime

from shoal.cli.client.api import Client
from shoal.cli.client.follower import Follower
from shoal.cli.tables import print_table
from shoal.common.error_text import printable
from shoal.model.api.volume_backups import (
    BackupState,
    RestoreTestResult,
    VerificationRound,
    VolumeBackup,
    VolumeBackupStatus,
    pause_commands,
)
from shoal.model.errors import FailedPrecondition
from shoal.model.formats.units import format_size, go_duration
from shoal.model.formats.wording import ago, first_names

STATUS_COMMAND = "shoal backup status"
_FAILING = (BackupState.FAILED, BackupState.OVERDUE, BackupState.DAMAGED, BackupState.PAUSED)


async def wait_for_backups(
    client: Client, path: str, matters: Callable[[VolumeBackup], bool] = lambda _: True
) -> VolumeBackupStatus:
    """Return the status once each volume and definition has been seen without a due backup."""
    status = await _wait_for_each(client, path, matters)
    dumped = {volume.app for volume in status.volumes if volume.method == "dump"}

    def follows_a_dump(volume: VolumeBackup) -> bool:
        return matters(volume) and volume.app in dumped and volume.method != "dump"

    if any(volume.is_busy for volume in filter(follows_a_dump, status.volumes)):
        return await _wait_for_each(client, path, follows_a_dump)  # they ended before it did
    return status


async def _wait_for_each(
    client: Client, path: str, matters: Callable[[VolumeBackup], bool]
) -> VolumeBackupStatus:
    done: set[tuple[str, str, str]] = set()
    follower = Follower(STATUS_COMMAND)
    while True:
        status = await follower.poll(client.get, path, VolumeBackupStatus)
        volumes = {(v.app, v.volume, v.node): v for v in status.volumes if matters(v)}
        done |= {key for key, volume in volumes.items() if not volume.is_busy}
        apps = {
            (definition.app, f"the definition of {definition.app}", ""): definition
            for definition in status.definitions
        }
        done |= {key for key, definition in apps.items() if not definition.is_busy}
        if not (busy := sorted({key[1] for key in {*volumes, *apps} - done})):
            return status
        follower.remind(
            f"Still backing up {first_names(busy, 5)}; this goes on if you press Ctrl-C"
        )


def print_status(status: VolumeBackupStatus) -> None:
    """Print the volume part of `shoal backup status`; nothing if the cluster has no data."""
    if (selection := status.selection) is not None:
        kept = selection.retention
        print(
            f"Volumes:  of {', '.join(selection.apps) or 'all apps'}, keeping {kept.hourly}"
            f" hourly, {kept.daily} daily, {kept.weekly} weekly and {kept.monthly} monthly"
        )
        if (checks := status.verification) is not None:
            print(_checks_line(checks))
    elif status.volumes:
        print("Volumes:  not scheduled; see `shoal backup schedule --volumes`")
    if status.volumes:
        print()
        print_volumes(status, status.volumes)
    print_uncovered(status)


def _checks_line(checks: VerificationRound) -> str:
    line = (
        f"Checks:   read all data in {checks.days} days, up to"
        f" {format_size(checks.daily_bytes)} of each volume a day"
    )
    if checks.daily_bytes > checks.limit:
        return f"{line}; a volume is too large for the limit of {format_size(checks.limit)}"
    return line


def print_volumes(status: VolumeBackupStatus, volumes: Iterable[VolumeBackup]) -> None:
    volumes = list(volumes)
    print_table(
        (
            *("APP", "VOLUME", "NODE", "LAST BACKUP", "METHOD", "SIZE"),
            *("VERIFIED", "RESTORE TEST", "STATE"),
        ),
        (
            (
                *(volume.app, volume.volume, volume.node),
                ago(volume.last_at, status.now) if volume.last_at else "never",
                volume.method or "-",
                format_size(volume.size) if volume.last_at else "-",
                ago(volume.verified_at, status.now) if volume.verified_at else "never",
                _last_test(volume, status.now),
                volume.state + (", running" if volume.is_busy else ""),
            )
            for volume in volumes
        ),
    )
    for volume in volumes:
        if volume.state is BackupState.OK and volume.message:
            print(printable(f"Warning: {volume.volume}: {volume.message}"))
        if (
            (test := volume.restore_test)
            and test.at
            and test.result == RestoreTestResult.UNTESTED
        ):
            print(printable(f"Not tested: {volume.volume}: {test.message}"))


def duration_text(seconds: float) -> str:
    return go_duration(max(round(seconds), 1))


def _last_test(volume: VolumeBackup, now: datetime) -> str:
    if (test := volume.restore_test) is None:
        return "-"
    if test.result == RestoreTestResult.OFF:
        return "off"
    passed = ""
    if test.passed_at is not None:
        passed = f"passed {ago(test.passed_at, now)} in {duration_text(test.seconds)}"
    if test.result == RestoreTestResult.PASSED:
        return passed
    word = "failed" if test.result == RestoreTestResult.FAILED else "not tested"
    return f"{word} ({passed})" if passed else word


def print_uncovered(status: VolumeBackupStatus) -> None:
    if status.uncovered:
        print("\nNot covered:")
    for entry in status.uncovered:
        print(printable(f"- {entry.mount} of {entry.service}: {entry.reason}"))


def reasons_of(volumes: Iterable[VolumeBackup]) -> list[str]:
    """Return each volume's message; the pause before a take-over only once."""
    reasons = (
        v.message if v.awaits_take_over else f"volume {v.volume} on {v.node}: {v.message}"
        for v in volumes
    )
    return list(dict.fromkeys(reasons))


def failing(volumes: Iterable[VolumeBackup]) -> list[VolumeBackup]:
    return [volume for volume in volumes if volume.state in _FAILING]


def check_definitions(status: VolumeBackupStatus) -> None:
    if lines := [
        f"the definition of {d.app}: {d.error}" for d in status.definitions if d.error
    ]:
        sys.stdout.flush()
        raise FailedPrecondition("\n".join(map(printable, lines)))


def check_gaps(status: VolumeBackupStatus, preface: str = "") -> None:
    """Raise if an app has data that is neither saved nor left out by its owner."""
    if status.gaps:
        sys.stdout.flush()
        raise FailedPrecondition(preface + "\n".join(map(printable, status.gaps)))


def check_volumes(volumes: Iterable[VolumeBackup]) -> None:
    """Raise with the reason for each scheduled volume that has no good backup."""
    bad = failing(volumes)
    lines = reasons_of(bad)
    paused = [v for v in bad if v.state is BackupState.PAUSED and not v.awaits_take_over]
    for app in sorted({volume.app for volume in paused}):
        restore, fresh = pause_commands(app, sorted({v.volume for v in paused if v.app == app}))
        lines.append(f"to get the earlier data of {app} back: {restore}")
        lines.append(f"to back up its present data, and let those backups expire: {fresh}")
    if lines:
        sys.stdout.flush()
        raise FailedPrecondition("\n".join(map(printable, lines)))
