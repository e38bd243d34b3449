"""Tells users what they can do about an import or migration that is slow or cut off. Pure."""

from collections.abc import Iterator
from datetime import datetime
from shlex import quote
from typing import NamedTuple

from manager.apps.history.history_store import read_history
from manager.apps.history.version_backups import backups_of
from manager.state.app_policies.begun_migrations import interruptions
from manager.state.app_policies.first_starts import is_starting_slowly, started_service
from manager.state.view import View
from shoal.model.apps.backup_or_restore import rollback_command
from shoal.model.apps.first_starts import Migration
from shoal.model.apps.versions import app_of
from shoal.model.apps.warnings import ChangeWarning, warning_notices
from shoal.model.defaults import image_content
from shoal.model.formats.wording import utc_text
from shoal.model.objects import Task
from shoal.model.volumes.local_volumes import is_named_by_node

_WAY_ON = (
    "The task keeps running, because it may be importing or migrating data. Wait until it is"
    " ready, or deploy a correction if its health check or port is wrong"
)
_WAITS = (
    "The task keeps waiting for a node, because an import or migration may be unfinished. It"
    " starts as soon as it has one"
)


class Ways(NamedTuple):
    """The ways on and back as sentences, and the command that goes back, if there is one."""

    text: str
    rollback: str = ""


def ways_on_and_back(view: View, task: Task, now: datetime) -> Ways:
    """Say what to do about a task that is not ready, and has no time limit."""
    spec = task.service_spec
    app = app_of(spec.labels)
    way_on = _WAY_ON if is_starting_slowly(view, task) else _WAITS
    if back := _way_back(view, app, started_service(spec), image_content(spec), now):
        return Ways(f"{way_on}. To go back, {back.text}", back.rollback)
    risk = "Replacing the task may leave the data incomplete"
    if not read_history(view, app).worked():
        risk += f"; to start again, `shoal app rm {app} --volumes` deletes all data of the app"
    return Ways(f"{way_on}. {risk}")


def _way_back(view: View, app: str, service: str, image: str, now: datetime) -> Ways | None:
    """Name the last working version in which the service had another image, if there is one."""
    history = read_history(view, app)
    for version in reversed(history.worked()):
        earlier = version.services.get(service)
        if earlier is not None and image_content(earlier) == image:
            continue
        plain = f"shoal rollback {app} {version.number}"
        risk = f"`{plain}` starts the old release on data that may be half migrated"
        if not (backups := backups_of(view, history, version, now)):
            restore = f"then restore a backup, if `shoal app backups {app}` lists one"
            return Ways(f"{risk}; {restore}", plain)
        command = rollback_command(app, version.number, backups[0].id if backups[1:] else "")
        return Ways(
            f"`{command}` returns to the backup of {utc_text(backups[0].taken_at)}, and gives"
            f" up all later writes; {risk}",
            command,
        )
    return None


class Interruption(NamedTuple):
    """What happened to a first start, with the commands to read logs and accept the data.

    `way_back` is empty once the service runs again. So it is no part of a command's warning,
    which would be shown again with its other text.
    """

    title: str
    reason: str
    way_back: str
    logs: str
    accept: str


def describe_interruption(
    view: View, app: str, entry: Migration, now: datetime
) -> Interruption:
    """Say that a first start was interrupted, and how to check or redo it."""
    name, node = entry.service.removeprefix(f"{app}_"), view.node(entry.node)
    where = f" on {node.name}" if node is not None else ""
    start, done = ("run", "complete") if entry.is_job else ("first start", "ready")
    title = f"the {start} of {entry.service} was interrupted"
    event = f"Its task{where} was ended before it was {done}"
    if entry.has_exited:
        event = f"Its task{where} exited before it was ready, and init scripts run only once"
    elif not entry.is_interrupted:
        title = f"the {start} of {entry.service} may have been interrupted"
        event = f"Its task{where} was not {done} yet when that node stopped responding"
    reason = (
        f"{event}, so an import or migration may be incomplete, even if the service runs"
        f" later. Check its logs and its data. {_how_to_redo(app, entry)}"
    )
    target = quote(f"{app}/{name}")
    accept = f"shoal app accept-data {target}" if entry.is_interrupted else ""
    is_open = not (entry.is_import or entry.is_settled)
    back = _way_back(view, app, entry.service, entry.image, now) if is_open else None
    way_back = f"To go back, {back.text}" if back else ""
    return Interruption(title, reason, way_back, f"shoal logs {target}", accept)


def _how_to_redo(app: str, entry: Migration) -> str:
    if entry.is_import and not entry.restore and all(map(_is_one_volume, entry.data)):
        return (
            f"To redo an import, run `shoal app stop {app}` and `shoal volume rm"
            f" {' '.join(entry.data)}`, which deletes all data there, and deploy again. If"
            " there was earlier data that you need, restore a backup instead"
        )
    return (
        f"To redo it, restore a backup from before {utc_text(entry.began_at)}, if `shoal app"
        f" backups {app}` lists one; that gives up all later writes"
    )


def _is_one_volume(name: str) -> bool:
    return not (name.startswith("/") or is_named_by_node(name))


def interruption_warnings(view: View, app: str, now: datetime) -> Iterator[ChangeWarning]:
    """Yield a command's warning for each interrupted first start of an app."""
    for entry in interruptions(view, app):
        title, reason, _, _, accept = describe_interruption(view, app, entry, now)
        end = f". If the data is complete, `{accept}` ends this warning" if accept else ""
        yield from warning_notices([f"{title}. {reason}{end}"])
