"""Tells what an update of images must wait for. Pure."""

from manager.apps.records.versions import running_rollout
from manager.orchestration.orchestrator.readiness import IN_PROGRESS, update_state
from manager.view import View, is_stopped
from shoal.model.volume_backups import AppRestore


def why_busy(view: View, app: str) -> str:
    """Return what an update would interrupt, with advice; "" if it may begin."""
    if (rollout := running_rollout(view, app)) is not None:
        version = f"version {rollout.app_version} of {app}"
        if rollout.is_held:
            return (
                f"{version} is held as a canary or preview: run `shoal promote {app}` or"
                f" `shoal abort {app}` first"
            )
        return f"{version} is still being deployed: try again when that has ended"
    if (restore := view.keyed(AppRestore, app)) is not None and not restore.has_ended:
        return f"{app} is being restored: try again when that has ended"
    return ""


def is_updating(view: View, app: str) -> bool:
    """Whether tasks are being replaced, as after `docker stack deploy` or a restart."""
    running = (
        service for service in view.services_of_app(app) if not is_stopped(view, service)
    )
    return any(update_state(service) in IN_PROGRESS for service in running)
