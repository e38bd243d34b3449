"""Narrows a task's candidate nodes using its app's `AppPlacement`. Pure.

Priority: pinned host paths, the task's volumes, its group of co-located services, then its
other host paths. A task leaves its group's node if that is down, drained or excluded, unless it
shares data with another service in the group. The IP addresses of its ports come before its
group, and the node that a single replica with ports has had comes after its paths. The member
of a cluster then avoids the others.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import NamedTuple

from manager.orchestration.scheduler import port_nodes
from manager.orchestration.scheduler.path_pins import (
    path_rules,
    pinned_node,
    placement_of,
    why_pinned,
)
from manager.orchestration.scheduler.volume_claims import (
    can_abandon,
    is_abandoned,
    meets_constraints,
)
from manager.orchestration.scheduler.volume_hosts import current_spec
from manager.state.member_groups import groups_of_app
from manager.state.node_fit.filters import Demand
from manager.state.node_fit.nodeinfo import Load
from manager.state.view import View, is_shutting_down
from shoal.model.apps.members.groups import MemberGroup
from shoal.model.apps.placement import NodeGroup, PathRule, PathUse
from shoal.model.apps.versions import app_of
from shoal.model.host_paths import is_spread
from shoal.model.ids import NodeID
from shoal.model.objects import Node, Task
from shoal.model.shutdowns import NodeShutdown
from shoal.model.sidecars import owner_names
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import Availability, TaskState
from shoal.model.stored_causes import StoredCause, Why
from shoal.model.volumes.local_volumes import local_volumes

Refused = Callable[[NodeID], StoredCause | None]
"""Returns why a node cannot run the task, if it cannot."""


class Choice(NamedTuple):
    """The candidate nodes for one task; `wait`, if set, says why there are none."""

    wait: StoredCause | None = None
    only: frozenset[NodeID] | None = None
    lacking: Mapping[NodeID, str] = {}
    missing_addresses: Mapping[NodeID, str] = {}

    def filter(self, demand: Demand, node: Node, load: Load) -> StoredCause | None:
        """Scheduler filter: return why this choice excludes a node, or None."""
        del demand, load
        if (address := self.missing_addresses.get(node.id)) is not None:
            return Why.OTHER(f"node does not have the IP address {address}")
        if (path := self.lacking.get(node.id)) is not None:
            return Why.OTHER(f"host path {path} was missing or empty at the last deploy")
        if self.only is not None and node.id not in self.only:
            return Why.OTHER("the app's host paths or other services are on another node")
        return None


class AppNodes:
    """App placements during one scheduling pass, including tasks assigned in the pass."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._assigned = defaultdict[str, set[NodeID]](set)
        self._running: dict[tuple[str, ...], set[NodeID]] = {}
        self._member_groups: dict[str, Sequence[MemberGroup]] = {}

    def add(self, task: Task, node: NodeID) -> None:
        self._assigned[task.service_spec.name].add(node)

    def has_rules(self, task: Task) -> bool:
        if port_nodes.has_port_rules(self._view, task.service_spec):
            return True
        rules = path_rules(self._view, task.service_spec)
        return any(rule.nodes or rule.lacking for rule in rules) or bool(self._group(task))

    def choose(
        self,
        task: Task,
        refused: Refused,
        volumes: frozenset[NodeID] | None,
        avoided: Collection[NodeID] = (),
    ) -> Choice:
        """Return the nodes that the app's placement allows for a task.

        `volumes` are the nodes with the task's volumes, or None if it has none yet. The task
        leaves an `avoided` node only if its group merely prefers that node.
        """
        view, spec = self._view, task.service_spec
        if not port_nodes.has_port_rules(view, spec):
            return self._choose(task, refused, volumes, avoided)
        is_new = volumes is None and bool(local_volumes(spec))
        missing = port_nodes.missing_addresses(view, spec, creates_volumes=is_new)
        awaited: dict[NodeID, Task] = {}

        def lasting_refusal(node: NodeID) -> StoredCause | None:
            why = refused(node)
            if node in missing:
                return why or Why.OTHER(f"node does not have the IP address {missing[node]}")
            if why and (old := port_nodes.task_in_the_way(view, task, node, why)):
                awaited[node] = old
                return None
            return why

        choice = self._choose(task, lasting_refusal, volumes, avoided)
        if choice.only and choice.only <= awaited.keys():
            old = awaited[min(choice.only)]
            return Choice(wait=Why.WAITS_FOR_TASK(old.id, "to stop, to keep its ports' node"))
        return choice._replace(missing_addresses=missing)

    def _choose(
        self,
        task: Task,
        refused: Refused,
        volumes: frozenset[NodeID] | None,
        avoided: Collection[NodeID],
    ) -> Choice:
        spec, rules = current_spec(self._view, task), path_rules(self._view, task.service_spec)
        pins = defaultdict[NodeID, list[PathRule]](list)
        for rule in rules:
            if (node := pinned_node(self._view, spec, rule)) is not None:
                pins[node].append(rule)
        for node, pinned in pins.items():
            if why := _why_not_at_pin(node, pins, refused, volumes):
                return Choice(wait=why_pinned(self._view, spec, pinned, why))
            return Choice(only=frozenset({node}))
        lacking = {node: rule.path for rule in rules for node in rule.lacking}
        preferences: list[Iterable[NodeID]] = [
            *port_nodes.address_preferences(self._view, task.service_spec)
        ]
        if (group := self._group(task)) is not None:
            members = self._member_nodes(group)
            home = group.node_id
            if members and not group.is_settled and home not in members:
                home = min(members)
            is_held = volumes is None and (group.is_settled or bool(members))
            is_held &= not group.is_preference
            if (
                is_held
                and home not in lacking
                and (why := self._wait(spec, group, home, refused))
            ):
                return Choice(wait=why)
            skipped = avoided if group.is_preference else ()
            preferences += [{home}.difference(skipped), members.difference(skipped)]
        preferences += [rule.nodes for rule in rules if rule.use is not PathUse.PINNED]
        preferences.append(port_nodes.former_node(self._view, task).difference(avoided))
        only = None
        for nodes in preferences:
            able = frozenset(
                node
                for node in nodes
                if all(among is None or node in among for among in (only, volumes))
                if node not in lacking and not refused(node)
            )
            only = able or only
        if group is not None and volumes is None and (only is None or len(only) > 1):
            only = self._apart(spec, only, lambda n: n not in lacking and not refused(n))
        choice = Choice(only=only, lacking=lacking)
        return self._unless_beside_member(task, choice, refused) if volumes is None else choice

    def _apart(
        self, spec: ServiceSpec, only: frozenset[NodeID] | None, fits: Callable[[NodeID], bool]
    ) -> frozenset[NodeID] | None:
        """Narrow the nodes of a cluster's member to those with the fewest other members."""
        peers = self._peers(spec)
        if not peers:
            return only
        nodes = list(filter(fits, only or (node.id for node in self._view.nodes())))
        fewest = min((peers[node] for node in nodes), default=0)
        return frozenset(node for node in nodes if peers[node] == fewest) or only

    def _peers(self, spec: ServiceSpec) -> Counter[NodeID | None]:
        """Count, by node, the other members of a service's cluster."""
        if (app := app_of(spec.labels)) not in self._member_groups:
            self._member_groups[app] = groups_of_app(self._view, app)
        peers = Counter[NodeID | None]()
        for group in self._member_groups[app]:
            for name in (
                set(group.services) - {spec.name} if spec.name in group.services else ()
            ):
                running = {task.node_id for task in live_tasks(self._view, [name])}
                peers.update(self._assigned.get(name) or running)
        return peers

    def _unless_beside_member(self, task: Task, choice: Choice, refused: Refused) -> Choice:
        """Let a cluster's member wait out its node's reboot rather than join another member.

        The next reboot would otherwise take two members at once.
        """
        home = _rebooting_home(self._view, task)
        if home is None or choice.wait or not (peers := self._peers(task.service_spec)):
            return choice
        nodes = choice.only or (node.id for node in self._view.nodes())
        if free := frozenset(node for node in nodes if not peers[node] and not refused(node)):
            return choice._replace(only=free)
        why = "since no node without a member of its cluster can run it"
        return Choice(Why.WAITS_FOR_NODE(detail=why, refusals=((home.name, Why.REBOOTING()),)))

    def _group(self, task: Task) -> NodeGroup | None:
        """Return the task's co-location group; None for sidecars and spread services."""
        record = placement_of(self._view, task.service_spec)
        group = record.group_of(task.service_spec.name) if record is not None else None
        if group is None or owner_names(task.service_spec):
            return None
        return None if is_spread(current_spec(self._view, task)) else group

    def _member_nodes(self, group: NodeGroup) -> set[NodeID]:
        if group.services not in self._running:
            tasks = live_tasks(self._view, group.services)
            self._running[group.services] = {task.node_id for task in tasks if task.node_id}
        assigned = (self._assigned.get(name, ()) for name in group.services)
        return self._running[group.services].union(*assigned)

    def _wait(
        self, spec: ServiceSpec, group: NodeGroup, home: NodeID, refused: Refused
    ) -> StoredCause | None:
        node = self._view.node(home)
        if node is None or not meets_constraints(spec, node) or not (why := refused(home)):
            return None
        hostname = node.name
        if spec.name in group.linked:
            if is_abandoned(self._view, spec, home, hostname):
                return None
            reason = "where the services are with which it shares data"
        elif (
            can_abandon(spec, node)
            or why.kind in (Why.FOR_SIDECARS, Why.FOR_ONE_SIDECAR)
            or is_shutting_down(self._view, home)
        ):
            return None
        else:
            reason = "on which the app keeps it"
        fix = "to run it elsewhere, name another node in deploy.placement.constraints"
        return Why.WAITS_FOR_NODE(detail=f"{reason}; {fix}", refusals=((hostname, why),))


def _rebooting_home(view: View, task: Task) -> Node | None:
    """Return the node of the slot's last task, if that node is rebooting."""
    if not view.all_keyed(NodeShutdown):
        return None
    tasks = (t for t in view.tasks_of_service(task.service_id) if t.slot == task.slot)
    last = max((t for t in tasks if t.node_id), key=lambda t: t.created_at, default=None)
    node = view.node(last.node_id) if last is not None and last.node_id else None
    if node is None or node.spec.availability == Availability.DRAIN:
        return None
    return node if is_shutting_down(view, node.id) else None


def live_tasks(view: View, services: Sequence[str]) -> list[Task]:
    """Return these services' wanted tasks that are assigned and have not ended."""
    return [
        task
        for service in filter(None, map(view.service_named, services))
        for task in view.tasks_of_service(service.id)
        if task.wanted and not task.ended and task.status.state >= TaskState.ASSIGNED
    ]


def _why_not_at_pin(
    node: NodeID,
    pins: Mapping[NodeID, Sequence[PathRule]],
    refused: Refused,
    volumes: frozenset[NodeID] | None,
) -> StoredCause | None:
    for other, rules in pins.items():
        if other != node:
            hosts = ", ".join(rules[0].nodes.values())
            return Why.OTHER(f"its host path {rules[0].path} is on {hosts}")
    if volumes is not None and node not in volumes:
        return Why.OTHER("its volumes are on another node")
    return refused(node)
