"""Wake rules for the decider of unhealthy members."""

from collections.abc import Iterable

from manager.orchestration.control_loop.service_rules import node_changed, task_changed
from manager.orchestration.control_loop.wake_rules import on_change_of
from manager.state.serving import is_unhealthy
from manager.state.view import View
from shoal.model.apps.members.unhealthy_members import UnhealthyMember
from shoal.model.apps.placement import AppPlacement
from shoal.model.apps.versions import app_of
from shoal.model.changes import Event
from shoal.model.objects import Node, Service, Task
from shoal.model.replication.records import ReplicatedVolume
from shoal.model.shutdowns import NodeShutdown
from shoal.model.volumes.locations import VolumeClaim


def apps(view: View) -> Iterable[str]:
    """Return the apps that have an unhealthy task, or the record of one."""
    found = [app_of(task.service_spec.labels) for task in view.tasks() if is_unhealthy(task)]
    return sorted({*found, *_apps_with_records(view)} - {""})


@on_change_of(
    Task,
    Service,
    Node,
    NodeShutdown,
    UnhealthyMember,
    VolumeClaim,
    ReplicatedVolume,
    AppPlacement,
)
def health(event: Event, view: View) -> Iterable[str]:
    """Wake the app of an unhealthy task, and those whose records may be out of date."""
    changed, before = event.object, event.before
    if isinstance(changed, UnhealthyMember):
        return (changed.app,)
    if isinstance(changed, Task):
        if is_unhealthy(changed) and (app := app_of(changed.service_spec.labels)):
            return (app,)
        has_report = isinstance(before, Task) and (before.status.err, before.status.state) != (
            changed.status.err,
            changed.status.state,
        )
        if not (has_report or task_changed(event)):
            return ()
    if isinstance(changed, Node) and isinstance(before, Node):
        is_same_session = (before.session, before.doubted) == (changed.session, changed.doubted)
        if is_same_session and not node_changed(event):
            return ()
    return _apps_with_records(view)


def _apps_with_records(view: View) -> list[str]:
    return list(dict.fromkeys(record.app for record in view.all_keyed(UnhealthyMember)))
