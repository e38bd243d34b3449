"""Puts a restore's undo first among the fixes of a problem that began with it. Pure.

A restore changes no spec, so no change of the Compose file takes it back.
"""

from collections.abc import Iterable, Iterator
from datetime import datetime
from urllib.parse import quote

from msgspec.structs import replace

from manager.backup.volumes.volume_users import services_using
from manager.monitoring.problems.last_changes import RECENT
from manager.monitoring.problems.wording import sentences
from manager.state.app_policies.restores import check_of
from manager.state.view import View
from shoal.model.access.api import Role
from shoal.model.api.problems import Action, Problem, ProblemKind, Request
from shoal.model.api.routes.shoal_routes import APP_RESTORE
from shoal.model.api.volume_backups import app_command
from shoal.model.apps.backup_or_restore import ROLLBACK_RUN
from shoal.model.apps.versions import AppVersion
from shoal.model.backups.volume_backups import AppRestore
from shoal.model.cluster_backups import SCHEDULED, BackupSchedule
from shoal.model.formats.wording import utc_text

_OF_DATA = (ProblemKind.CRASH_LOOP, ProblemKind.TASK_FAILED, ProblemKind.UNHEALTHY)


def with_restore_undo(view: View, problems: Iterable[Problem], now: datetime) -> list[Problem]:
    """A rollback with data is left out, because a restore would undo only half of it."""
    restores = [
        restore
        for restore in view.all_keyed(AppRestore)
        if restore.has_ended and not restore.pending
        if not restore.run.startswith(ROLLBACK_RUN)
    ]

    def advised(problem: Problem) -> Problem:
        restore = next((one for one in restores if _is_cause(view, one, problem, now)), None)
        if restore is None:
            return problem
        cause = f"The data of {restore.app} was restored at {utc_text(restore.updated_at)}"
        others = (action for action in problem.actions if not action.edits)
        return replace(
            problem,
            reason=f"{problem.reason} {sentences(cause)}".strip(),
            actions=(*_undo_actions(view, restore), *others),
        )

    return list(map(advised, problems))


def _is_cause(view: View, restore: AppRestore, problem: Problem, now: datetime) -> bool:
    """Whether a service fails on the restored data, and no later change of the app came."""
    if problem.kind not in _OF_DATA:
        return False
    versions = view.all_keyed(AppVersion, restore.app)
    if any(version.created_at > restore.updated_at for version in versions):
        return False
    check = check_of(view, restore)
    users = (services_using(view, volume.volume) for volume in restore.volumes)
    affected = {service.spec.name for services in users for service in services}
    affected.update(check.clients if check is not None else ())
    failed = {name for names in check.failed_on.values() for name in names} if check else set()
    is_recent = restore.created_at <= (problem.since or now) < restore.updated_at + RECENT
    return not (affected if is_recent else failed).isdisjoint(problem.services)


def _undo_actions(view: View, restore: AppRestore) -> Iterator[Action]:
    app = restore.app
    is_elsewhere = view.keyed(BackupSchedule, SCHEDULED) is None
    source = ("--from", "PLACE") if is_elsewhere else ()
    role = Role.ADMIN if is_elsewhere else Role.DEPLOYER
    if restore.undo:
        request = Request.to(APP_RESTORE, {"Backup": restore.undo}, app=app)
        yield Action(
            label="Undo the restore",
            command=app_command("restore", app, (*source, "--backup", restore.undo)),
            request=None if is_elsewhere else request,
            confirm=f"{app} gets back the data that the restore has replaced. Shoal backs up"
            " the present data first.",
            role=role,
        )
    yield Action(
        label="Choose another backup",
        command=app_command("backups", app, source),
        link=f"/stacks/{quote(app, safe='')}/backups",
        role=role,
    )
