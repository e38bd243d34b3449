"""Finds updates that need each other's room, and a node for each of their new tasks. Pure.

A *swap* is a set of slots in which each old task is in the way of a new one, and all new tasks
fit together once all old ones have stopped. An update that is in nobody's way is never part of
one: it waits for its room, and then pulls its image while its old task runs.

The search starts at one slot, gives its new task a node, and adds the slots whose old tasks are
in the way there. Each new task is charged at once, so no two count on the same room.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass

from msgspec.structs import replace

from manager.orchestration.scheduler.node_choices import NodeChoices
from manager.orchestration.scheduler.replica_limits import ReplicaCounts
from manager.orchestration.scheduler.sidecars import sidecar_slots
from manager.state.node_fit.filters import (
    Demand,
    demand_of,
    host_port,
    max_replicas,
    resources,
)
from manager.state.node_fit.nodeinfo import Usage, usage_of
from manager.state.node_fit.pipeline import refusal
from manager.state.view import View
from manager.state.writer_handover import former_writers
from shoal.model.ids import NodeID, ServiceID, TaskID
from shoal.model.objects import Node, Task
from shoal.model.spec.task import Resources

MAX_SLOTS = 100
"""A swap is written in one transaction."""
_MAX_TRIES = 8
"""How often one search adds a slot for another, which keeps it linear in the slots."""
_ROOM_FILTERS = (resources, host_port, max_replicas)


@dataclass(frozen=True, eq=False)
class WaitingSlot:
    """A slot whose old task is kept. `address_holders` have IP addresses that `new` needs."""

    old: Task
    new: Task
    address_holders: Sequence[Task] = ()


@dataclass(eq=False)
class _Member:
    """A waiting slot with its sidecars: the room that they need, and the room that they use.

    Attributes:
        counts: the tasks that count toward the service's limit per node.
        counted: the part of `counts` that is the slot's old task.
    """

    slot: WaitingSlot
    demand: Demand
    usages: Sequence[Usage]
    counts: Counter[NodeID]
    counted: Counter[NodeID]
    nodes: Sequence[Node] = ()
    tries: int = 0
    is_freed: bool = False


Swap = list[tuple[WaitingSlot, Node]]


def find_swap(view: View, choices: NodeChoices, slots: Sequence[WaitingSlot]) -> Swap:
    """Return one swap, with the node of each new task; empty if there is none."""
    return _Search(view, choices, slots).run()


class _Search:
    def __init__(self, view: View, choices: NodeChoices, slots: Sequence[WaitingSlot]) -> None:
        self._view = view
        self._load = choices.load
        members = list(_members(view, choices, slots))
        with self._without(*members):
            for member in members:
                new = member.slot.new
                own = demand_of(new.service_spec, member.counts)
                member.nodes = choices.suitable(new, own, view.nodes())
        self._candidates = {m.slot.old.id: m for m in members if m.nodes}
        self._on_node = defaultdict[NodeID, list[_Member]](list)
        for member in self._candidates.values():
            for node in dict.fromkeys(usage.node for usage in member.usages):
                self._on_node[node].append(member)

    def run(self) -> Swap:
        """Start at each slot in turn, and next at the one at which an attempt has failed.

        If that one fails by itself, it is ruled out, and the earlier attempt is repeated.
        """
        starts, started = list(reversed(self._candidates.values())), set[_Member]()
        while starts:
            first = starts[-1]
            started.add(first)
            found = self._swap_from(first) if first.slot.old.id in self._candidates else []
            if isinstance(found, _Member) and found not in started:
                starts.append(found)
            elif isinstance(found, _Member):
                del self._candidates[starts.pop().slot.old.id]
            elif found:
                return found
            else:
                starts.pop()
        return []

    def _swap_from(self, first: _Member) -> Swap | _Member:
        """Return the swap that includes this slot, or else the slot at which the search ends.

        That one finds no room, or is in a swap that only others need.
        """
        queue, stopping, nodes = [first], list[_Member](), dict[_Member, Node]()
        with ExitStack() as undo:
            for member in queue:  # grows during the loop
                found = self._room_for(member, first, queue)
                if found is None or len(queue) > MAX_SLOTS:
                    return member
                nodes[member], blockers = found
                undo.enter_context(self._without(*blockers))
                undo.enter_context(self._placed(member, nodes[member]))
                stopping += blockers
                for blocker in (blocker for blocker in blockers if blocker is not first):
                    blocker.tries += 1
                    queue.append(blocker)
        if stopping and first not in stopping:
            return stopping[-1]
        return [(member.slot, nodes[member]) for member in stopping]

    def _room_for(
        self, member: _Member, first: _Member, queue: Sequence[_Member]
    ) -> tuple[Node, list[_Member]] | None:
        """Return a node for a new task, and the further slots that must stop for it.

        The nodes that the swap already leaves come first, since they may complete it.
        """
        left = {other.slot.old.node_id for other in queue if other is not member}
        for node in sorted(member.nodes, key=lambda node: node.id not in left):
            if (blockers := self._blockers(member, node, first)) is not None:
                return node, blockers
        return None

    def _blockers(self, member: _Member, node: Node, first: _Member) -> list[_Member] | None:
        """Return the slots that must stop for a task to fit on a node; None if none help."""
        writers = (writer.task for writer in former_writers(self._view, member.slot.new, node))
        holders = {t.id for t in (*member.slot.address_holders, *writers) if t.wanted}
        if not all(self._may_stop(holder, first) for holder in holders):
            return None
        needed = [self._candidates[holder] for holder in sorted(holders)]
        needed = [other for other in needed if not other.is_freed]
        others = [
            other
            for other in self._on_node[node.id]
            if not (other.is_freed or other is member or other in needed)
            if self._may_stop(other.slot.old.id, first)
        ]
        with self._without(member, *needed, *others):
            if not self._fits(member, node):
                return None
            for other in sorted(others, key=lambda other: other is first):
                self._set_freed(other, False)
                if not self._fits(member, node):
                    self._set_freed(other, True)
                    needed.append(other)
        return needed

    def _may_stop(self, old: TaskID, first: _Member) -> bool:
        member = self._candidates.get(old)
        if member is None:
            return False
        return member.is_freed or member is first or member.tries < _MAX_TRIES

    def _fits(self, member: _Member, node: Node) -> bool:
        return refusal(member.demand, node, self._load, _ROOM_FILTERS) is None

    @contextmanager
    def _without(self, *members: _Member) -> Iterator[None]:
        """Count the room of these slots' old tasks as free."""
        present = [member for member in members if not member.is_freed]
        for member in present:
            self._set_freed(member, True)
        try:
            yield
        finally:
            for member in present:
                self._set_freed(member, False)

    def _set_freed(self, member: _Member, is_freed: bool) -> None:
        if member.is_freed is not is_freed:
            member.is_freed, sign = is_freed, -1 if is_freed else 1
            for usage in member.usages:
                self._load.count(usage, sign)
            for node, count in member.counted.items():
                member.counts[node] += sign * count

    @contextmanager
    def _placed(self, member: _Member, node: Node) -> Iterator[None]:
        with self._without(member):
            usage = self._load.claim(node, member.demand.resources, member.demand.host_ports)
        self._load.count(usage, 1)
        member.counts[node.id] += 1
        try:
            yield
        finally:
            self._load.count(usage, -1)
            member.counts[node.id] -= 1


def _members(
    view: View, choices: NodeChoices, slots: Sequence[WaitingSlot]
) -> Iterator[_Member]:
    by_service: dict[ServiceID, ReplicaCounts] = {}
    for slot in slots:
        service = slot.new.service_id
        if service not in by_service:
            reserved = choices.reserved.tasks_of(service)
            by_service[service] = ReplicaCounts(view, [slot.new], reserved)
        counts, sidecars = by_service[service], sidecar_slots(view, slot.new)
        demand = demand_of(slot.new.service_spec, counts.per_node)
        for sidecar in sidecars:
            demand = _together(demand, sidecar.demand)
        old = (slot.old, *(task for sidecar in sidecars for task in sidecar.living))
        usages = [usage for task in old if (usage := usage_of(task)) is not None]
        yield _Member(slot, demand, usages, counts.per_node, counts.replaced_by(slot.new))


def _together(demand: Demand, more: Demand) -> Demand:
    own, other = demand.resources, more.resources
    both = Resources(
        nano_cpus=own.nano_cpus + other.nano_cpus,
        memory_bytes=own.memory_bytes + other.memory_bytes,
        generic_resources=(*own.generic_resources, *other.generic_resources),
    )
    return replace(demand, resources=both, host_ports=demand.host_ports | more.host_ports)
