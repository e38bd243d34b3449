"""Groups an app's services that should run on the same node.

Services are grouped as long as some node suits them all: first for required co-location, then
for preferred. So constraints, data and running tasks take precedence. A preference
never brings two members of a cluster together.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from enum import Enum, auto
from typing import NamedTuple

import msgspec

from manager.apps.plan.placement.host_calls import meeting_on_host
from manager.apps.plan.placement.members import Member, volume_names
from manager.apps.plan.placement.path_needs import Nodes, PathNeed
from manager.apps.plan.placement.room import Room, Usage
from manager.orchestration.scheduler.anonymous_claims import pinning_paths
from manager.orchestration.scheduler.volume_claims import can_abandon, shared_plugins
from manager.orchestration.scheduler.volume_hosts import VolumeHosts
from manager.state.view import View, adopted_volumes, has_one_pinned_replica
from shoal.model.defaults import is_global
from shoal.model.formats.paths import is_within
from shoal.model.host_paths import (
    api_sockets,
    concurrent_tasks,
    has_loopback_port,
    is_spread,
)
from shoal.model.ids import NodeID
from shoal.model.sidecars import owner_names
from shoal.model.volumes.data_mounts import is_data_path
from shoal.model.volumes.local_volumes import local_volumes

_RUNTIME_DIRECTORIES = ("/run/", "/var/run/", "/dev/shm/")  # noqa: S108
"""Services share Unix sockets through directories under these paths."""


class Reason(Enum):
    """Why services belong on one node."""

    DATA = auto()
    NAMESPACE = auto()
    DIRECTORY = auto()
    HOST = auto()
    LOOPBACK = auto()
    SOCKET = auto()


class Link(NamedTuple):
    """Services that belong on one node; `subject` is the volume or path that they share."""

    reason: Reason
    services: Sequence[str]
    subject: str = ""


class Candidate(msgspec.Struct, kw_only=True, eq=False):
    """A group of services to co-locate, before its node is chosen.

    Attributes:
        required: the nodes that constraints and data allow.
        possible: the subset of those nodes that needs no running task to move.
        suitable: the nodes that could run a task of each member now.
        has_data: a member has a local volume or a pinned path.
        is_settled: a member already has data or tasks.
        left: the node the group had to move away from; see `NodeGroup`.
    """

    members: list[Member]
    needs: list[PathNeed]
    required: Nodes
    possible: Nodes
    suitable: Nodes
    usage: Usage
    has_data: bool
    is_settled: bool
    left: NodeID | None = None
    reasons: set[Reason] = msgspec.field(default_factory=set)
    linked: set[str] = msgspec.field(default_factory=set)

    @property
    def member_groups(self) -> set[str]:
        """The member groups whose other services should be on other nodes."""
        return {member.group for member in self.members if member.group}


class Grouping:
    """Groups services to co-locate; `by_service` maps single-node services to groups."""

    def __init__(
        self, view: View, members: Sequence[Member], needs: Sequence[PathNeed], room: Room
    ) -> None:
        self._view = view
        self._members = members
        self._needs = needs
        self._room = room
        self._volumes = VolumeHosts(view)
        self._is_shared = shared_plugins(view)
        self.by_service: dict[str, Candidate] = {}
        own = defaultdict[str, list[PathNeed]](list)
        for need in needs:
            own[need.member.name].append(need)
        for member in members:
            must_gather = any(need.is_pinned for need in own[member.name])
            if not is_spread(member.spec) and (len(member.running) <= 1 or must_gather):
                self.by_service[member.name] = self._candidate(member, own[member.name])
        self.links = list(self._links())
        for link in self.links:
            self._join(link)

    def volume_nodes(self, member: Member) -> dict[str, Nodes]:
        """Map each existing local volume of a service to the nodes that have it."""
        names = volume_names(member, self._is_shared)
        if member.before is not None and has_one_pinned_replica(member.spec):
            names += pinning_paths(self._view, member.before, member.spec).values()
        found = {name: self._volumes.known_hosts(name, member.spec) for name in names}
        return {name: nodes for name, nodes in found.items() if nodes}

    def _candidate(self, member: Member, needs: list[PathNeed]) -> Candidate:
        volumes = self.volume_nodes(member)
        required = member.allowed.intersection(*volumes.values(), *(n.required for n in needs))
        staying = frozenset() if member.is_replaced else member.running
        if (adopted := adopted_volumes(self._view, member.before)) is not None and (
            not can_abandon(member.spec, self._view.node(adopted.node_id))
        ):
            staying = frozenset({adopted.node_id})
        return Candidate(
            members=[member],
            needs=needs,
            required=required,
            possible=(required & staying) or required,
            suitable=self._room.suitable(member),
            usage=self._room.usage(member),
            has_data=bool(local_volumes(member.spec, self._is_shared))
            or any(need.is_pinned for need in needs),
            is_settled=bool(volumes or member.running) or any(need.is_pinned for need in needs),
        )

    def _data_links(self) -> Iterator[Link]:
        shared = defaultdict[str, list[str]](list)
        for member in self._members:
            for volume in local_volumes(member.spec, self._is_shared):
                shared[f"volume {volume}"] += [] if "{{" in volume else [member.name]
        for need in self._needs:
            if need.is_pinned and not need.own_nodes:
                shared[f"host path {need.root}"].append(need.member.name)
        for subject, services in shared.items():
            if len(names := list(dict.fromkeys(services))) > 1:
                yield Link(Reason.DATA, names, subject)

    def _links(self) -> Iterator[Link]:
        yield from self._data_links()
        single = {m.name for m in self._members if concurrent_tasks(m.spec) <= 1}
        for member in self._members:
            for owner in single.intersection(owner_names(member.spec)):
                yield Link(Reason.NAMESPACE, [owner, member.name])
        yield from self._directory_links()
        for need in (need for need in self._needs if need.follows_makers):
            yield Link(
                Reason.DIRECTORY, [need.member.name, *need.makers], f"host path {need.path}"
            )
        if meeting := meeting_on_host(self._members):
            yield Link(Reason.HOST, meeting)
        replicated = [member for member in self._members if not is_global(member.spec)]
        if loopback := [member.name for member in replicated if has_loopback_port(member.spec)]:
            yield Link(Reason.LOOPBACK, loopback)
        if users := [member.name for member in replicated if api_sockets(member.spec)]:
            others = [member.name for member in replicated if member.name not in users]
            yield Link(Reason.SOCKET, [*users, *others])

    def _directory_links(self) -> Iterator[Link]:
        """Yield links between services sharing a parent or /run host directory."""
        for need in self._needs:
            if need.is_pinned or is_global(need.member.spec) or need.on_network:
                continue
            if is_data_path(need.path):
                others = [o for o in self._needs if o.root and is_within(o.root, need.path)]
                others = [other for other in others if other.root != need.path]
            elif need.may_create and need.path.startswith(_RUNTIME_DIRECTORIES):
                others = [
                    o for o in self._needs if o.path == need.path and o.host_path.is_writable
                ]
                others = others if need.holders != need.states.keys() else []
            else:
                continue
            names = list(dict.fromkeys(user.member.name for user in (need, *others)))
            if len(names) > 1:
                yield Link(Reason.DIRECTORY, names, f"host path {need.path}")

    def _join(self, link: Link) -> None:
        """Merge the groups of a link's services wherever they can share a node."""
        names = [name for name in link.services if name in self.by_service]
        if link.reason is not Reason.SOCKET:  # socket links list the socket's user first
            names.sort(key=lambda name: len(self.by_service[name].possible))
        joined: list[Candidate] = []
        for name in names:
            group = self.by_service[name]
            if group in joined:
                continue
            host = next((other for other in joined if self._can_join(other, group, link)), None)
            if host is not None:
                self._merge(host, group)
            elif link.reason is not Reason.SOCKET or not joined:
                joined.append(group)
        for group in joined:
            group.reasons.add(link.reason)
            inside = [name for name in names if self.by_service[name] is group]
            if link.reason is Reason.DATA and len(inside) > 1:
                group.linked.update(inside)

    def _can_join(self, first: Candidate, second: Candidate, link: Link) -> bool:
        common = first.possible & second.possible
        if link.reason in (Reason.DATA, Reason.NAMESPACE):
            return bool(common)
        if link.reason is not Reason.DIRECTORY and first.member_groups & second.member_groups:
            return False
        if link.reason is Reason.HOST:
            # Services that run apart may open the same port, or be known by their nodes.
            staying = [m for m in (*first.members, *second.members) if not m.is_forced]
            homes = [member.homes for member in staying if member.homes]
            if homes and not frozenset.intersection(*homes):
                return False
            common = common.intersection(*(m.running for m in staying if m.running))
        usage = first.usage + second.usage
        common &= first.suitable & second.suitable
        return any(self._room.fits(usage, node) for node in common)

    def _merge(self, into: Candidate, other: Candidate) -> None:
        into.members += other.members
        into.needs += other.needs
        into.required &= other.required
        into.possible &= other.possible
        into.suitable &= other.suitable
        into.usage += other.usage
        into.has_data |= other.has_data
        into.is_settled |= other.is_settled
        into.reasons |= other.reasons
        into.linked |= other.linked
        self.by_service.update(dict.fromkeys((member.name for member in other.members), into))
