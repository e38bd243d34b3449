"""Plans `shoal volume move` and `shoal volume promote`, which choose another primary."""

from collections.abc import Iterator

from manager.cluster_objects.lookup import find_node
from manager.orchestration.replication.groups import VolumeGroup, group_of
from manager.orchestration.replication.nodes import copy_on, why_not_for_copies, why_not_primary
from manager.orchestration.replication.older_copies import is_older
from manager.orchestration.replication.rules import has_lost_primary
from manager.orchestration.scheduler.replicated_volumes import hostname_of
from manager.orchestration.scheduler.volume_advice import is_lost
from manager.state.view import View, is_confirmed
from manager.volumes.replication.requests import (
    RequestPlan,
    check_usable,
    find_replicated,
    pending_request,
    request_for,
    stop_effect,
)
from shoal.model.api.replicated_volumes import MoveRequest, PromoteRequest
from shoal.model.errors import FailedPrecondition, InvalidArgument
from shoal.model.formats.wording import utc_text
from shoal.model.objects import Node
from shoal.model.replication.records import ReplicatedVolume
from shoal.model.replication.reports import CopyState
from shoal.model.replication.requests import Action


def plan_move(view: View, request: MoveRequest) -> RequestPlan:
    """Plan a swap of roles, for the named volumes and those that share a service with them."""
    target = _node(view, request.to, "To")
    for name in request.volumes:
        if view.keyed(ReplicatedVolume, name) is None:
            raise FailedPrecondition(
                f"volume {name} is not replicated, so it cannot move with replicated volumes:"
                " first run `shoal volume replicate` for it"
            )
    group, plan = group_of(view, request.volumes), RequestPlan(node=target.name)
    volumes = group.volumes
    names = [volume.name for volume in volumes]
    for volume in volumes:
        check_usable(view, volume, repeats=Action.MOVE)
    moving = [volume for volume in volumes if volume.record.primary != target.id]
    if not moving and not any(pending_request(view, name) for name in names):
        plan.effects.append(f"Nothing to move: {', '.join(names)} is on {plan.node}")
        return plan
    if moving:
        _check_target(view, group, target)
    for volume in volumes:
        plan.add(request_for(volume.name, Action.MOVE, uid=volume.record.uid, node=target.id))
    for volume in moving:
        plan.effects += _copy_effect(volume, target)
    plan.effects += stop_effect(view, [v.name for v in moving], "for a few seconds")
    return plan


def _node(view: View, text: str, field: str) -> Node:
    if not text:
        raise InvalidArgument("name a node", field=field)
    return find_node(view, text)


def _check_target(view: View, group: VolumeGroup, target: Node) -> None:
    sizes = {volume.name: volume.record.size for volume in group.volumes}
    why = why_not_primary(view, target, group.specs)
    if why := why or why_not_for_copies(view, target, sizes, ()):
        raise FailedPrecondition(
            f"volume {group.volumes[0].name} cannot move to {target.name}: {why}"
        )


def _copy_effect(volume: ReplicatedVolume, target: Node) -> Iterator[str]:
    record, host = volume.record, target.name
    if target.id not in record.copies:
        yield (
            f"{host} first gets a copy of {volume.name}, while its services run. Until that is"
            " complete, only one copy is current."
        )
    elif target.id not in record.current:
        yield f"The copy of {volume.name} on {host} must first catch up."


def plan_promotion(view: View, request: PromoteRequest) -> RequestPlan:
    """Plan to use a copy that may lack writes; refuse it while a current copy can be used."""
    node = _node(view, request.node, "Node")
    named = [find_replicated(view, name).name for name in request.volumes]
    plan = RequestPlan(node=node.name)
    for volume in group_of(view, named).volumes:
        is_in_use = is_confirmed(view, volume) and volume.record.primary == node.id
        if is_in_use and not is_older(view, node.id, volume.record):
            plan.effects.append(f"The copy of {volume.name} on {plan.node} is in use already.")
            continue
        _check_promotable(view, volume, node)
        plan.add(request_for(volume.name, Action.PROMOTE, uid=volume.record.uid, node=node.id))
        plan.effects.append(_loss(view, volume, node))
    if plan.volumes:
        plan.effects.append(
            "Shut the other node down first: if it still runs without a connection to the"
            " managers, it goes on accepting writes. When it returns, its copy is overwritten."
        )
    return plan


def _check_promotable(view: View, volume: ReplicatedVolume, node: Node) -> None:
    record, host = volume.record, node.name
    report = copy_on(view, node.id, record)
    if is_lost(node):
        raise FailedPrecondition(f"{host} is down: choose a copy on a node that is up")
    if report is None:
        raise FailedPrecondition(f"{host} has no copy of {volume.name}: see `shoal volume ls`")
    if not report.is_complete:
        raise FailedPrecondition(
            f"the copy of {volume.name} on {host} is incomplete, because it was still catching"
            " up: bring the other node back, or restore the volume from a backup"
        )
    own = copy_on(view, record.primary, record)
    has_failed = own is not None and own.state is CopyState.FAILED
    if is_confirmed(view, volume) and not (has_failed or has_lost_primary(view, record)):
        raise FailedPrecondition(
            f"volume {volume.name} works on {hostname_of(view, volume, record.primary)}. To use"
            f" {host} without losing a write, run `shoal volume move`"
        )


def _loss(view: View, volume: ReplicatedVolume, node: Node) -> str:
    subject = f"The copy of {volume.name} on {node.name}"
    if not is_confirmed(view, volume):
        return f"{subject} may be stale: writes that only the other copy has are lost for good."
    if is_older(view, node.id, volume.record):
        return (
            f"{subject} has returned to an earlier state: all later writes are lost for good."
        )
    if node.id in volume.record.current:
        return f"{subject} is current."
    since = f" since {utc_text(volume.stale_since)}" if volume.stale_since else ""
    return f"{subject} is stale{since}: all later writes are lost for good."
