"""Tells whether a rollout waits for work on data, and keeps other writers out. Pure."""

from manager.state.view import View
from shoal.model.api.volume_backups import app_command
from shoal.model.apps.backup_or_restore import DataWork, Stage
from shoal.model.apps.versions import app_of
from shoal.model.changes import Delete, Group
from shoal.model.errors import Conflict
from shoal.model.objects import Service
from shoal.model.rollouts import AppRollout


def work_of(view: View, rollout: AppRollout) -> DataWork | None:
    work = view.keyed(DataWork, rollout.app)
    return work if work is not None and work.rollout == rollout.uid else None


def awaited_work(view: View, app: str) -> DataWork | None:
    """Return the work that the app's running rollout has yet to pass."""
    rollout = view.keyed(AppRollout, app)
    work = work_of(view, rollout) if rollout is not None and rollout.is_running else None
    return work if work is not None and work.stage is not Stage.PASSED else None


def broken_swap(view: View, app: str) -> DataWork | None:
    """Return the work whose rollout has ended while the data may fit neither release."""
    work = view.keyed(DataWork, app)
    if work is None or not work.has_begun_swapping or work.stage is Stage.PASSED:
        return None
    return None if awaited_work(view, app) else work


def way_out(work: DataWork) -> str:
    """Describe a broken swap, with the commands that end it."""
    return (
        f"{work.app} stays stopped, because its data may be partly replaced: finish with"
        f" `{work.retry}`. To start it on the data as it is, which may damage that data, first"
        f" run `{app_command('restore', work.app, ('--cancel',))}`"
    )


def check_no_swap(view: View, app: str) -> None:
    if (work := awaited_work(view, app)) is not None and work.job:
        cancel = f", or end it with `{app_command('restore', app, ('--cancel',))}`"
        raise Conflict(
            f"`{work.retry}` is replacing the data of app {app}: wait for it"
            + ("" if work.has_begun_swapping else cancel)
        )


def check_unlocked(view: View, app: str) -> None:
    """Raise if a service of the app could start on the data of another release."""
    check_no_swap(view, app)
    if (work := broken_swap(view, app)) is not None:
        raise Conflict(way_out(work))


def check_service_writes(view: View, group: Group) -> None:
    """Refuse to write a locked app's services, except as part of its rollout."""
    for change in group.changes:
        if isinstance(service := change.object, Service) and not isinstance(change, Delete):
            for app in {
                app_of(s.spec.labels) for s in (service, view.service(service.id)) if s
            }:
                if AppRollout.id_for(app) not in group.unchanged_objects:
                    check_unlocked(view, app)
