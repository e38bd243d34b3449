"""Chooses a node for each group of co-located services.

A cluster's member without data gets a node too, as a preference.
"""

from collections import Counter
from collections.abc import Collection, Iterable

from manager.apps.plan.placement.groups import Candidate, Reason
from manager.apps.plan.placement.room import Room
from manager.orchestration.scheduler.port_nodes import is_single_with_ports
from manager.orchestration.tasks.global_nodes import accepts_new_tasks
from manager.state.view import View
from shoal.model.apps.members.groups import stem
from shoal.model.apps.placement import AppPlacement, PathUse
from shoal.model.ids import NodeID
from shoal.model.objects import Node
from shoal.model.states import NodeRole


class NodeChoice:
    """Assigns nodes to groups. `me` is the manager that received the deploy."""

    def __init__(self, view: View, app: str, me: NodeID, room: Room) -> None:
        self._view = view
        self._me = me
        self._room = room
        self._record = view.keyed(AppPlacement, app)
        self._chosen = Counter[NodeID]()
        self._needed = Counter[NodeID]()
        self._members: dict[Candidate, Collection[NodeID]] = {}
        self._other_apps = Counter[NodeID]()
        self._other_pins = set[tuple[str, NodeID]]()
        for other in view.all_keyed(AppPlacement):
            if other.app != app:
                self._other_apps.update({group.node_id for group in other.groups})
                self._other_pins.update(
                    (rule.path, node)
                    for rules in other.paths.values()
                    for rule in rules
                    if rule.use is PathUse.PINNED
                    for node in rule.nodes
                )

    def choose(self, groups: Iterable[Candidate]) -> dict[Candidate, NodeID]:
        """Return a node per group, placing the most constrained groups first."""
        ordered = sorted(
            groups, key=lambda g: (len(g.possible) > 1, not _wants_me(g), not g.needs)
        )
        members = [group for group in ordered if group.member_groups]
        self._members = {group: _present_nodes(group) for group in members}
        # Members keep their places in that order, but those with fewer choices take them first.
        by_choices = iter(sorted(members, key=lambda group: len(group.possible)))
        ordered = [next(by_choices) if group.member_groups else group for group in ordered]
        for group in ordered:
            self._needed.update(group.required)
        nodes: dict[Candidate, NodeID] = {}
        for group in ordered:
            possible = list(filter(None, map(self._view.node, group.possible)))
            if possible and (group.has_data or group.reasons or group.member_groups):
                nodes[group] = node = self._best(group, possible)
                self._room.take(group.usage, node)
                if group.member_groups:
                    self._members[group] = (node,)
                attracts = group.has_data and not group.member_groups
                self._chosen[node] += 1 if attracts or _wants_me(group) else 0
        return nodes

    def _best(self, group: Candidate, nodes: list[Node]) -> NodeID:
        records = (self._record.group_of(m.name) for m in group.members if self._record)
        stored = [record for record in records if record is not None and record.is_settled]
        earlier = Counter(record.node_id for record in stored)
        has_ports = any(is_single_with_ports(member.spec) for member in group.members)
        if group.reasons or group.member_groups or has_ports:
            earlier.update(node for member in group.members for node in member.running)
        if Reason.HOST in group.reasons:  # only a service that the user recreates moves
            staying = (m for m in group.members if not m.is_forced)
            earlier = Counter(node for member in staying for node in member.homes) or earlier
        if Reason.LOOPBACK in group.reasons:
            group.left = next((r.left for r in stored if r.left in group.required), None)
        paths = [need for need in group.needs if need.use is not PathUse.PER_NODE]
        holders = Counter(node for need in paths for node in need.holders)
        present = Counter(node for need in paths for node in need.present)
        wants_me = _wants_me(group)
        peers, namesakes = self._peers(group)

        def rank(node: Node) -> tuple[object, ...]:
            return (
                not accepts_new_tasks(node),
                -holders[node.id],
                -present[node.id],
                not (node.id in group.suitable and self._room.fits(group.usage, node.id)),
                peers[node.id],
                node.id != group.left,
                -earlier[node.id],
                -sum((need.path, node.id) in self._other_pins for need in paths),
                namesakes[node.id],
                wants_me and node.id != self._me,
                -self._chosen[node.id],
                -self._needed[node.id],
                node.role is NodeRole.MANAGER,
                self._other_apps[node.id],
                self._view.totals(node.id).tasks,
                node.id,
            )

        return min(nodes, key=rank).id

    def _peers(self, group: Candidate) -> tuple[Counter[NodeID], Counter[NodeID]]:
        """Count the other members of a cluster by node: all, and those with a like name.

        Like names, as of `master1` and `master2` among `data1` and `data2`, show one role.
        """
        stems = {member.group: stem(member.spec) for member in group.members if member.group}
        peers, namesakes = Counter[NodeID](), Counter[NodeID]()
        for other, nodes in self._members.items() if stems else ():
            for member in other.members if other is not group else ():
                if member.group in stems:
                    peers.update(nodes)
                    namesakes.update(nodes if stem(member.spec) == stems[member.group] else ())
        return peers, namesakes


def _present_nodes(group: Candidate) -> Collection[NodeID]:
    """Return where a group counts until its node is chosen."""
    if len(group.possible) == 1:
        return group.possible
    return {node for member in group.members for node in member.running} & group.possible


def _wants_me(group: Candidate) -> bool:
    """Whether to prefer the manager that received the deploy.

    The user's browser, reverse proxy and files are most likely there.
    """
    return bool(group.reasons & {Reason.LOOPBACK, Reason.SOCKET}) or any(
        need.use is PathUse.PINNED and need.present for need in group.needs
    )
