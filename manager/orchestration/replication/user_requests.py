"""Carries out users' requests on replicated volumes, and ends them. Pure.

`roles` does the steps of a move; this module checks that it is possible, and notices its end.
"""

from datetime import datetime, timedelta

from msgspec.structs import replace

from manager.orchestration.replication import nodes, rules
from manager.orchestration.replication.changes import change, failing, next_epoch, removal
from manager.orchestration.replication.creation import NewVolume, create
from manager.orchestration.replication.groups import group_of, services_using
from manager.orchestration.replication.older_copies import choosing, is_older
from manager.orchestration.scheduler.replicated_volumes import (
    fresh_report,
    has_plain_volume,
    hostname_of,
)
from manager.orchestration.scheduler.volume_holds import users_of
from manager.state.view import View, is_confirmed
from shoal.model.changes import Change, Create, Decision, Delete, Group
from shoal.model.ids import IdSource
from shoal.model.replication.records import DEFAULT_SIZE, DiscardedCopy, Phase, ReplicatedVolume
from shoal.model.replication.requests import Action, VolumeRequest
from shoal.model.states import Availability

KEEP_FAILED = timedelta(hours=24)

Outcome = list[Change] | str
"""The next changes, if any, or why the request has failed."""


def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Take the next step of each open request, and delete failed ones after a day."""
    del key
    groups, requests = [], view.all_keyed(VolumeRequest)
    for request in requests:
        outcome = _step(view, request, now, ids)
        changes = [failing(request, outcome, now)] if isinstance(outcome, str) else outcome
        if not changes:
            continue
        reason = f"a user's request on volume {request.name}: {request.action}"
        groups.append(Group(tuple(changes), reason, unchanged_objects=(request.id,)))
        if any(
            isinstance(c, Create) and isinstance(c.object, ReplicatedVolume) for c in changes
        ):
            break  # the next run sees the nodes and the space that this one has taken
    ends = (request.updated_at + KEEP_FAILED for request in requests if request.error)
    wake_at = min((end for end in ends if end > now), default=None)
    return Decision(groups=tuple(groups), wake_at=wake_at)


def _step(view: View, request: VolumeRequest, now: datetime, ids: IdSource) -> Outcome:
    if request.error:
        return [Delete(request)] if now >= request.updated_at + KEEP_FAILED else []
    volume = view.keyed(ReplicatedVolume, request.name)
    if request.action is Action.REPLICATE:
        if volume is None:
            return _begin(view, request, now, ids)
        return _finish_replication(view, request, volume, now)
    if volume is None and request.action in (Action.REVERT, Action.REMOVE):
        return [Delete(request)]
    if volume is None or volume.record.uid != request.uid:
        return f"volume {request.name} was removed meanwhile"
    steps = {
        Action.REVERT: _revert,
        Action.MOVE: _move,
        Action.PROMOTE: _promote,
        Action.REMOVE: _remove,
    }
    return steps[request.action](view, request, volume, now)


def _begin(view: View, request: VolumeRequest, now: datetime, ids: IdSource) -> Outcome:
    name = request.name
    new = [NewVolume(name, request.size or DEFAULT_SIZE, dict(request.labels))]
    node = view.node(request.node) if request.node is not None else None
    if node is None or not has_plain_volume(view, node.id, name):
        return f"the node no longer has a plain volume named {name}"
    if why := nodes.obstacle(view, node, new[0].size):
        return f"node {node.name} cannot hold a copy: {why}"
    return create(view, new, node.id, Phase.CONVERTING, now, ids)


def _finish_replication(
    view: View, request: VolumeRequest, volume: ReplicatedVolume, now: datetime
) -> Outcome:
    record = volume.record
    if record.phase is Phase.REVERTING and is_confirmed(view, volume):
        return change(view, volume, replace(record, phase=Phase.REPLICATED), now)
    return [Delete(request)] if record.phase is Phase.REPLICATED and record.is_redundant else []


def _revert(
    view: View, request: VolumeRequest, volume: ReplicatedVolume, now: datetime
) -> Outcome:
    record = volume.record
    if not is_confirmed(view, volume) or record.phase is Phase.REVERTING:
        return []
    if record.phase is Phase.CREATING:
        return f"volume {volume.name} is still being created; wait, or remove it"
    if record.phase is Phase.CONVERTING:
        return [*removal(view, volume, now, keeps_directory=True), Delete(request)]
    return change(view, volume, replace(record, phase=Phase.REVERTING, successor=None), now)


def _move(
    view: View, request: VolumeRequest, volume: ReplicatedVolume, now: datetime
) -> Outcome:
    del now
    record, group = volume.record, group_of(view, (volume.name,))
    if record.primary == request.node and record.successor is None:
        return [Delete(request)]
    node = view.node(request.node) if request.node is not None else None
    if node is None or nodes.is_down(view, node.id):
        return "the node to move it to is down or was removed"
    if record.primary == node.id or not nodes.is_up(view, node.id):
        return []
    if any(view.keyed(DiscardedCopy, f"{node.id}/{v.record.uid}") for v in group.volumes):
        return []
    sizes = {member.name: member.record.size for member in group.volumes}
    why = nodes.why_not_primary(view, node, group.specs)
    if node.spec.availability == Availability.PAUSE or node.id not in record.current:
        why = why or nodes.why_not_for_copies(view, node, sizes, ())
    return f"it cannot move to {node.name}: {why}" if why else []


def _promote(
    view: View, request: VolumeRequest, volume: ReplicatedVolume, now: datetime
) -> Outcome:
    """Rule 7: only a person may take a stale or older copy, or an unconfirmed one."""
    record, node = volume.record, request.node
    if node is None or nodes.is_down(view, node):
        return "the node with that copy is down or was removed"
    if (
        node == record.primary
        and is_confirmed(view, volume)
        and not is_older(view, node, record)
    ):
        return [Delete(request)]
    report = fresh_report(view, node)
    if not nodes.is_up(view, node):
        return []
    copy = report.copy_of(record.uid) if report is not None else None
    if copy is None or not copy.is_complete:
        return (
            f"{hostname_of(view, volume, node)} has no complete copy of volume {volume.name};"
            " choose another node, or restore a backup"
        )
    phase = Phase.REPLICATED if record.phase is Phase.CREATING else record.phase
    promoted = replace(rules.promoted(record, node), phase=phase)
    chosen = choosing(view, record, next_epoch(view, volume), now)
    return [*change(view, volume, promoted, now), chosen, Delete(request)]


def _remove(
    view: View, request: VolumeRequest, volume: ReplicatedVolume, now: datetime
) -> Outcome:
    if specs := services_using(view, volume.name):
        return f"volume {volume.name} is in use by service {specs[0].name}; remove that first"
    primary = volume.record.primary
    if not nodes.is_down(view, primary) and users_of(view, (volume.name,), primary):
        return []  # tasks of a removed service are still stopping
    return [*removal(view, volume, now, keeps_directory=False), Delete(request)]
