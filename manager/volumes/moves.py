"""Volume moves: holds stop a volume's tasks, and claims follow the copied data. Pure."""

from collections.abc import Iterator
from datetime import datetime

from msgspec.structs import replace

from manager.cluster_objects.lookup import find_node
from manager.orchestration.scheduler import outdated_copies
from manager.orchestration.scheduler.anonymous_volumes import replacing
from manager.orchestration.scheduler.path_pins import leave_step, pinned_node, pins_of
from manager.orchestration.scheduler.volume_advice import is_lost
from manager.orchestration.scheduler.volume_claims import (
    awaited_volumes,
    meets_constraints,
    report_of,
)
from manager.orchestration.scheduler.volume_groups import (
    moving_together,
    volumes_of_linked_tasks,
)
from manager.orchestration.scheduler.volume_holds import (
    anonymous_volumes,
    mounted_volumes,
    users_of,
)
from manager.orchestration.scheduler.volume_hosts import current_spec, pinned_volumes
from manager.orchestration.slots.transitions import stop
from manager.state.data_locks import awaited_work
from manager.state.member_groups import group_of
from manager.state.reboot_queue import unfinished_turns
from manager.state.sidecars import linked_services
from manager.state.stop_times import stop_time
from manager.state.view import View, adopted_volumes, is_shutting_down, primary_of
from manager.volumes.replication.primary_only import check_only_primary
from shoal.model.api.volume_transfer import (
    HOLD_TIME,
    HoldRequest,
    HoldStatus,
    VolumeHold,
    VolumePlace,
)
from shoal.model.apps.backup_or_restore import Stage, rollback_command
from shoal.model.apps.data_upgrades import DataUpgrades
from shoal.model.backups.unfinished_restores import EmptyVolume, UnfinishedRestore
from shoal.model.changes import Change, Delete, Group, Update
from shoal.model.errors import Conflict, FailedPrecondition, InvalidArgument, NotFound
from shoal.model.ids import NodeID
from shoal.model.objects import Node, Service, Task
from shoal.model.states import Availability, TaskState
from shoal.model.stored_causes import Why, parse_cause
from shoal.model.volumes.locations import AnonymousVolumes, VolumeClaim

MAX_VOLUMES = 100


def places_of(view: View, volume: str) -> Iterator[VolumePlace]:
    """Yield the nodes that have a volume's files; of a replicated one, only its primary."""
    outdated = outdated_copies.outdated_copies(view)
    anonymous = {
        r.node_id for r in view.all_keyed(AnonymousVolumes) if volume in r.names.values()
    }
    primary = primary_of(view, volume)
    for node in view.nodes():
        claims, report = _claims(view, (volume,), node.id), report_of(view, node.id)
        is_here = bool(claims) or volume in (*report.local, *report.other)
        if node.id == primary if primary is not None else is_here:
            late = list(_late(view, volume, node.id, claims))
            tasks = (*late, *users_of(view, (volume,), node.id))
            services = {t.service_id for t in tasks if t.wanted and t.job_iteration is None}
            yield VolumePlace(
                node_id=node.id,
                hostname=node.name,
                is_claimed=bool(claims) or node.id in anonymous,
                waiting=tuple(
                    f"{task.service_spec.name}: {task.status.err or task.status.message}"
                    for task in late
                ),
                is_starting=is_shutting_down(view, node.id) or all(map(_is_starting, late)),
                is_outdated=(node.id, volume) in outdated,
                is_down=is_lost(node),
                anonymous=_anonymous_volumes(view, claims),
                services=tuple(sorted(services)),
                is_member=any(group_of(view, task.service_spec) for task in tasks),
            )


def _anonymous_volumes(view: View, claims: list[VolumeClaim]) -> tuple[str, ...]:
    names: set[str] = set()
    for claim in claims:
        adopted = adopted_volumes(view, view.service_named(claim.service))
        if adopted is not None and adopted.node_id == claim.node_id:
            names.update(adopted.names.values())
    return tuple(sorted(names))


def _is_starting(task: Task) -> bool:
    """Whether the task is being started now, rather than waiting in a crash loop."""
    is_worked_on = TaskState.PREPARING <= task.status.state <= TaskState.STARTING
    return is_worked_on and task.desired_state > TaskState.READY and not task.status.err


def _late(view: View, volume: str, node: NodeID, claims: list[VolumeClaim]) -> Iterator[Task]:
    for task in (*view.tasks_of_node(node), *_pending(view, claims), *_adopting(view)):
        is_late = task.wanted and task.status.state not in (
            TaskState.RUNNING,
            TaskState.COMPLETE,
        )
        if parse_cause(task.status.err).kind is Why.WAITS_FOR_PATH:
            continue  # it starts only after the user's next step
        if is_late and volume in mounted_volumes(view, task, node):
            yield task


def _adopting(view: View) -> list[Task]:
    return [
        t for t in view.pending_tasks() if adopted_volumes(view, view.service(t.service_id))
    ]


def _pending(view: View, claims: list[VolumeClaim]) -> list[Task]:
    slots = {(claim.service, claim.slot) for claim in claims}
    return [
        task for task in view.pending_tasks() if (task.service_spec.name, task.slot) in slots
    ]


def moving_services(view: View, volume: str, source: NodeID) -> list[Service]:
    """Return the services that a move of the volume stops, and starts on its target."""
    users = (view.service(task.service_id) for task in users_of(view, (volume,), source))
    found = {
        service.id: service
        for user in filter(None, users)
        for service in (user, *linked_services(view, user.spec))
    }
    return list(found.values())


def awaited_reboot(view: View, request: HoldRequest) -> str:
    """Return the reboot that a move between these nodes must wait for, or ""."""
    queued = unfinished_turns(view)
    for node in (find_node(view, name) for name in (request.target, request.source) if name):
        if node.id in queued:
            return f"the rolling reboot of {node.name} (see `shoal node reboot --status`)"
        if is_shutting_down(view, node.id):
            return f"node {node.name}, which is shutting down or rebooting"
    return ""


def switching_volumes(view: View) -> Iterator[str]:
    """Yield the volumes that are getting the files of another version of PostgreSQL."""
    for record in view.all_keyed(DataUpgrades):
        work = awaited_work(view, record.app)
        if work is not None and (work.job, work.stage) == (record.job, Stage.SWAP):
            yield from (name for s in record.switches for name in (s.volume, s.copy, s.source))


def new_hold(view: View, request: HoldRequest, name: str, now: datetime) -> VolumeHold:
    """Create a volume hold; refuse a move that would separate a service from its data."""
    volumes = request.volumes
    if not 0 < len(volumes) <= MAX_VOLUMES or not all(
        0 < len(volume) < 256 for volume in volumes
    ):
        raise InvalidArgument(f"name 1 to {MAX_VOLUMES} volumes", field="Volumes")
    source, target = (
        find_node(view, node) if node else None for node in (request.source, request.target)
    )
    if source is target:
        raise InvalidArgument("source and target must be different nodes", field="Target")
    hold = VolumeHold(
        id=VolumeHold.id_for(name),
        created_at=now,
        volumes=volumes,
        source=source.id if source is not None else None,
        target=target.id if target is not None else None,
        until=now + HOLD_TIME,
    )
    for volume in volumes:
        check_only_primary(view, volume, hold.nodes)
        _check_no_upgrade(view, volume, is_written=source is None)
    for other in view.all_keyed(VolumeHold):
        if _overlap(hold, other):
            raise Conflict(
                f"another command copies volume {other.volumes[0]}; if it was killed, try again"
                f" in {HOLD_TIME.seconds} s"
            )
    if source is not None and target is not None:
        if reboot := awaited_reboot(view, request):
            raise Conflict(f"nothing was moved: a move must wait for {reboot}")
        _check_source(view, volumes, source, target)
        _check_target(view, volumes, source, target)
    return hold


def _check_no_upgrade(view: View, volume: str, *, is_written: bool) -> None:
    if volume in switching_volumes(view):
        raise Conflict(f"volume {volume} is changing its version of PostgreSQL: wait for that")
    for record in view.all_keyed(DataUpgrades) if is_written else ():
        for kept in (kept for kept in record.copies if kept.switch.copy == volume):
            if not report_of(view, kept.switch.node_id).lacks(volume):
                raise FailedPrecondition(
                    f"volume {volume} keeps the files of another version of PostgreSQL:"
                    f" `{rollback_command(record.app, kept.version)}` returns to them, and"
                    " gives up all later writes"
                )


def _check_source(view: View, volumes: tuple[str, ...], source: Node, target: Node) -> None:
    waiting = _pending(view, _claims(view, volumes, source.id))
    for task in (*users_of(view, volumes, source.id), *waiting):
        service, pinned = task.service_spec.name, set(pinned_volumes(view, task))
        pinned |= anonymous_volumes(view, task, source.id)
        if not task.slot or mounted_volumes(view, task, source.id) & {*volumes} - pinned:
            raise FailedPrecondition(
                f"service {service} cannot move with it: it is global, has"
                " shoal.volumes.pin=false, or names the volume after its node. Stop it first"
            )
        pinned |= volumes_of_linked_tasks(view, task, source.id)
        _check_host_paths(view, task, target)
        left = [name for name in pinned if not _is_only_on(view, name, target.id, source.id)]
        if rest := set(left).difference(volumes):
            rest |= set(moving_together(view, rest, source.id)).difference(volumes)
            raise FailedPrecondition(
                f"service {service} needs all its volumes on one node: also move"
                f" {' '.join(sorted(rest))}"
            )


def _check_host_paths(view: View, task: Task, target: Node) -> None:
    """Refuse to move a scheduled task that a host path pins to another node."""
    spec = current_spec(view, task)
    for pin in pins_of(view, spec) if task.wanted and task.node_id is not None else ():
        if pinned_node(view, spec, pin) != target.id:
            raise FailedPrecondition(
                f"service {spec.name} is pinned by the host path {pin.path}, which this command"
                f" does not copy. Scale it to 0, copy that path to {target.name} (rsync -a)"
                " and move the volumes; before you scale it up,"
                f" {leave_step(view, spec, pin).clause}"
            )


def _is_only_on(view: View, volume: str, target: NodeID, source: NodeID) -> bool:
    """Whether a volume is already on the target node and no longer on the source."""
    is_on_source = _claims(view, (volume,), source) or volume in report_of(view, source).local
    return volume in report_of(view, target).local and not is_on_source


def _check_target(view: View, volumes: tuple[str, ...], source: Node, target: Node) -> None:
    host = target.name
    for claim in _claims(view, volumes, target.id):
        if view.service_named(claim.service) is not None:
            raise FailedPrecondition(
                f"{claim.service}.{claim.slot} has its own volume {claim.volume} on {host}"
            )
    for claim in _claims(view, volumes, source.id):
        if (service := view.service_named(claim.service)) is None:
            continue
        if target.spec.availability != Availability.ACTIVE:
            raise FailedPrecondition(
                f"{host} accepts no tasks: its availability is {target.spec.availability}"
            )
        for spec in (other.spec for other in (service, *linked_services(view, service.spec))):
            if not meets_constraints(spec, target):
                raise FailedPrecondition(
                    f"the constraints of service {spec.name} rule out {host}: change them first"
                )


def find_hold(view: View, name: str) -> VolumeHold:
    hold = view.keyed(VolumeHold, name)
    if hold is None:
        raise NotFound("the hold on the volume has expired, and its services have not moved")
    return hold


def status_of(view: View, hold: VolumeHold) -> HoldStatus:
    users = [task for node in hold.nodes for task in users_of(view, hold.volumes, node)]
    times = (stop_time(view, task.service_spec).total_seconds() for task in users)
    return HoldStatus(
        id=hold.name,
        stopped=hold.stopped,
        stop_seconds=max(times, default=0),
        waits_for=_awaited_stop(view, users[0]) if users else "",
    )


def _awaited_stop(view: View, task: Task) -> str:
    name = task.service_spec.name
    if task.node_id is None or (node := view.node(task.node_id)) is None:
        return f"service {name} to stop"
    if is_lost(node):
        return (
            f"node {node.name}, which does not respond, to stop service {name}. Bring it back,"
            " or press Ctrl-C to give up"
        )
    seconds = stop_time(view, task.service_spec).total_seconds()
    return f"service {name} to stop on {node.name}, which may take {seconds:.0f} s"


def stopped_hold(view: View, name: str) -> VolumeHold:
    """Return a hold whose tasks have all stopped, so its volumes can be copied."""
    hold = find_hold(view, name)
    if not hold.stopped or any(users_of(view, hold.volumes, node) for node in hold.nodes):
        raise FailedPrecondition(f"tasks still use volume {', '.join(hold.volumes)}")
    if any(
        other.id != hold.id and _overlap(hold, other) for other in view.all_keyed(VolumeHold)
    ):
        raise Conflict("another command has begun to copy the volume at the same moment")
    return hold


def finish(view: View, hold: VolumeHold, now: datetime) -> Group:
    """Release a hold, and pin the copied volumes' services to the target node."""
    target = view.node(hold.target) if hold.target is not None else None
    if target is None:
        return Group((Delete(hold),), "volume read")
    source = hold.source or _lost_host(view, hold)
    claims = _claims(view, hold.volumes, source)
    moved = (
        Update(replace(claim, node_id=target.id, hostname=target.name)) for claim in claims
    )
    anonymous = list(_anonymous_names(view, hold, target))
    followed = {name for _, names in anonymous for name in names.values()}
    left = (
        copy
        for claim in claims
        if claim.volume not in followed  # `replacing` records those
        for copy in outdated_copies.left_behind(claim, target.name, now)
    )
    # A task on a down node would keep running with the old copy when the node returns.
    stale = {task.id: task for task in users_of(view, hold.volumes, source)} if source else {}
    stale |= {t.id: t for service, _ in anonymous for t in view.tasks_of_service(service.id)}
    why = "its service uses another copy of its volume"
    changes = (
        *moved,
        *stop((task for task in stale.values() if task.node_id), why, now),
        *outdated_copies.recording(view, left),
        *(
            change
            for service, names in anonymous
            for change in replacing(view, service, target, names, now)
        ),
        *map(Delete, outdated_copies.records_of(view, target.id, hold.volumes)),
        *_no_longer_empty(view, hold, target.id),
        Delete(hold),
    )
    return Group(changes, "volume moved" if hold.source else "volume restored")


def _no_longer_empty(view: View, hold: VolumeHold, target: NodeID) -> Iterator[Change]:
    """End the wait for the data of restored volumes; one that has only moved stays empty."""
    is_move = hold.source is not None and not is_lost(view.node(hold.source))
    for record in view.all_keyed(UnfinishedRestore):
        copied = [
            e
            for e in record.empty
            if e.volume in hold.volumes
            if e.node_id in hold.nodes or (not is_move and _is_absent(view, e))
        ]
        if copied:
            moved = (replace(e, node_id=target) for e in copied if is_move)
            rest = (e for e in record.empty if e not in copied)
            yield Update(replace(record, empty=(*rest, *moved)))


def _is_absent(view: View, empty: EmptyVolume) -> bool:
    node = empty.node_id
    return is_lost(view.node(node)) or report_of(view, node).lacks(empty.volume)


def _anonymous_names(
    view: View, hold: VolumeHold, target: Node
) -> Iterator[tuple[Service, dict[str, str]]]:
    """Yield services with the anonymous volumes they will use on the target, by path."""
    copies = outdated_copies.records_of(view, target.id, hold.volumes)
    for service in view.services():
        names = {c.path: c.volume for c in copies if c.path and c.service == service.spec.name}
        record = view.keyed(AnonymousVolumes, service.id)
        if record is not None and record.node_id != target.id:
            awaited = awaited_volumes(view, service, record)
            is_left = record.node_id == hold.source or is_lost(view.node(record.node_id))
            moved = {*hold.volumes} & {*(record.names.values() if is_left else awaited)}
            kept = {*moved, *awaited} if moved else set()  # it goes on waiting for the others
            names |= {at: name for at, name in record.names.items() if name in kept}
        elif record is not None and names:
            names = {**record.names, **names}
        if names:
            yield service, names


def _lost_host(view: View, hold: VolumeHold) -> NodeID | None:
    """Return the lost node whose volume a restore replaces, if any.

    None if the target node already has a claim on one of the volumes.
    """
    claims = [claim for claim in view.all_keyed(VolumeClaim) if claim.volume in hold.volumes]
    if any(claim.node_id == hold.target for claim in claims):
        return None
    for claim in claims:
        if is_lost(view.node(claim.node_id)):
            return claim.node_id
    return None


def _claims(view: View, volumes: tuple[str, ...], node: NodeID | None) -> list[VolumeClaim]:
    return [c for c in view.all_keyed(VolumeClaim) if c.node_id == node and c.volume in volumes]


def _overlap(one: VolumeHold, other: VolumeHold) -> bool:
    return bool({*one.nodes} & {*other.nodes} and {*one.volumes} & {*other.volumes})
