"""Tells what an update of images must wait for. Pure."""

from manager.apps.history.versions import running_rollout
from manager.orchestration.tasks.readiness import IN_PROGRESS, update_state
from manager.state.app_operations import about_hold, obstacle_to
from manager.state.lifecycle.begun_migrations import has_slow_start
from manager.state.view import View, is_stopped
from shoal.model.rollouts import AppRollout, OperationKind


def why_busy(view: View, app: str, *, is_scheduled: bool) -> str:
    """Return what an update would interrupt, with advice; "" if it may begin.

    A user's update takes over from a rollout that waits for a slow start, which may never end.
    """
    rollout = running_rollout(view, app)
    if rollout is not None and (is_scheduled or not _awaits_slow_start(view, rollout)):
        if rollout.is_held:
            return about_hold(rollout)
        version = f"version {rollout.app_version} of {app}"
        return f"{version} is still being deployed: try again when that has ended"
    kind = OperationKind.AUTOMATIC if is_scheduled else OperationKind.AMENDMENT
    if (activity := obstacle_to(view, app, kind)) is not None:
        return f"{app} is being {activity}: try again when that has ended"
    return ""


def _awaits_slow_start(view: View, rollout: AppRollout) -> bool:
    names = (service.spec.name for service in view.services_of_app(rollout.app))
    return not rollout.canary.holds and has_slow_start(view, names)


def is_updating(view: View, app: str) -> bool:
    """Whether tasks are being replaced, as after `docker stack deploy` or a restart."""
    running = (
        service for service in view.services_of_app(app) if not is_stopped(view, service)
    )
    return any(update_state(service) in IN_PROGRESS for service in running)
