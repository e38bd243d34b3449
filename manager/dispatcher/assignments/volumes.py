"""Builds each node's lists of claimed volumes, outdated copies and replicated volumes. Pure."""

from collections import defaultdict
from collections.abc import Iterable, Iterator

from manager.dispatcher.assignments.replication import assigned_replication
from manager.orchestration.scheduler.outdated_copies import outdated_copies
from manager.orchestration.scheduler.volume_claims import meets_constraints, shared_plugins
from manager.orchestration.scheduler.volume_nodes import node_of_copy
from manager.state.view import View, adopted_volumes
from shoal.model.api.volume_transfer import VolumeHold
from shoal.model.assignment import AssignedVolumes, ClaimedVolume, OutdatedVolume
from shoal.model.changes import Event
from shoal.model.ids import NodeID
from shoal.model.objects import Node, Service
from shoal.model.replication.history import ChosenCopy, NodeHistories
from shoal.model.replication.records import AssignedReplication, DiscardedCopy, ReplicatedVolume
from shoal.model.services.task_context import context_of_slot
from shoal.model.services.template import expand
from shoal.model.shutdowns import NodeShutdown
from shoal.model.volumes.local_volumes import local_volumes, volumes_of_slot
from shoal.model.volumes.locations import AnonymousVolumes, OutdatedCopy, VolumeClaim

_VOLUME_RECORDS = (
    *(VolumeClaim, AnonymousVolumes, OutdatedCopy, VolumeHold),
    *(ReplicatedVolume, DiscardedCopy, NodeHistories, ChosenCopy, NodeShutdown),
)


class VolumeAssignments:
    """Caches the volume assignments of all nodes, and rebuilds them after relevant changes."""

    def __init__(self) -> None:
        self._by_node: dict[NodeID, AssignedVolumes] | None = None
        self._anonymous: set[str] = set()

    def note(self, events: Iterable[Event], view: View) -> list[NodeID]:
        """Return the nodes whose volumes the events have changed since `of` returned them."""
        if (before := self._by_node) is None or not any(map(self._is_relevant, events)):
            return []
        after = self._build(view)
        return sorted(node for node in {*before, *after} if before.get(node) != after.get(node))

    def of(self, view: View, node: NodeID) -> AssignedVolumes:
        by_node = self._build(view) if self._by_node is None else self._by_node
        return by_node.get(node, AssignedVolumes())

    def _build(self, view: View) -> dict[NodeID, AssignedVolumes]:
        self._by_node = assigned_volumes(view)
        self._anonymous = {record.id for record in view.all_keyed(AnonymousVolumes)}
        return self._by_node

    def _is_relevant(self, event: Event) -> bool:
        if isinstance(event.object, Node):
            return _placement_changed(event)
        return self._concerns_volumes(event.before) or self._concerns_volumes(event.after)

    def _concerns_volumes(self, stored: object) -> bool:
        if isinstance(stored, Service):
            has_anonymous = AnonymousVolumes.id_for(stored.id) in self._anonymous
            return has_anonymous or bool(local_volumes(stored.spec, lambda _: False))
        return isinstance(stored, _VOLUME_RECORDS)


def _placement_changed(event: Event) -> bool:
    before, after = event.before, event.after
    if not isinstance(before, Node) or not isinstance(after, Node):
        return True
    return _placement(before) != _placement(after)


def _placement(node: Node) -> tuple[object, ...]:
    return node.spec, node.role, node.description, node.state, node.addr


def assigned_volumes(view: View) -> dict[NodeID, AssignedVolumes]:
    """Return the volumes of each node that has any."""
    claimed = defaultdict[NodeID, list[ClaimedVolume]](list)
    for node, volume in (*_named(view), *_anonymous(view)):
        claimed[node].append(volume)
    # A hold's target is about to receive new files, which must not be marked outdated.
    replaced = {(h.target, name) for h in view.all_keyed(VolumeHold) for name in h.volumes}
    outdated = defaultdict[NodeID, list[OutdatedVolume]](list)
    for (node, name), copy in outdated_copies(view).items():
        if (node, name) not in replaced:
            outdated[node].append(
                OutdatedVolume(name=name, service=copy.service, moved_to=copy.moved_to)
            )
    replication = assigned_replication(view)
    return {
        node: AssignedVolumes(
            claimed=tuple(claimed[node]),
            outdated=tuple(outdated[node]),
            replication=replication.get(node, AssignedReplication()),
        )
        for node in {*claimed, *outdated, *replication}
    }


def _named(view: View) -> Iterator[tuple[NodeID, ClaimedVolume]]:
    """Yield named volumes. An unused one is claimed on every eligible node."""
    is_shared = shared_plugins(view)
    for service in view.services():
        spec = service.spec
        if not local_volumes(spec, is_shared):
            continue
        claims = view.all_keyed(VolumeClaim, spec.name)
        used: set[str] = set()
        for claim in claims:
            mounted = volumes_of_slot(service, claim.slot, is_shared)
            if (source := mounted.get(claim.volume)) is None:
                continue
            used.add(source)
            if (node := node_of_copy(view, claim.node_id, claim.hostname)) is not None:
                name = expand(source, context_of_slot(service, claim.slot, node))
                yield node.id, ClaimedVolume(name=name, service=spec.name, slot=claim.slot)
        unused = [source for source in local_volumes(spec, is_shared) if source not in used]
        for node in view.nodes() if unused else ():
            for source in unused if meets_constraints(spec, node) else ():
                name = expand(source, context_of_slot(service, 0, node))
                yield node.id, ClaimedVolume(name=name, service=spec.name)


def _anonymous(view: View) -> Iterator[tuple[NodeID, ClaimedVolume]]:
    for service in view.services():
        if (record := view.keyed(AnonymousVolumes, service.id)) is None:
            continue
        is_adopted = adopted_volumes(view, service) is not None
        node = node_of_copy(view, record.node_id, record.hostname)  # its host may have rejoined
        for path, name in sorted(record.names.items()):
            yield (
                node.id if node is not None else record.node_id,
                ClaimedVolume(
                    name=name, service=service.spec.name, adopted_at=path if is_adopted else ""
                ),
            )
