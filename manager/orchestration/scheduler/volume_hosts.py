"""Finds the nodes that have the data of a task's local volumes. Pure.

A slot that has used a volume returns to that node, or waits. A slot new to a volume prefers
nodes where its own service uses it, then where other services do, then any node that reports
it. It gets a new volume only if its spec excludes all of these nodes.

No task goes to a node whose copy of its volume is outdated. Tasks with a replicated volume go
to its primary.

Replicas share a node's volume only with the label `shoal.volumes.share`: Swarm stacks rely on
replicas being spread, each with its node's own volume.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence, Set
from shlex import join

from manager.orchestration.scheduler.outdated_copies import outdated_copies
from manager.orchestration.scheduler.path_pins import written_paths
from manager.orchestration.scheduler.replicated_volumes import (
    advice,
    hostname_of,
    is_being_deleted,
    replicated,
    why_unavailable,
)
from manager.orchestration.scheduler.volume_advice import VolumeAdvice, volume_advice
from manager.orchestration.scheduler.volume_claims import (
    awaited_volumes,
    can_abandon,
    is_abandoned,
    meets_constraints,
    report_of,
    shared_plugins,
)
from manager.orchestration.scheduler.volume_holds import anonymous_volumes, why_held
from manager.state.view import View, adopted_volumes, is_shutting_down
from manager.state.writer_handover import former_writer
from shoal.model.host_paths import host_paths
from shoal.model.ids import NodeID
from shoal.model.objects import Node, Task
from shoal.model.replication.records import ReplicatedVolume
from shoal.model.shoal_labels import SHARE_VOLUMES, is_on
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import Availability, TaskState
from shoal.model.stored_causes import StoredCause, Why
from shoal.model.volumes.local_volumes import (
    is_named_by_node,
    local_volumes,
    volume_mounts,
    volumes_of_task,
)
from shoal.model.volumes.locations import VolumeClaim, claim_name

HostsByVolume = Mapping[str, frozenset[NodeID]]
_NAMED_HOSTS = 3


class VolumeHosts:
    """Volume locations during one scheduling pass, including tasks about to start."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._is_shared = shared_plugins(view)
        self._outdated = outdated_copies(view)
        self._hostnames = {
            volume.record.primary: hostname_of(view, volume, volume.record.primary)
            for volume in view.all_keyed(ReplicatedVolume)
        }
        self._reported = defaultdict[str, set[NodeID]](set)
        self._used = defaultdict[str, defaultdict[str, set[NodeID]]](lambda: defaultdict(set))
        self._occupied = defaultdict[tuple[str, str], set[NodeID]](set)
        self._specs = defaultdict[str, list[ServiceSpec]](list)
        for node in view.nodes():
            self._hostnames[node.id] = node.name
            for volume in report_of(view, node.id).local:
                is_old = (node.id, volume) in self._outdated
                if not is_old and not is_being_deleted(view, node.id, volume):
                    self._reported[volume].add(node.id)
        for claim in view.all_keyed(VolumeClaim):
            self._hostnames.setdefault(claim.node_id, claim.hostname)
            if (self._host_of(claim), claim.volume) not in self._outdated:
                self._used[claim.volume][claim.service].add(self._host_of(claim))
        for service in view.services():
            volumes = local_volumes(service.spec, self._is_shared)
            for volume in volumes:
                self._specs[volume].append(service.spec)
            for task in view.tasks_of_service(service.id) if volumes else ():
                if task.wanted and not task.ended:
                    self.add(task)

    def add(self, task: Task) -> None:
        """Record a task's volumes as used on its node, or the node it waits for."""
        service = task.service_spec.name
        for volume in pinned_volumes(self._view, task) if task.slot else ():
            host = task.node_id or self._claimed_host(task, volume)
            if host is not None and host in self._hostnames:
                self._used[volume][service].add(host)
                self._occupied[volume, service].add(host)

    def required(self, task: Task, *, spreads: bool) -> HostsByVolume:
        """Return, for each existing volume, the nodes on which the task may use it.

        `spreads`: its spec asks for replicas on different nodes, each with its own volume.
        """
        volumes = pinned_volumes(self._view, task)
        found = {name: self._hosts_with(name, task, spreads=spreads) for name in volumes}
        required = {volume: hosts for volume, hosts in found.items() if hosts}
        # Anonymous volumes without a claim pin a task only while their node can run it or is
        # rebooting.
        service = self._view.service(task.service_id)
        if service is None or (adopted := adopted_volumes(self._view, service)) is None:
            return required
        if all(adopted.node_id in at for at in required.values()):
            spec, node = current_spec(self._view, task), self._view.node(adopted.node_id)
            is_usable = not can_abandon(spec, node) or _is_expected_back(self._view, spec, node)
            if is_usable and not self.why_outdated(task, adopted.node_id):
                required |= dict.fromkeys(adopted.names.values(), frozenset({adopted.node_id}))
        claims = awaited_volumes(self._view, service, adopted).values()
        return required | {claim.volume: frozenset({self._host_of(claim)}) for claim in claims}

    def why_outdated(self, task: Task, node: NodeID) -> StoredCause | None:
        """Return why a node's copy of the task's volume is outdated, if one is."""
        for volume in pinned_volumes(self._view, task) if self._outdated else ():
            if (copy := self._outdated.get((node, volume))) is not None:
                where = join((volume, "--node", self._hostnames[node]))
                return Why.OUTDATED_COPY(
                    volume,
                    f"on {self._hostnames[node]} is an outdated copy, since service"
                    f" {copy.service} moved to {copy.moved_to}; to use its old data: shoal"
                    f" volume use {where}; to delete that data and start with an empty volume:"
                    f" shoal volume rm {where}",
                )
        return None

    def preferred(self, task: Task, nodes: Sequence[Node]) -> Sequence[Node]:
        """Return the nodes that also suit the other services using the task's volumes."""
        for volume in pinned_volumes(self._view, task):
            for spec in self._specs[volume]:
                if spec.name == task.service_spec.name:
                    continue
                nodes = [node for node in nodes if meets_constraints(spec, node)]
                for other in local_volumes(spec, self._is_shared):
                    if hosts := self._in_use(other) or self._reported[other]:
                        nodes = [node for node in nodes if node.id in hosts]
        return nodes

    def explain(
        self, task: Task, required: HostsByVolume, refusals: Mapping[NodeID, StoredCause | None]
    ) -> StoredCause:
        """Explain why a task waits and how to unblock it.

        `refusals` says why each node that has all the task's volumes cannot run it.
        """
        adopted = adopted_volumes(self._view, self._view.service(task.service_id))
        paths = {name: f" ({path})" for path, name in adopted.names.items()} if adopted else {}
        titles = {name: name + paths.get(name, "") for name in required}
        places = [(self._hostnames[node], refusals[node]) for node in sorted(refusals)]
        if len(places) > _NAMED_HOSTS:
            places[_NAMED_HOSTS:] = [(f"{len(places) - _NAMED_HOSTS} more", None)]
        if Why.REBOOTING() in refusals.values():
            fix = Why.STARTS_AFTER_REBOOT()
        elif volumes := replicated(self._view, required):
            fix = Why.OTHER(advice(self._view, volumes[0]))
        else:
            fix = Why.OTHER(self.advice(task, required).sentence())
        if places:
            return Why.WAITS_FOR_VOLUME(", ".join(titles.values()), "", fix, tuple(places))
        apart = (
            f"{titles[name]} on {_either(self._names(at))}" for name, at in required.items()
        )
        return Why.VOLUMES_APART(detail=f"({', '.join(apart)}); {fix}")

    def advice(self, task: Task, required: HostsByVolume) -> VolumeAdvice:
        """Return the commands that help a task that waits for these volumes."""
        places = list(required.values())
        hosts = frozenset.intersection(*places) or frozenset[NodeID]().union(*places)
        names = {host: self._hostnames[host] for host in hosts}
        return volume_advice(self._view, current_spec(self._view, task), required, names)

    def _hosts_with(self, volume: str, task: Task, *, spreads: bool) -> frozenset[NodeID]:
        spec = current_spec(self._view, task)
        claimed = self._claimed_host(task, volume)
        is_plain = not replicated(self._view, (volume,))
        if is_plain and claimed is not None and self._counts(claimed, volume, spec):
            return frozenset({claimed})
        if is_named_by_node(volume):
            return frozenset()
        shares = is_on(spec.labels, SHARE_VOLUMES) and not spreads
        occupied = set() if shares else self._occupied[volume, spec.name]
        return self.known_hosts(volume, spec, occupied)

    def known_hosts(
        self, volume: str, spec: ServiceSpec, occupied: Set[NodeID] = frozenset()
    ) -> frozenset[NodeID]:
        """Return the usable nodes that already have a volume, excluding `occupied`.

        For a replicated volume that is always its primary.
        """
        if (copied := self._view.keyed(ReplicatedVolume, volume)) is not None:
            return frozenset({copied.record.primary})
        for hosts in (
            self._used[volume][spec.name],
            self._in_use(volume),
            self._reported[volume],
        ):
            usable = frozenset(
                host
                for host in hosts - occupied
                if self._counts(host, volume, spec)
                and ((node := self._view.node(host)) is None or meets_constraints(spec, node))
            )
            if usable:
                return usable
        return frozenset()

    def _counts(self, host: NodeID, volume: str, spec: ServiceSpec) -> bool:
        if volume in report_of(self._view, host).other:
            return False  # it was created with options that the spec does not show
        return not is_abandoned(self._view, spec, host, self._hostnames[host])

    def _in_use(self, volume: str) -> set[NodeID]:
        return set[NodeID]().union(*self._used[volume].values())

    def _claimed_host(self, task: Task, volume: str) -> NodeID | None:
        claim = self._view.keyed(
            VolumeClaim, claim_name(task.service_spec.name, task.slot, volume)
        )
        return self._host_of(claim) if claim is not None else None

    def _host_of(self, claim: VolumeClaim) -> NodeID:
        """Return a claim's node, or its new node ID if the host has rejoined."""
        if self._view.node(claim.node_id) is not None:
            return claim.node_id
        same = (n for n in self._reported[claim.volume] if self._hostnames[n] == claim.hostname)
        return min(same, default=claim.node_id)

    def _names(self, hosts: Iterable[NodeID]) -> list[str]:
        return sorted(self._hostnames[host] for host in hosts)


def _is_expected_back(view: View, spec: ServiceSpec, node: Node | None) -> bool:
    """Whether a node is rebooting, and the user has not sent the service away from it."""
    return (
        node is not None
        and is_shutting_down(view, node.id)
        and node.spec.availability != Availability.DRAIN
        and meets_constraints(spec, node)
        and not is_abandoned(view, spec, node.id, node.hostname)
    )


def pinned_volumes(view: View, task: Task) -> tuple[str, ...]:
    """Return the volumes that pin a task to nodes; replicated ones do whatever its labels."""
    if not (mounts := volume_mounts(task.service_spec)):
        return ()
    pinned = volumes_of_task(task, current_spec(view, task), shared_plugins(view))
    others = [mount.source for mount in mounts if mount.source not in pinned]
    return (
        (*pinned, *(volume.name for volume in replicated(view, others))) if others else pinned
    )


def has_local_data(view: View, task: Task) -> bool:
    """Whether a task has named or anonymous volumes that it must reuse."""
    return bool(
        pinned_volumes(view, task) or adopted_volumes(view, view.service(task.service_id))
    )


def why_volume_is_busy(view: View, task: Task, node: NodeID) -> StoredCause | None:
    """Return a wait reason if a copy or an earlier task still uses the volumes.

    The orchestrator only waits for the task being replaced. This also covers tasks on a node
    that was down, in a scaled-away slot, or of a service that has given the volumes up.
    """
    if held := why_held(view, task, node):
        return held
    if unavailable := why_unavailable(view, task, node):
        return Why.OTHER(unavailable)
    volumes, adopted = set(pinned_volumes(view, task)), anonymous_volumes(view, task, node)
    paths = written_paths(view, task.service_spec)
    for other in view.tasks_of_node(node) if volumes or adopted or paths else ():
        if other.service_spec.name != task.service_spec.name:
            continue
        is_held_for = task.desired_state is TaskState.READY and task.replaces == other.id
        if (
            other.wanted
            or other.ended
            or other.status.state < TaskState.ASSIGNED
            or is_held_for
        ):
            continue
        named = volumes.intersection(
            pinned_volumes(view, other) if other.slot == task.slot else ()
        )
        if shared := named or adopted:
            return Why.WAITS_FOR_TASK(other.id, f"to stop using volume {min(shared)}")
        if other.slot == task.slot and (both := paths & host_paths(other.service_spec).keys()):
            return Why.WAITS_FOR_TASK(other.id, f"to stop using host path {min(both)}")
    host = view.node(node)
    writer = former_writer(view, task, host) if host is not None else None
    return writer.wait_reason if writer is not None else None


def current_spec(view: View, task: Task) -> ServiceSpec:
    """Return the service's current spec; the task's own may have stale labels."""
    service = view.service(task.service_id)
    return service.spec if service is not None else task.service_spec


def _either(places: Sequence[str]) -> str:
    more = [f"{len(places) - _NAMED_HOSTS} more"] if len(places) > _NAMED_HOSTS else []
    return " or ".join([*places[:_NAMED_HOSTS], *more])
