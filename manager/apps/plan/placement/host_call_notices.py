"""Says where the services run that may call each other through their host."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from manager.apps.plan.placement.groups import Candidate, Grouping, Reason
from manager.apps.plan.placement.members import Member
from manager.apps.plan.placement.room import Room
from manager.state.view import View
from shoal.model.apps.versions import short_name
from shoal.model.formats.wording import first_names
from shoal.model.ids import NodeID

_NAMED = 5
_REACH = (
    "localhost under network_mode: host, and host-gateway, reach only the services of one node"
)


class HostCallReport(NamedTuple):
    """Services that are together, or apart on purpose, get a notice instead of a warning."""

    notices: Sequence[str] = ()
    warnings: Sequence[str] = ()


def host_call_report(
    view: View,
    members: Sequence[Member],
    grouping: Grouping,
    nodes: Mapping[Candidate, NodeID],
    room: Room,
) -> HostCallReport:
    link = next((link for link in grouping.links if link.reason is Reason.HOST), None)
    if link is None or sum(1 for _ in view.nodes()) == 1:
        return HostCallReport()
    by_name = {member.name: member for member in members}
    linked = [by_name[name] for name in link.services]
    places = defaultdict[NodeID, list[Member]](list)
    for member in linked:
        group = grouping.by_service.get(member.name)
        chosen = nodes.get(group) if group is not None and member.is_replaced else None
        planned = {chosen} if chosen else member.running
        for node_id in sorted(planned):
            places[node_id].append(member)
    located = [(node, places[node.id]) for node in filter(None, map(view.node, places))]
    if len(located) <= 1:
        kept = [f"{_REACH}, so {_names(own)} are kept on {node.name}" for node, own in located]
        return HostCallReport(notices=kept)
    where = "; ".join(
        f"{_names(own)} on {node.name} ({node.addr})" for node, own in located[:_NAMED]
    )
    text = f"{_REACH}, but these are apart: {where}. If they call each other,"
    by_address = "give the caller the IP address of the other's node"
    is_constrained = not frozenset.intersection(*(member.allowed for member in linked))
    if is_constrained or any(member.group for member in linked):
        return HostCallReport(notices=[f"{text} {by_address}"])
    if moving := _movable(linked, places, grouping, room):
        command = f"shoal deploy --force-recreate {' '.join(moving)}"
        return HostCallReport(warnings=[f"{text} run `{command}`, or {by_address}"])
    return HostCallReport(warnings=[f"{text} {by_address}"])


def _movable(
    linked: Sequence[Member],
    places: Mapping[NodeID, Sequence[Member]],
    grouping: Grouping,
    room: Room,
) -> list[str]:
    """Return the fewest services that can join the others, in spite of data and constraints."""
    options = []
    for node_id in places:
        others = [member for member in linked if member.running != {node_id}]
        if all(
            (group := grouping.by_service.get(member.name)) is not None
            and node_id in group.required & room.suitable(replace(member, is_replaced=True))
            and all(peer in others or not peer.running for peer in group.members)
            for member in others
        ):
            options.append([short_name(member.spec) for member in others])
    return min(options, key=len, default=[])


def _names(members: Sequence[Member]) -> str:
    return first_names([short_name(member.spec) for member in members], _NAMED)
