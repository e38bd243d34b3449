"""Which nodes can hold a copy or run a volume's services, and which of them is best. Pure."""

from collections.abc import Iterable, Mapping, Sequence

from manager.orchestration.scheduler.path_pins import pinned_node, pins_of
from manager.orchestration.scheduler.port_nodes import missing_addresses
from manager.orchestration.scheduler.replicated_volumes import has_plain_volume
from manager.orchestration.scheduler.volume_claims import is_abandoned, shared_plugins
from manager.orchestration.scheduler.volume_nodes import replication_of
from manager.state.node_fit import filters
from manager.state.node_fit.nodeinfo import Load
from manager.state.node_fit.pipeline import refusal
from manager.state.view import View, adopted_volumes, managers_in
from shoal.model.formats.units import format_size
from shoal.model.ids import NodeID
from shoal.model.objects import Node
from shoal.model.replication.records import DiscardedCopy, ReplicatedVolume, VolumeRecord
from shoal.model.replication.reports import CopyReport, CopyState, ReplicationReport
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import Availability, NodeState
from shoal.model.volumes.local_volumes import volumes_of_slot
from shoal.model.volumes.locations import VolumeClaim

Sizes = Mapping[str, int]
"""Bytes by the name of a volume."""
_LASTING_FILTERS = (filters.constraints, filters.platform, filters.plugins)
_NAMED_NODES = 5


def is_up(view: View, node: NodeID) -> bool:
    """Whether a node is ready and its agent is connected."""
    known = view.node(node)
    return known is not None and known.state is NodeState.READY and known.is_connected


def is_gone(view: View, node: NodeID) -> bool:
    """Whether a node was removed or has left the cluster."""
    known = view.node(node)
    return known is None or known.left


def is_down(view: View, node: NodeID) -> bool:
    """Whether a node is down or was removed. One that only lacks a session is not."""
    known = view.node(node)
    return known is None or known.state is NodeState.DOWN


def copy_on(view: View, node: NodeID, record: VolumeRecord) -> CopyReport | None:
    """Return what a node last reported about its copy of a volume."""
    report = replication_of(view, node)
    return report.copy_of(record.uid) if report is not None else None


def has_complete_copy(view: View, node: NodeID, record: VolumeRecord) -> bool:
    copy = copy_on(view, node, record)
    return copy is not None and copy.is_complete


def obstacle(view: View, node: Node, size: int) -> str:
    """Return why a node cannot take copies of `size` bytes now, or ""."""
    if why := filters.ready(filters.demand_of(ServiceSpec(), {}), node, Load(view)):
        return why.text
    if (report := replication_of(view, node.id)) is None:
        return "it has not reported its free disk space yet"
    if report.obstacle:
        return report.obstacle
    if size and size > (free := max(0, report.free_bytes - _promised(view, node.id, report))):
        return f"it has {format_size(free)} of free disk space, and needs {format_size(size)}"
    return ""


def _promised(view: View, node: NodeID, report: ReplicationReport) -> int:
    """Return the size of the copies that a node is making, and may not have reserved yet."""
    settled = {
        copy.record.uid
        for copy in report.copies
        if copy.is_complete or copy.state is CopyState.FAILED
    }
    records = (volume.record for volume in view.all_keyed(ReplicatedVolume))
    return sum(r.size for r in records if node in r.copies and r.uid not in settled)


def why_not_for_copies(
    view: View, node: Node, sizes: Sizes, specs: Sequence[ServiceSpec]
) -> str:
    """Return why a node cannot hold the copies of these volumes and run their services."""
    needed = 0
    for name, size in sizes.items():
        volume = view.keyed(ReplicatedVolume, name)
        if why := _conflict(view, node.id, name, volume):
            return why
        if volume is None or not (
            node.id in volume.record.copies or copy_on(view, node.id, volume.record)
        ):
            needed += size
    return obstacle(view, node, needed) or why_excluded(view, node, specs)


def _conflict(view: View, node: NodeID, name: str, volume: ReplicatedVolume | None) -> str:
    """Return what a node already has under a volume's name that is in the way, or ""."""
    if volume is not None and node in volume.record.current:
        return ""
    if has_plain_volume(view, node, name):
        return f"it has a plain volume named {name}"
    discards = [copy.discard for copy in view.all_keyed(DiscardedCopy, node)]
    uid = volume.record.uid if volume is not None else ""
    if any(discard.uid == uid for discard in discards):
        return f"it is still deleting its earlier copy of {name}"
    report = replication_of(view, node)
    for copy in report.copies if report is not None else ():
        if copy.record.uid == uid and copy.state is CopyState.FAILED:
            return f"its copy of {name} has failed: {copy.error}"
        is_other = copy.record.name == name and copy.record.uid != uid
        if is_other and not any(discard.applies_to(copy.record) for discard in discards):
            return f"it has a copy of another volume named {name}"
    return ""


def why_excluded(view: View, node: Node, specs: Iterable[ServiceSpec]) -> str:
    """Return why a node is drained or ruled out by a service's spec, or ""."""
    if node.spec.availability == Availability.DRAIN:
        return "node is drained"
    for spec in specs:
        if why := refusal(filters.demand_of(spec, {}), node, Load(view), _LASTING_FILTERS):
            return f"it cannot run service {spec.name}: {why}"
    return ""


def why_not_primary(view: View, node: Node, specs: Sequence[ServiceSpec]) -> str:
    """Like `why_excluded`, but also considers the services' addresses and other data."""
    for spec in specs:
        if address := missing_addresses(view, spec).get(node.id):
            return f"service {spec.name} publishes a port on {address}, which the node lacks"
        for rule in pins_of(view, spec):
            if pinned_node(view, spec, rule) != node.id:
                return f"service {spec.name} needs the host path {rule.path} of another node"
        for volume, hosts in _plain_volumes(view, spec).items():
            if node.id not in hosts:
                return f"service {spec.name} needs the plain volume {volume} of another node"
    return why_excluded(view, node, specs)


def _plain_volumes(view: View, spec: ServiceSpec) -> dict[str, set[NodeID]]:
    service, found = view.service_named(spec.name), dict[str, set[NodeID]]()
    anonymous = adopted.names.values() if (adopted := adopted_volumes(view, service)) else ()
    for claim in view.all_keyed(VolumeClaim, spec.name):
        if (
            service is not None
            and view.keyed(ReplicatedVolume, claim.volume) is None
            and claim.volume
            in (*volumes_of_slot(service, claim.slot, shared_plugins(view)), *anonymous)
            and not is_abandoned(view, spec, claim.node_id, claim.hostname)
        ):
            found.setdefault(claim.volume, set()).add(claim.node_id)
    return found


def only_manager(view: View) -> NodeID | None:
    """Return the manager of a cluster that has just one."""
    managers = managers_in(view)
    return next(iter(managers)) if len(managers) == 1 else None


def best_for_copies(
    view: View, sizes: Sizes, specs: Sequence[ServiceSpec], but: Iterable[NodeID]
) -> list[Node]:
    """Return the nodes that can take the second copies of these volumes, the best first.

    A cluster's only manager comes last: without it no copy can be dropped, so its loss would
    stall the volume. Then come nodes that lack the resources for a failover. Copies otherwise
    spread evenly.
    """
    excluded, manager, load = set(but), only_manager(view), Load(view)
    held = [node for v in view.all_keyed(ReplicatedVolume) for node in v.record.copies]
    demands = [filters.demand_of(spec, {}) for spec in specs]

    def rank(node: Node) -> tuple[bool, bool, int, int, str]:
        is_short = any(filters.resources(demand, node, load) for demand in demands)
        return node.id == manager, is_short, held.count(node.id), load.tasks(node.id), node.id

    others = (node for node in view.nodes() if node.id not in excluded)
    return sorted(
        (n for n in others if not why_not_for_copies(view, n, sizes, specs)), key=rank
    )


def why_no_second_node(
    view: View, sizes: Sizes, specs: Sequence[ServiceSpec], primary: NodeID
) -> str:
    """Explain why no node but the primary can hold a copy."""
    reasons = [
        f"{node.name}: {why_not_for_copies(view, node, sizes, specs)}"
        for node in view.nodes()
        if node.id != primary
    ]
    if len(reasons) > _NAMED_NODES:
        reasons[_NAMED_NODES:] = [f"{len(reasons) - _NAMED_NODES} more"]
    why = "; ".join(reasons) or "the cluster has only one node; add one with `shoal node add`"
    return f"no node can hold the second copy ({why})"
