"""What a node's reboot waits for. Each function returns the words after "waits for". Pure."""

from collections.abc import Collection, Iterable, Iterator
from datetime import datetime, timedelta
from itertools import chain
from shlex import quote

from manager.apps.services.member_readiness import Presence, Presences
from manager.apps.services.service_risks import migration_risks
from manager.backup.cluster.status import backup_status
from manager.orchestration.tasks.readiness import (
    IN_PROGRESS,
    PAUSED,
    readiness_of,
    trouble_of,
    update_state,
)
from manager.orchestration.tasks.slots import OutdatedTasks
from manager.state.member_groups import group_of
from manager.state.serving import gets_requests, is_down
from manager.state.view import View, is_shutting_down
from manager.volumes.replication.status import volume_statuses
from shoal.model.api.replicated_volumes import VolumeState
from shoal.model.api.volume_transfer import VolumeHold
from shoal.model.apps.lifecycle import is_temporary
from shoal.model.apps.members.groups import MemberGroup
from shoal.model.backups.volume_backups import AppRestore, VolumeBackupRecord
from shoal.model.defaults import is_job, restart_rule
from shoal.model.formats.wording import first_names
from shoal.model.ids import NodeID, ServiceID
from shoal.model.objects import Node, Service
from shoal.model.rollouts import AppRollout
from shoal.model.states import NodeRole, NodeState, RestartCondition
from shoal.model.store_health import is_store_down
from shoal.model.volumes.locations import OutdatedCopy

_NAMED = 5
_MOVE_START = timedelta(minutes=10)
"""How long a service that does not start after the move of its volume holds up a reboot."""


def before_moves(view: View, node: Node, presences: Presences, now: datetime) -> str:
    """Return what must happen before a node's tasks begin to move."""
    if is_shutting_down(view, node.id):
        return f"node {node.name}, which is shutting down"
    work = chain(
        _rollouts(view),
        failed_updates(view, node),
        _backups_and_restores(view, now),
        _moved_services(view, now),
    )
    return before_order(view, node, presences, now) or next(work, "")


def before_order(view: View, node: Node, presences: Presences, now: datetime) -> str:
    """Return what the cluster lacks to do without a node.

    Rollouts do not count: one that has begun during the moves may wait for this very node.
    """
    return (
        next(_absent_nodes(view, node.id), "")
        or next(_single_copies(view), "")
        or next(_transfers(view, now, node.id), "")
        or next(_absent_members(view, node.id, presences, now), "")
    )


def migration(view: View, node: Node) -> str:
    """A person can consent to ending it, but a schedule cannot."""
    names = [risk.service for risk in migration_risks(view, view.tasks_of_node(node.id))]
    return (
        f"{first_names(names, _NAMED)} to finish importing or migrating data" if names else ""
    )


def is_up(node: Node) -> bool:
    return node.state is NodeState.READY and node.is_connected


def _absent_nodes(view: View, rebooting: NodeID) -> Iterator[str]:
    for node in view.nodes():
        name = node.name
        if node.id != rebooting and is_shutting_down(view, node.id):
            yield f"node {name}, which is shutting down or rebooting"
        elif is_down(node) or node.state is NodeState.UNKNOWN:
            yield (
                f"node {name}, which is down: start it, or run `shoal node rm {quote(name)}`,"
                " which loses its volumes"
            )
        elif not is_up(node):
            yield f"node {name}, which does not respond"
        elif node.id != rebooting and is_store_down(node):
            yield f"the manager on {name}, whose etcd does not work: see `shoal status`"
        elif (node.manager is None) == (node.spec.role == NodeRole.MANAGER):
            yield f"node {name} to become a {node.spec.role}"


def silent_manager(view: View, silent: Collection[NodeID]) -> str:
    """A node's agent is ready before its manager has caught up with the others."""
    names = (node.name for node in view.nodes() if node.id in silent)
    return next((f"the manager on {name}, which does not serve yet" for name in names), "")


def _single_copies(view: View) -> Iterator[str]:
    for status in volume_statuses(view):
        if status.state is not VolumeState.OK:
            yield f"two current copies of volume {status.name} (see `shoal volume ls`)"


def groups_on(view: View, node: NodeID) -> list[MemberGroup]:
    """Return the member groups that have a running member on a node."""
    specs = (task.service_spec for task in view.tasks_of_node(node) if task.wanted)
    return sorted(set(filter(None, (group_of(view, spec) for spec in specs))))


def serves_elsewhere(view: View, service: Service, node: NodeID) -> bool:
    tasks = view.tasks_of_service(service.id)
    return any(task.node_id != node and gets_requests(view, task) for task in tasks)


def _absent_members(
    view: View, node: NodeID, presences: Presences, now: datetime
) -> Iterator[str]:
    """A group that needs this node even when it is complete waits only until it is complete."""
    for group in groups_on(view, node):
        members = list(filter(None, map(view.service_named, group.services)))
        states = {member.spec.name: presences.of(member, now) for member in members}
        others = [m.spec.name for m in members if serves_elsewhere(view, m, node)]
        has_majority = sum(states[name] is Presence.UP for name in others) >= group.majority
        absent = [name for name, state in states.items() if state is not Presence.UP]
        if absent and (not has_majority or Presence.JOINING in states.values()):
            yield f"{first_names(absent, _NAMED)} to rejoin the other members of {group.name}"


def _rollouts(view: View) -> Iterator[str]:
    for rollout in view.all_keyed(AppRollout):
        if rollout.is_running and not rollout.is_held:
            yield f"the rollout of app {rollout.app}"
    for service in view.services():
        if update_state(service) in IN_PROGRESS:
            yield f"the update of service {service.spec.name}"


def failed_updates(view: View, node: Node) -> Iterator[str]:
    """A task's successor has the service's current spec, also if that is known to fail."""
    serving = [task for task in view.tasks_of_node(node.id) if gets_requests(view, task)]
    for service in (s for s in view.services() if update_state(s) in PAUSED):
        outdated = OutdatedTasks(view, service)
        if any(task.service_id == service.id and outdated.includes(task) for task in serving):
            yield (
                f"a fix of service {service.spec.name}, whose update has failed: its working"
                f" task on {node.name} would get the failed version (see `shoal status`)"
            )


def _backups_and_restores(view: View, now: datetime) -> Iterator[str]:
    for restore in view.all_keyed(AppRestore):
        if not restore.has_ended:
            yield f"the restore of app {restore.app}"
    for backup in view.all_keyed(VolumeBackupRecord):
        if backup.started_at is not None:
            yield f"the backup of app {backup.app}"
    yield from _transfers(view, now)
    if (status := backup_status(view, now)).is_due and not status.error:
        yield "the backup of the cluster"


def _transfers(view: View, now: datetime, node: NodeID | None = None) -> Iterator[str]:
    for hold in view.all_keyed(VolumeHold):
        if hold.until > now and node in (None, *hold.nodes):
            yield f"the transfer of volume {first_names(hold.volumes, _NAMED)}"


def _moved_services(view: View, now: datetime) -> Iterator[str]:
    """A move ends only when its service runs again, which is after its hold has ended."""
    for copy in view.all_keyed(OutdatedCopy):
        service = view.service_named(copy.service)
        if service and now < copy.created_at + _MOVE_START and not _is_healthy(view, service):
            yield f"service {copy.service} to start after the move of volume {copy.volume}"


def returns_after_reboot(service: Service) -> bool:
    """Whether a task that ends with its machine gets a successor that keeps running."""
    spec = service.spec
    is_restarted = restart_rule(spec).condition is not RestartCondition.NONE
    return is_restarted and not is_job(spec) and not is_temporary(spec.labels)


def healthy_services(view: View) -> tuple[ServiceID, ...]:
    """Return the services that must be ready again after a reboot that begins now.

    A task that is being moved, as back to the previous node, is not a sign of bad health.
    """
    return tuple(
        service.id
        for service in view.services()
        if returns_after_reboot(service) and _is_healthy(view, service)
    )


def _is_healthy(view: View, service: Service) -> bool:
    tasks = readiness_of(view, service)
    is_moving = any(task.moves and task.wanted for task in view.tasks_of_service(service.id))
    return tasks.is_ready or is_moving


def unready_services(view: View, healthy: Iterable[ServiceID]) -> str:
    """Return the services that are not ready again."""
    found = ((s, readiness_of(view, s)) for s in filter(None, map(view.service, healthy)))
    unready = sorted(
        (f"{s.spec.name} ({trouble_of(tasks.blocked)})" if tasks.blocked else s.spec.name)
        for s, tasks in found
        if not tasks.is_ready
    )
    kind = "service" if len(unready) == 1 else "services"
    return f"{kind} {first_names(unready, _NAMED)} to be ready again" if unready else ""
