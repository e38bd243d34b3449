"""Tells users what they can do about a task that may be importing or migrating data. Pure."""

from datetime import datetime
from typing import NamedTuple

from manager.apps.history.history_store import read_history
from manager.apps.history.version_backups import backups_of
from manager.state.lifecycle.first_starts import started_service
from manager.state.view import View
from shoal.model.apps.data_work import rollback_command
from shoal.model.apps.versions import app_of
from shoal.model.defaults import image_content
from shoal.model.formats.wording import utc_text
from shoal.model.objects import Task

_WAY_ON = (
    "The task keeps running, because it may be importing or migrating data. Wait until it is"
    " ready, or deploy a correction if its health check or port is wrong"
)


class Ways(NamedTuple):
    """The ways on and back as sentences, and the command that goes back, if there is one."""

    text: str
    rollback: str = ""


def ways_on_and_back(view: View, task: Task, now: datetime) -> Ways:
    """Name the last working version in which the task's service had another image, or none."""
    spec = task.service_spec
    app = app_of(spec.labels)
    history = read_history(view, app)
    for version in reversed(history.worked()):
        earlier = version.services.get(started_service(spec))
        if earlier is not None and image_content(earlier) == image_content(spec):
            continue
        plain = f"shoal rollback {app} {version.number}"
        risk = f"`{plain}` starts the old release on data that may be half migrated"
        if not (backups := backups_of(view, history, version, now)):
            restore = f"then restore a backup, if `shoal app backups {app}` lists one"
            return Ways(f"{_WAY_ON}. To go back, {risk}; {restore}", plain)
        command = rollback_command(app, version.number, backups[0].id if backups[1:] else "")
        return Ways(
            f"{_WAY_ON}. To go back, `{command}` returns to the backup of"
            f" {utc_text(backups[0].taken_at)}, and gives up all later writes; {risk}",
            command,
        )
    risk = "Replacing the task may leave the data incomplete"
    if not history.worked():
        risk += f"; to start again, `shoal app rm {app} --volumes` deletes all data of the app"
    return Ways(f"{_WAY_ON}. {risk}")
