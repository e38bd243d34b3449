"""Tells that a service is stopped only while a rollout replaces its app's data. Pure."""

from manager.state.data_locks import work_of
from manager.state.view import View, is_stopped
from shoal.model.apps.backup_or_restore import ROLLBACK_RUN
from shoal.model.apps.versions import app_of
from shoal.model.objects import Service
from shoal.model.rollouts import AppRollout


def data_activity(view: View, service: Service) -> str:
    """Return `ServiceStatus.activity`. It lasts until the rollout starts the service again."""
    if not is_stopped(view, service):
        return ""
    rollout, name = view.keyed(AppRollout, app_of(service.spec.labels)), service.spec.name
    if rollout is None or not rollout.is_running:
        return ""
    if (work := work_of(view, rollout)) is None or not work.job:
        return ""
    if name not in work.stopped and name not in rollout.services:
        return ""
    return "restoring data" if work.job.startswith(ROLLBACK_RUN) else "upgrading data"
