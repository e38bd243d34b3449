"""Places sidecars with their owners, the services whose namespaces they join. Pure.

A sidecar's task goes to the node of its owner's task. An owner's task goes to a node that also
suits its sidecars, and moves if a sidecar cannot run on its current node.
"""

from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime

import msgspec
from msgspec.structs import replace

from manager.orchestration.scheduler.app_nodes import AppNodes
from manager.orchestration.scheduler.volume_hosts import VolumeHosts, pinned_volumes
from manager.orchestration.tasks.slots import why_it_must_leave
from manager.state.app_policies.found_data import has_found_data
from manager.state.keyed_changes import insert
from manager.state.node_fit.filters import Demand, Filter, demand_of
from manager.state.node_fit.nodeinfo import Load
from manager.state.node_fit.pipeline import refusal, relevant_filters
from manager.state.sidecars import (
    is_living,
    joined_tasks,
    linked_specs,
    owner_slot,
    slots_of,
    tasks_to_join,
)
from manager.state.slot_marks import kept_predecessor
from manager.state.view import View
from shoal.model.access import privileges
from shoal.model.access.records import DeployerSidecar
from shoal.model.changes import Change, Group, Update
from shoal.model.defaults import Mode, is_job, job_size, mode_of, replicas_of
from shoal.model.ids import NodeID, TaskID
from shoal.model.objects import Node, Service, Task
from shoal.model.services.resources import missing_resource
from shoal.model.sidecars import NamespaceOwners, is_sidecar, network_owner, owner_names
from shoal.model.spec.task import Resources
from shoal.model.states import NodeState, TaskState
from shoal.model.stored_causes import StoredCause, Why, parse_cause


class SharedSlot(msgspec.Struct, frozen=True):
    """A slot that must share a node with other slots, and the resources it needs.

    Attributes:
        task: a placeholder for the slot's next task.
        living: the slot's active tasks that have a node.
    """

    task: Task
    demand: Demand
    living: Sequence[Task]

    def is_on(self, node: Node) -> bool:
        return any(task.node_id == node.id for task in self.living)


class SidecarPlacement:
    """Sidecar placement rules for one scheduling pass; `add` records placed tasks."""

    def __init__(self, view: View, load: Load, volumes: VolumeHosts, apps: AppNodes) -> None:
        self._apps = apps
        self._view = view
        self._load = load
        self._volumes = volumes
        self._placed: dict[tuple[str, int], NodeID] = {}
        self._moved: set[TaskID] = set()

    def add(self, task: Task, node: Node) -> None:
        self._placed[task.service_id, task.slot] = node.id

    def why_owner_is_missing(self, task: Task) -> StoredCause | None:
        """Say why a sidecar lacks an owner task; without `inner` if one is coming."""
        if why := self._why_forbidden(task):
            return Why.OTHER(why)
        for name in owner_names(task.service_spec):
            owners, service = self._candidates(task, name), self._view.service_named(name)
            if any(owner.status.state >= TaskState.ASSIGNED for owner in owners):
                continue
            if service is None:
                why = "there is no such service"
            elif is_job(service.spec):
                why = "that is a job, which has no sidecars"
            elif not owners:
                why = "it has no task" + (" on this node" if task.node_id else "")
            else:
                why = owners[0].status.err
            return Why.WAITS_FOR_OWNER(name, inner=parse_cause(why) if why else None)
        return None

    def node_filter(self, task: Task) -> Filter:
        """Return the filter that keeps a task together with its owners or its sidecars."""
        is_placed_by_owner = is_sidecar(task.service_spec)
        refusals = self._without_owner(task) if is_placed_by_owner else self._unsuitable(task)
        return lambda _demand, node, _load: refusals.get(node.id)

    def suitable_nodes(self, task: Task) -> set[NodeID]:
        """Return the nodes that can run the task with all its owners and sidecars."""
        refusals = self._refusals(_members(self._view, task))
        return {node.id for node in self._view.nodes() if node.id not in refusals}

    def why_ports_are_busy(self, task: Task, node: Node) -> StoredCause | None:
        """Return a wait reason if the slot's old task still uses the owner's network.

        With start-first, this happens if the owner's new task failed and only its old one is
        left.
        """
        if not (name := network_owner(task.service_spec)):
            return None
        owners = [owner for owner in self._candidates(task, name) if owner.node_id == node.id]
        for other in self._view.tasks_of_service(task.service_id):
            is_held_for = task.desired_state is TaskState.READY and task.replaces == other.id
            stops_first = not other.wanted or other == kept_predecessor(self._view, task)
            if other.ended or other.slot != task.slot or (is_held_for and stops_first):
                continue
            if joined_tasks(self._view, other).get(name) in owners:
                return Why.WAITS_FOR_TASK(other.id, f"to stop using the network of {name}")
        return None

    def pairing(self, task: Task, node: Node, now: datetime) -> list[Change]:
        """Return the store change that records which owner tasks a sidecar joins."""
        owners = {
            name: owner.id
            for name in owner_names(task.service_spec)
            for owner in self._candidates(task, name)
            if owner.node_id == node.id
        }
        identity = NamespaceOwners.id_for(task.id)
        record = NamespaceOwners(id=identity, created_at=now, by_service=owners)
        return [insert(record)] if owners else []

    def move_owners(self, task: Task, now: datetime) -> Iterator[Group]:
        """Mark an unplaceable sidecar's owners to move, if another node suits them all."""
        roots = [
            root for member in _members(self._view, task) for root in _movable_tasks(member)
        ]
        if not roots or not all(self._is_reachable(root) for root in roots):
            return
        service = self._view.service(task.service_id)
        if service is not None and has_found_data(self._view, service):
            return
        suitable = self.suitable_nodes(task)
        target = next((root.node_id for root in roots if root.node_id in suitable), None)
        for root in roots if suitable else ():
            if root.node_id != target and root.id not in self._moved:
                self._moved.add(root.id)
                why = f"its sidecar {task.service_spec.name} cannot run on its node"
                yield Group((Update(replace(root, moves=why, updated_at=now)),), why)

    def _why_forbidden(self, task: Task) -> str:
        """Return why a deployer's sidecar may not join a privileged service.

        The API rejects such specs, but two concurrent writes can both pass that check.
        """
        spec = task.service_spec
        if not is_sidecar(spec) or self._view.keyed(DeployerSidecar, task.service_id) is None:
            return ""
        for other in () if any(privileges.of_service(spec)) else linked_specs(self._view, spec):
            if privilege := next(privileges.of_service(other), ""):
                return (
                    f"a deployer has written this service, and {other.name} has {privilege}:"
                    " an admin must remove it and create it again"
                )
        return ""

    def _candidates(self, task: Task, owner: str) -> list[Task]:
        tasks = tasks_to_join(self._view, owner, task.slot)
        return [other for other in tasks if task.node_id in (None, other.node_id)]

    def _without_owner(self, task: Task) -> Mapping[NodeID, StoredCause]:
        refusals: dict[NodeID, StoredCause] = {}
        for name in owner_names(task.service_spec):
            owners = self._candidates(task, name)
            nodes = {o.node_id for o in owners if o.status.state >= TaskState.ASSIGNED}
            for node in self._view.nodes():
                if node.id not in nodes:
                    refusals.setdefault(
                        node.id, Why.OTHER(f"its task of {name} is on another node")
                    )
        return refusals

    def _unsuitable(self, task: Task) -> Mapping[NodeID, StoredCause]:
        """Map nodes that cannot run this task's sidecars to the reason.

        If that excludes all nodes, the owner runs alone, unless a new volume would pin it
        there. An update does not leave a running sidecar behind for lack of room.
        """
        members = _members(self._view, task) if task.slot else []
        refusals = self._refusals(members)
        suitable = [node.id for node in self._view.nodes() if node.id not in refusals]
        if not suitable:
            volumes = pinned_volumes(self._view, task)
            is_new = volumes and not self._volumes.required(task, spreads=False)
            if is_new or not self._would_end_sidecar(task):
                return refusals if is_new else {}
            full = (Why.NOT_ENOUGH, Why.PORT_IN_USE)
            return {node: why for node, why in refusals.items() if why.find(*full)}
        for member in members:
            if member.task.service_id == task.service_id or is_sidecar(
                member.task.service_spec
            ):
                continue
            placed = self._placed.get((member.task.service_id, member.task.slot))
            for anchor in (placed, *(root.node_id for root in _movable_tasks(member))):
                if anchor in suitable:
                    why = Why.OTHER(f"it shares a sidecar with {member.task.service_spec.name}")
                    return {node.id: why for node in self._view.nodes() if node.id != anchor}
        return refusals

    def _would_end_sidecar(self, task: Task) -> bool:
        view = self._view
        old = view.task(task.replaces) if task.replaces is not None else None
        if old is None or not is_living(old) or why_it_must_leave(view, old) is not None:
            return False
        return any(slot.living for slot in sidecar_slots(view, task))

    def _refusals(self, members: Sequence[SharedSlot]) -> dict[NodeID, StoredCause]:
        """Map each node that cannot run all `members` together to the reason."""
        nodes, found = list(self._view.nodes()), dict[NodeID, StoredCause]()
        for member in members:
            required = self._volumes.required(member.task, spreads=False)
            for node in nodes:
                if node.id not in found and (why := self._refusal(member, node, required)):
                    found[node.id] = Why.FOR_ONE_SIDECAR(
                        member.task.service_spec.name, inner=why
                    )
        for node in nodes:
            coming = [member.demand.resources for member in members if not member.is_on(node)]
            total = Resources(
                nano_cpus=sum(resources.nano_cpus for resources in coming),
                memory_bytes=sum(resources.memory_bytes for resources in coming),
            )
            if why := missing_resource(total, self._load.available(node, generic=False)):
                found.setdefault(node.id, Why.FOR_SIDECARS(inner=why))
        return found

    def _refusal(
        self, member: SharedSlot, node: Node, required: Mapping[str, frozenset[NodeID]]
    ) -> StoredCause | None:
        demand = member.demand
        if member.is_on(node):
            demand = replace(demand, resources=Resources(), host_ports=frozenset())
        for volume, hosts in required.items():
            if node.id not in hosts:
                return Why.OTHER(f"volume {volume} is on another node")
        if self._volumes.why_outdated(member.task, node.id):
            return Why.OTHER("the node has an outdated copy of its volume")
        why = refusal(demand, node, self._load, relevant_filters(demand))
        if why or not self._apps.has_rules(member.task):
            return why
        choice = self._apps.choose(
            member.task,
            lambda other: None if other == node.id else Why.FOR_SIDECARS(),
            frozenset({node.id}) if required else None,
        )
        if choice.wait:
            return Why.OTHER(
                "its host paths, or the services that share data with it, are on another node"
            )
        return choice.filter(demand, node, self._load)

    def _is_reachable(self, task: Task) -> bool:
        """Whether the task's node is ready and connected."""
        node = self._view.node(task.node_id) if task.node_id is not None else None
        return node is not None and node.state is NodeState.READY and node.lost_since is None


def sidecar_slots(view: View, owner: Task) -> list[SharedSlot]:
    """Return the slots of the sidecars that follow a replica, except completed ones."""
    spec = owner.service_spec
    if not owner.slot or not view.sidecars_of(spec.name) or is_sidecar(spec):
        return []
    return [
        member
        for member in _members(view, owner)
        if is_sidecar(member.task.service_spec)
        if any(
            task.slot == member.task.slot and is_living(task)
            for task in view.tasks_of_service(member.task.service_id)
        )
    ]


def _members(view: View, task: Task) -> list[SharedSlot]:
    """Return the task's slot and all slots that share namespaces with it."""
    slots = [(task.service_spec.name, task.slot)]
    members = []
    for name, slot in slots:  # grows during the loop
        if (service := view.service_named(name)) is not None:
            members.append(_member(view, service, slot))
            slots += [new for new in _linked_slots(view, service, slot) if new not in slots]
    return sorted(members, key=lambda member: member.task.name)


def _linked_slots(view: View, service: Service, slot: int) -> Iterator[tuple[str, int]]:
    for owner in filter(None, map(view.service_named, owner_names(service.spec))):
        is_replicated = mode_of(owner.spec) is Mode.REPLICATED
        yield owner.spec.name, owner_slot(view, owner, slot) if is_replicated else 0
    if not slot or slot not in (slots := slots_of(view, service)):
        return
    first, step = slots.index(slot) + 1, max(replicas_of(service.spec), 1)
    for sidecar in view.sidecars_of(service.spec.name):
        spec = sidecar.spec
        count = job_size(spec).concurrent if is_job(spec) else replicas_of(spec)
        yield from ((spec.name, number) for number in range(first, count + 1, step))


def _member(view: View, service: Service, slot: int) -> SharedSlot:
    living, per_node = [], dict[NodeID, int]()
    for task in view.tasks_of_service(service.id):
        if task.node_id is None or not is_living(task):
            continue
        if task.slot == slot:
            living.append(task)
        else:
            per_node[task.node_id] = per_node.get(task.node_id, 0) + 1
    next_task = Task(
        id=TaskID(""),
        service_id=service.id,
        spec_version=service.spec_version,
        service_spec=service.spec,
        slot=slot,
    )
    return SharedSlot(next_task, demand_of(service.spec, per_node), living)


def _movable_tasks(member: SharedSlot) -> list[Task]:
    """Return a member's only task, unless it is a sidecar or already moving."""
    if is_sidecar(member.task.service_spec) or not member.task.slot or len(member.living) != 1:
        return []
    return [task for task in member.living if not task.moves]
