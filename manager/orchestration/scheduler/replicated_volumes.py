"""What the scheduler knows about replicated volumes: where tasks go, and why they wait. Pure.

The record decides, never the label. A label only keeps a task pending while its volume exists
on no node, until `manager.orchestration.replication.creation` has created the record.
"""

from collections.abc import Iterable
from shlex import join

from manager.orchestration.scheduler.volume_claims import is_abandoned, report_of
from manager.orchestration.scheduler.volume_holds import mounted_volumes
from manager.orchestration.scheduler.volume_nodes import replication_of
from manager.state.view import View, incarnation_of, is_confirmed
from shoal.model.ids import NodeID
from shoal.model.objects import Task
from shoal.model.replication.records import DiscardedCopy, Phase, ReplicatedVolume
from shoal.model.replication.reports import NodeReplication, ReplicationReport
from shoal.model.states import NodeState, TaskState
from shoal.model.volumes.copies_label import labelled_volumes
from shoal.model.volumes.local_volumes import volume_mounts
from shoal.model.volumes.locations import NodeVolumes, VolumeClaim

_PHASES = {
    Phase.CREATING: "its two copies are created",
    Phase.CONVERTING: "it is converted to a replicated volume",
    Phase.REVERTING: "it is converted to a plain volume",
}


def replicated(view: View, names: Iterable[str]) -> list[ReplicatedVolume]:
    """Return the replicated volumes among these names, sorted by name."""
    found = (view.keyed(ReplicatedVolume, name) for name in sorted(set(names)))
    return [volume for volume in found if volume is not None]


def hostname_of(view: View, volume: ReplicatedVolume, node: NodeID) -> str:
    """Return the hostname of a copy's node, also after the node was removed."""
    known = view.node(node)
    return (known.hostname if known is not None else "") or volume.hostnames.get(node, node)


def is_being_deleted(view: View, node: NodeID, name: str) -> bool:
    """Whether a node's volume of this name is a copy that it has yet to delete."""
    discards = (copy.discard for copy in view.all_keyed(DiscardedCopy, node))
    return any(discard.name == name and not discard.keeps_directory for discard in discards)


def has_plain_volume(view: View, node: NodeID, name: str) -> bool:
    """Whether a node reports a volume of this name that is not a copy."""
    names, report = report_of(view, node), replication_of(view, node)
    if name not in names.local and name not in names.other:
        return False
    is_copy = report is not None and any(copy.record.name == name for copy in report.copies)
    return not is_copy and not is_being_deleted(view, node, name)


def fresh_report(view: View, node: NodeID) -> ReplicationReport | None:
    """Return a node's report, unless it came from the backup."""
    known = view.keyed(NodeReplication, node)
    return known.report if known and known.incarnation == incarnation_of(view) else None


def is_missing_on(view: View, volume: ReplicatedVolume, node: NodeID) -> bool:
    """Whether a node reports that it lacks the volume: its tasks would get an empty one."""
    report = fresh_report(view, node)
    is_gone = report is not None and report.copy_of(volume.record.uid) is None
    return is_gone and not has_plain_volume(view, node, volume.name)


def exists(view: View, name: str) -> bool:
    """Whether a volume of any kind has this name, or may have it on a node that is away."""
    return (
        view.keyed(ReplicatedVolume, name) is not None
        or any(has_plain_volume(view, node.id, name) for node in view.nodes())
        or any(_keeps(copy, name) for copy in view.all_keyed(DiscardedCopy))
        or any(c.volume == name and _has_data(view, c) for c in view.all_keyed(VolumeClaim))
        or any(_mounts(view, task, name) for task in view.tasks())
    )


def _keeps(copy: DiscardedCopy, name: str) -> bool:
    return copy.discard.name == name and copy.discard.keeps_directory


def _has_data(view: View, claim: VolumeClaim) -> bool:
    service = view.service_named(claim.service)
    if service is not None and is_abandoned(view, service.spec, claim.node_id, claim.hostname):
        return False
    known = view.keyed(NodeVolumes, claim.node_id)
    return known is None or not known.report.lacks(claim.volume)


def _mounts(view: View, task: Task, name: str) -> bool:
    """Whether an assigned task mounts a volume, which its node may not have reported yet."""
    if task.node_id is None or task.ended or task.status.state < TaskState.ASSIGNED:
        return False
    return task.wanted and name in mounted_volumes(view, task, task.node_id)


def volumes_to_create(view: View, task: Task) -> list[str]:
    """Return the task's labelled volumes that exist on no node."""
    if not volume_mounts(task.service_spec):
        return []
    return [name for name in labelled_volumes(task.service_spec) if not exists(view, name)]


def why_unavailable(view: View, task: Task, node: NodeID) -> str | None:
    """Return a wait reason if a replicated volume of the task cannot be mounted on a node."""
    names = mounted_volumes(view, task, node) if volume_mounts(task.service_spec) else set()
    for volume in replicated(view, names):
        record, waits = volume.record, f"waits for replicated volume {volume.name}"
        if not is_confirmed(view, volume) and (
            record.is_redundant or is_missing_on(view, volume, node)
        ):
            return f"{waits}: {_unconfirmed(volume)}"
        if record.phase is not Phase.REPLICATED:
            return f"{waits}: {_PHASES[record.phase]}"
        if record.successor is not None:
            return f"{waits}: it moves to {hostname_of(view, volume, record.successor)}"
        if record.primary != node:
            return f"{waits}: it is in use on {hostname_of(view, volume, record.primary)}"
    for copy in view.all_keyed(DiscardedCopy, node) if names else ():
        if copy.discard.name in names and not replicated(view, (copy.discard.name,)):
            return f"waits until the node has deleted its copy of volume {copy.discard.name}"
    return None


def advice(view: View, volume: ReplicatedVolume) -> str:
    """Return what helps a task that cannot run on its replicated volume's primary."""
    record, primary = volume.record, view.node(volume.record.primary)
    if not is_confirmed(view, volume):
        return _unconfirmed(volume)
    if primary is not None and primary.state is not NodeState.DOWN:
        move = join(("shoal", "volume", "move", volume.name, "--to", "NODE"))
        return f"see `shoal volume ls`; to move the volume: {move}"
    if record.is_redundant:
        return (
            "it fails over once the other node is up, can run the service and has current"
            " copies of all its replicated volumes; see `shoal volume ls`"
        )
    return (
        "no other copy is current; bring the node back, or use a stale copy and lose the writes"
        f" that it lacks: {_promote_command(volume)}"
    )


def _unconfirmed(volume: ReplicatedVolume) -> str:
    return (
        "the cluster was restored, and not both of its nodes have reported their copies; bring"
        " them back, or choose a copy and lose any writes that it lacks:"
        f" {_promote_command(volume)}"
    )


def _promote_command(volume: ReplicatedVolume) -> str:
    return join(("shoal", "volume", "promote", volume.name, "--node", "NODE"))
