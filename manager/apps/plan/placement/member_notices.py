"""Says which member groups a plan has, and warns where members share a node."""

from collections import Counter
from collections.abc import Mapping, Sequence

from manager.apps.plan.placement.groups import Candidate, Grouping, Reason
from manager.apps.plan.placement.members import Member
from manager.apps.plan.placement.path_rules import node_names
from manager.apps.services.member_readiness import UNCHECKED_WAIT, lacks_check
from manager.apps.volumes.bind_volumes import bind_volumes
from manager.orchestration.scheduler.volume_groups import move_command
from manager.orchestration.tasks.global_nodes import accepts_new_tasks
from manager.state.view import View, adopted_volumes
from shoal.model.apps.members.groups import MemberGroup
from shoal.model.apps.members.label import CLUSTER_KEY, NO_GROUP
from shoal.model.apps.versions import short_name
from shoal.model.formats.wording import first_names
from shoal.model.ids import NodeID

_NAMED = 7
_REQUIRED = (Reason.DATA, Reason.DIRECTORY, Reason.NAMESPACE)


class MemberReport:
    """Describes where the members of one group run after a deploy."""

    def __init__(
        self,
        view: View,
        group: MemberGroup,
        members: Sequence[Member],
        grouping: Grouping,
        nodes: Mapping[Candidate, NodeID],
    ) -> None:
        self._view = view
        self._group = group
        self._grouping = grouping
        self._members = [member for member in members if member.group == group.name]
        self._nodes = {
            member.name: nodes[candidate]
            for member in self._members
            if (candidate := grouping.by_service.get(member.name)) and candidate in nodes
        }
        self._is_one_host = sum(1 for _ in view.nodes()) == 1
        self.is_changed = any(member.is_changed for member in self._members)

    def notice(self) -> str:
        places = [
            f"{short_name(member.spec)} on {node_names(self._view, [node])}"
            if (node := self._nodes.get(member.name)) and not self._is_one_host
            else short_name(member.spec)
            for member in self._members
        ]
        text = f"members of a cluster, updated one at a time: {first_names(places, _NAMED)}"
        if any(lacks_check(member.spec) for member in self._members):
            text += (
                f". Without a health check, each gets {UNCHECKED_WAIT.total_seconds():.0f} s"
                " to rejoin"
            )
        if not self._group.is_declared:
            text += f". If they are no cluster, set {CLUSTER_KEY}: {NO_GROUP} on them"
        return text

    def warning(self) -> str:
        """Return what a lost node would take and how to spread the members; "" if they are."""
        counts = Counter(self._nodes.values())
        if self._is_one_host or max(counts.values(), default=0) < 2:
            return ""
        [(crowded, count)] = counts.most_common(1)
        there = [m for m in self._members if self._nodes.get(m.name) == crowded]
        name, total = node_names(self._view, [crowded]), len(self._members)
        text = f"the members {_names(there)} share node {name}"
        moves = self._moves(counts)
        if total - count < self._group.majority:
            text += f", so the loss of {name} takes the majority ({count} of {total})"
        elif not moves:
            return ""
        return f"{text}. {self._how_to_move(moves) or self._why_together(there, crowded)}"

    def _moves(self, counts: Counter[NodeID]) -> list[tuple[Member, NodeID]]:
        """Return the members that can go to a node with fewer of them, and those nodes."""
        counts, moves = counts.copy(), list[tuple[Member, NodeID]]()
        for member in reversed(self._members):
            if (node := self._nodes.get(member.name)) is None or self._shared(member):
                continue
            free = [n for n in self._usable(member) if counts[n] < counts[node] - 1]
            if free and not (member.is_replaced and not self._is_settled(member)):
                target = min(free, key=lambda n: (counts[n], node_names(self._view, [n])))
                counts.update({node: -1, target: 1})
                moves.append((member, target))
        return moves[::-1]

    def _is_settled(self, member: Member) -> bool:
        """Whether its data decides its node; otherwise the plan has chosen the best one."""
        candidate = self._grouping.by_service[member.name]
        return candidate.is_settled and (candidate.has_data or self._adopts(member))

    def _adopts(self, member: Member) -> bool:
        return adopted_volumes(self._view, member.before) is not None

    def _usable(self, member: Member) -> list[NodeID]:
        nodes = filter(None, map(self._view.node, member.allowed))
        return [node.id for node in nodes if accepts_new_tasks(node)]

    def _how_to_move(self, moves: Sequence[tuple[Member, NodeID]]) -> str:
        steps = []
        for member, node in moves:
            name, to = short_name(member.spec), node_names(self._view, [node])
            needs = self._grouping.by_service[member.name].needs
            if paths := [n.path for n in needs if n.member is member and n.is_pinned]:
                steps.append(
                    f"stop {name}, copy {', '.join(paths)} to {to} (rsync -a), rename the"
                    " original, and deploy again"
                )
            source = self._view.node(self._nodes[member.name])
            if source is not None and (volumes := self._grouping.volume_nodes(member)):
                steps.append(f"`{move_command(self._view, volumes, source, to)}`")
            elif self._adopts(member) and not paths:
                steps.append(
                    f"give {name} the constraint node.hostname=={to}, which leaves the data of"
                    " its anonymous volumes behind"
                )
            elif not paths:
                steps.append(f"`shoal deploy --no-deps --force-recreate {name}`")
        return f"To spread them, one after the other: {'; '.join(steps)}" if steps else ""

    def _shared(self, member: Member) -> str:
        """Return what ties a member to the node of another one; "" if nothing does."""
        candidate = self._grouping.by_service[member.name]
        if sum(other.group == member.group for other in candidate.members) < 2:
            return ""
        links = (link for link in self._grouping.links if link.reason in _REQUIRED)
        subjects = (link.subject for link in links if member.name in link.services)
        return next(filter(None, subjects), "a namespace")

    def _why_together(self, there: Sequence[Member], crowded: NodeID) -> str:
        for member in there:
            if subject := self._shared(member):
                for path, volume in bind_volumes([member.spec]).items():
                    if subject == f"volume {volume}":
                        return (
                            f"They stay together because {path} is writable: mount it with :ro"
                            " everywhere, or give each its own"
                        )
                return (
                    f"They stay together because {subject} is shared: to spread them, give"
                    " each its own, or pass the files as secrets or configs"
                )
        counts = Counter(self._nodes.values())
        active = (node.id for node in self._view.nodes() if accepts_new_tasks(node))
        if any(counts[node] < counts[crowded] - 1 for node in active):
            return "Their constraints, host paths or reservations allow no other node"
        return "To spread them, add a node and deploy again"


def _names(members: Sequence[Member]) -> str:
    return first_names([short_name(member.spec) for member in members], _NAMED)
