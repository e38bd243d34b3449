"""Makes one problem of all the backups that have failed at their destination. Pure."""

from collections.abc import Iterator, Sequence
from datetime import datetime
from typing import NamedTuple

from manager.backup.definitions.status import covered_apps
from manager.backup.images.status import image_backup_of, image_status
from manager.backup.storage.known_directories import known_directories
from manager.backup.take_over import paused_place
from manager.backup.volumes.coverage import AppVolume, all_volumes, deployed_apps
from manager.backup.volumes.restore_test_state import doubt_of
from manager.backup.volumes.status import last_backup, record_of, volume_status
from manager.monitoring.problems.destination_faults import Fault, fault_of, fixes
from manager.monitoring.problems.wording import listed, sentences
from manager.state.view import View
from shoal.model.api.problems import Action, Problem, ProblemKind, Request, Severity
from shoal.model.api.routes.shoal_routes import BACKUP_RUN
from shoal.model.api.volume_backups import BackupState
from shoal.model.backups.app_definitions import DefinitionBackup
from shoal.model.backups.volume_backups import VolumeBackupRecord
from shoal.model.cluster_backups import SCHEDULED, BackupSchedule, LastBackup

_OF_CLUSTER, _OF_IMAGES, _OF_DEFINITIONS = "backup", "backup/images", "backup/definitions"
_SUBJECTS = {_OF_CLUSTER: "the cluster", _OF_IMAGES: "images", _OF_DEFINITIONS: "definitions"}
_MAY_SPARE_THE_CLUSTER = (Fault.FULL, Fault.DENIED, Fault.OTHER_PLACE)
"""A cluster backup is small and has its own folder, so its success does not disprove these."""


class Refusal(NamedTuple):
    """The problem of the destination.

    Attributes:
        explained: the IDs of the problems, and the keys of the volumes, that it stands for.
    """

    problem: Problem
    explained: frozenset[str]


class _Failure(NamedTuple):
    """`subject` is the ID of the problem that it would have, or a volume's key."""

    subject: str
    error: str
    at: datetime


def refusal(view: View, now: datetime) -> Refusal | None:
    schedule = view.keyed(BackupSchedule, SCHEDULED)
    if schedule is None or paused_place(view) is not None:
        return None
    destination, failures = schedule.spec.destination, list(_failures(view, schedule, now))
    faults = {f: fault for f in failures if (fault := fault_of(destination, f.error))}
    if not faults:
        return None
    worst = min(faults, key=lambda failure: list(Fault).index(faults[failure]))
    fault, last = faults[worst], view.keyed(LastBackup, SCHEDULED)
    is_over = (
        not schedule.error
        and last is not None
        and all(failure.at < last.updated_at for failure in faults)
        and fault not in _MAY_SPARE_THE_CLUSTER
    )
    subjects = {failure.subject for failure in faults}
    volumes = [
        volume
        for volume in all_volumes(view)
        if volume.key in subjects
        or volume_status(view, volume, now).state is BackupState.WAITING
    ]
    # Damage, and the failure of another app's definition, have causes of their own.
    others = {failure.subject for failure in failures if failure not in faults}
    sound = (v.key for v in volumes if not doubt_of(view, v, last_backup(view, v)))
    problem = Problem(
        id="backup/destination",
        kind=ProblemKind.BACKUP_FAILED,
        severity=Severity.WARNING,
        title="Backups have failed at their destination"
        if is_over
        else f"The backup destination {destination.location} {fault}",
        reason=sentences(
            f"A backup has failed: {worst.error}",
            f"This affects the backups of {_affected(subjects, volumes)}",
            "The destination has taken a backup of the cluster since then" * is_over,
            "Shoal keeps trying",
        ),
        services=tuple(sorted({name for volume in volumes for name in volume.services})),
        apps=tuple(deployed_apps(view)) if volumes and subjects & _SUBJECTS.keys() else (),
        actions=(
            *(() if is_over else _fixes(view, schedule, fault)),
            Action(
                label="Back up now" if is_over else "After the fix, back up without waiting",
                command="shoal backup now",
                request=Request(path=BACKUP_RUN.path()),
            ),
        ),
    )
    return Refusal(problem, frozenset({*(subjects & _SUBJECTS.keys()) - others, *sound}))


def _failures(view: View, schedule: BackupSchedule, now: datetime) -> Iterator[_Failure]:
    """Definitions come last, because their errors may name an app that a reader cannot see."""
    if schedule.error:
        yield _Failure(_OF_CLUSTER, schedule.error, schedule.updated_at)
    has_errors = any(record.error for record in view.all_keyed(VolumeBackupRecord))
    for volume in all_volumes(view) if has_errors else ():
        record = record_of(view, volume.key, now)
        if record.error and volume_status(view, volume, now).state is BackupState.FAILED:
            yield _Failure(volume.key, record.error, record.ended_at or now)
    if (images := image_status(view)) is not None and images.error:
        yield _Failure(_OF_IMAGES, images.error, image_backup_of(view).updated_at)
    failed = [definition for definition in view.all_keyed(DefinitionBackup) if definition.error]
    covered = covered_apps(view) if failed else []
    for definition in failed:
        if definition.app in covered:
            yield _Failure(_OF_DEFINITIONS, definition.error, definition.checked_at or now)


def _affected(subjects: set[str], volumes: Sequence[AppVolume]) -> str:
    parts = [words for subject, words in _SUBJECTS.items() if subject in subjects]
    if names := sorted({volume.name for volume in volumes}):
        parts.append(f"volume{'s' * (len(names) > 1)} {listed(names)}")
    return listed(parts)


def _fixes(view: View, schedule: BackupSchedule, fault: Fault) -> Iterator[Action]:
    has_mount = any(known.mount_point for known in known_directories(view, schedule).values())
    is_shared = sum(node.manager is not None for node in view.nodes()) > 1
    return fixes(schedule.spec.destination, fault, may_be_unmounted=has_mount or is_shared)
