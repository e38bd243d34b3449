"""Volume claims: records the node on which each slot has used its local volumes. Pure.

Claims follow the tasks that have started, not the scheduler's choices. So a rejected task
claims nothing. Tasks of global services need no claim, because they are bound to their node.
The claims of a replicated volume always name its primary. `anonymous_claims` says when an
anonymous volume has one.

COMPAT(stored 0.1): A leader of 0.1 wrote no claims, but the tasks that it has placed count.
"""

from collections.abc import Iterable, Iterator
from datetime import datetime
from functools import cache

from msgspec.structs import replace

from manager.orchestration.scheduler.outdated_copies import left_behind, recording
from manager.state.keyed_changes import put
from manager.state.view import View
from manager.state.writer_handover import has_started
from shoal.model import shoal_labels
from shoal.model.apps.lifecycle import is_temporary
from shoal.model.changes import NOTHING, Change, Decision, Delete, Group
from shoal.model.ids import IdSource, NodeID, ServiceID
from shoal.model.nodes.plugins import SHARED, reported, short_name
from shoal.model.objects import Node, Service, Task
from shoal.model.replication.records import ReplicatedVolume
from shoal.model.services.constraints import first_unmet, parse_all
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import Availability, NodeState
from shoal.model.volumes.local_volumes import IsShared, is_named_by_node, volumes_of_task
from shoal.model.volumes.locations import (
    AnonymousVolumes,
    NodeVolumes,
    OutdatedCopy,
    VolumeClaim,
    VolumeReport,
    claim_name,
)


def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Update a service's volume claims, dropping those on abandoned nodes."""
    del ids
    service = view.service(ServiceID(key))
    if service is None or is_temporary(service.spec.labels):
        return NOTHING
    stored = {record.id: record for record in view.all_keyed(VolumeClaim, service.spec.name)}
    changes: list[Change] = []
    copies: list[OutdatedCopy] = []
    for claim in _newest((*stored.values(), *_claims_of_tasks(view, service, now))):
        before = stored.get(claim.id)
        if (volume := view.keyed(ReplicatedVolume, claim.volume)) is not None:
            changes += [] if claim is before else [put(view, _at_primary(volume, claim))]
        elif is_abandoned(view, service.spec, claim.node_id, claim.hostname):
            changes += [Delete(before)] if before is not None else []
            copies += left_behind(before, "", now) if before is not None else []
        elif claim is not before:
            changes.append(put(view, claim))
            if before is not None and claim.node_id != before.node_id:
                copies += left_behind(before, claim.hostname, now)
    reason = "record a volume's host"
    if copies:  # one group, or a leader change could lose the copy's record
        return Decision(groups=(Group((*changes, *recording(view, copies)), reason),))
    return Decision(groups=tuple(Group((change,), reason) for change in changes))


def _newest(claims: Iterable[VolumeClaim]) -> Iterable[VolumeClaim]:
    newest: dict[str, VolumeClaim] = {}
    for claim in claims:
        if claim.id not in newest or newest[claim.id].task_created_at < claim.task_created_at:
            newest[claim.id] = claim
    return newest.values()


def _at_primary(volume: ReplicatedVolume, claim: VolumeClaim) -> VolumeClaim:
    node = volume.record.primary
    return replace(claim, node_id=node, hostname=volume.hostnames.get(node, node))


def delete_unused(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Delete a removed service's claims once their volume or node is gone too."""
    del now, ids
    if view.service_named(key) is not None:
        return NOTHING
    gone = (claim for claim in view.all_keyed(VolumeClaim, key) if _is_gone(view, claim))
    return Decision(
        groups=tuple(Group((Delete(claim),), "its volume is gone") for claim in gone)
    )


def _is_gone(view: View, claim: VolumeClaim) -> bool:
    if view.keyed(ReplicatedVolume, claim.volume) is not None:
        return False
    if view.node(claim.node_id) is None:
        return True
    known = view.keyed(NodeVolumes, claim.node_id)
    if known is None or is_named_by_node(claim.volume):
        return False
    return known.report.lacks(claim.volume)


def _claims_of_tasks(view: View, service: Service, now: datetime) -> Iterator[VolumeClaim]:
    is_shared = shared_plugins(view)
    for task in view.tasks_of_service(service.id):
        for volume in volumes_of_task(task, service.spec, is_shared):
            node = view.node(task.node_id) if task.node_id is not None else None
            if node is None or volume in report_of(view, node.id).other:
                continue
            if task.slot and has_started(task):
                yield claim_of(service, task, volume, node, now)


def claim_of(
    service: Service, task: Task, volume: str, node: Node, now: datetime
) -> VolumeClaim:
    """Return the claim that ties a task's slot to the node of its volume."""
    return VolumeClaim(
        id=VolumeClaim.id_for(claim_name(service.spec.name, task.slot, volume)),
        updated_at=now,
        service=service.spec.name,
        slot=task.slot,
        volume=volume,
        node_id=node.id,
        hostname=node.name,
        task_created_at=task.created_at,
    )


def awaited_volumes(
    view: View, service: Service, record: AnonymousVolumes | None
) -> dict[str, VolumeClaim]:
    """Return the claims of a service's anonymous volumes: it does not start without them."""
    names = record.names.values() if record is not None else ()
    claims = (view.keyed(VolumeClaim, claim_name(service.spec.name, 1, name)) for name in names)
    return {claim.volume: claim for claim in claims if claim is not None}


def shared_plugins(view: View) -> IsShared:
    """Return a predicate: whether a volume plugin reports `global` scope."""
    return cache(
        lambda name: any(short_name(name) in reported(n, SHARED) for n in view.nodes())
    )


def report_of(view: View, node: NodeID) -> VolumeReport:
    """Return the volumes that a node has reported."""
    known = view.keyed(NodeVolumes, node)
    return known.report if known is not None else VolumeReport()


def meets_constraints(spec: ServiceSpec, node: Node) -> bool:
    """Whether the placement constraints of a spec allow a node."""
    placement = spec.task_template.placement
    return placement is None or first_unmet(parse_all(placement.constraints), node) is None


def can_abandon(spec: ServiceSpec, node: Node | None) -> bool:
    """Whether a node is removed, down, drained, or ruled out by the service's constraints."""
    return (
        node is None
        or node.state is NodeState.DOWN
        or node.spec.availability == Availability.DRAIN
        or not meets_constraints(spec, node)
    )


def is_abandoned(view: View, spec: ServiceSpec, node: NodeID, hostname: str) -> bool:
    """Whether a service has abandoned its volumes on a node.

    The label alone is not enough: a forgotten label, or one restored by a rollback, must not
    move a service off a healthy node.
    """
    hosts, known = shoal_labels.abandoned_hosts(spec.labels), view.node(node)
    names = (node, hostname, known.hostname if known is not None else "")
    return any(name.lower() in hosts for name in names) and can_abandon(spec, known)
