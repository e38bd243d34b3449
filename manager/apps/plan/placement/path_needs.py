"""Classifies each service's host paths, and finds the nodes that each path allows."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence

import msgspec
from msgspec.structs import replace

from manager.apps.plan.placement.crowding import why_too_many
from manager.apps.plan.placement.members import Member, nodes_using
from manager.orchestration.scheduler.path_pins import pinned_node
from manager.orchestration.scheduler.volume_claims import is_abandoned
from manager.state.view import View
from shoal.model.api.node_checks.host_paths import PathKind, PathState, PathSurvey
from shoal.model.apps.placement import AppPlacement, PathUse
from shoal.model.apps.versions import app_of, short_name
from shoal.model.container import HostConfig
from shoal.model.defaults import is_global
from shoal.model.formats.paths import is_within
from shoal.model.host_paths import HostPath, concurrent_tasks, host_paths, is_spread
from shoal.model.ids import NodeID
from shoal.model.run_options import run_options, with_run_options
from shoal.model.shoal_labels import PIN_VOLUMES, is_on
from shoal.model.volumes.data_mounts import is_data_path

Nodes = frozenset[NodeID]
_DIRECTORIES = (PathKind.DIRECTORY, PathKind.EMPTY_DIRECTORY)
_NOT_ASKED = PathState(kind=PathKind.UNKNOWN, error="it was not asked")


class PathNeed(msgspec.Struct, frozen=True, kw_only=True):
    """A host path that a service mounts, and what is known about it on each node.

    Attributes:
        states: the path's state on every node.
        using: the nodes on which the service already uses it.
        pin: the node that has the service's data, with its host name.
        root: the app's topmost writable path that contains or equals this one.
        makers: the app's other services that may create the path, with their short names.
        crowding: which tasks with this path cannot share a node, and why.
        own_nodes: the nodes on which it can have the path apart from those other services.
    """

    member: Member
    host_path: HostPath
    states: Mapping[NodeID, PathState]
    using: Nodes
    use: PathUse = PathUse.FOUND
    pin: tuple[NodeID, str] | None = None
    root: str = ""
    makers: Mapping[str, str] = {}
    crowding: str = ""
    own_nodes: Nodes = frozenset()

    @property
    def path(self) -> str:
        return self.host_path.path

    @property
    def present(self) -> Nodes:
        return frozenset(node for node, state in self.states.items() if state.exists)

    @property
    def unknown(self) -> Nodes:
        return frozenset(
            n for n, state in self.states.items() if state.kind is PathKind.UNKNOWN
        )

    @property
    def on_network(self) -> Nodes:
        return frozenset(node for node, state in self.states.items() if state.is_on_network)

    @property
    def holders(self) -> Nodes:
        """The nodes known to have the path's data."""
        if self.on_network:
            return self.on_network & (self.present | self.creatable)
        rule = self.member.rules.get(self.path)
        earlier = self.unknown & {*self.using, *(rule.nodes if rule is not None else ())}
        if rule is not None and rule.use is PathUse.PER_NODE:
            earlier = frozenset()
        return earlier | {node for node, state in self.states.items() if state.has_content}

    @property
    def may_create(self) -> bool:
        """Whether the path may be created as a directory: not for a file, socket or device."""
        return not (
            self.host_path.is_device
            or self.path in self.member.must_exist
            or any(s.exists and s.kind not in _DIRECTORIES for s in self.states.values())
            or self.path.endswith((".sock", ".socket"))
        )

    @property
    def creatable(self) -> Nodes:
        missing = (
            n for n, s in self.states.items() if s.kind is PathKind.MISSING and not s.error
        )
        return frozenset(missing if self.may_create else ())

    @property
    def expected(self) -> Nodes:
        """The nodes without the file, socket or device, on which a task may start anyway."""
        if self.may_create:
            return frozenset()
        return frozenset(
            node
            for node, state in self.states.items()
            if state.kind is PathKind.MISSING
            if self.makers or (self.host_path.always_created and not state.error)
        )

    @property
    def is_awaited(self) -> bool:
        """Whether the service can only run on a node that does not have the path yet."""
        allowed = self.member.allowed
        return bool(self.expected & allowed) and not (self.holders | self.present) & allowed

    @property
    def follows_makers(self) -> bool:
        """Whether the service belongs on the node of those that may create the path."""
        kinds = {state.kind for state in self.states.values()} - {PathKind.UNKNOWN}
        is_made = self.is_awaited or (
            PathKind.MISSING in kinds and kinds <= {PathKind.MISSING, PathKind.SOCKET}
        )
        is_linked = self.is_pinned or is_global(self.member.spec)
        return bool(self.makers) and is_made and not is_linked

    @property
    def required(self) -> Nodes:
        """The nodes on which the service can run with this path."""
        if self.pin is not None:
            return frozenset({self.pin[0]})
        if self.own_nodes:
            return self.own_nodes
        holders = self.holders
        if self.use is not PathUse.PER_NODE and holders & self.member.allowed:
            return holders | (self.using & self.present)
        return self.present | self.creatable | self.expected | self.unknown

    @property
    def is_pinned(self) -> bool:
        return self.use is PathUse.PINNED


def path_needs(view: View, members: Sequence[Member], survey: PathSurvey) -> list[PathNeed]:
    """Return a `PathNeed` for each service and surveyed path."""
    writable = {
        member.name: [path for path, use in host_paths(member.spec).items() if use.is_writable]
        for member in members
    }
    needs = [
        PathNeed(
            member=member,
            host_path=host_path,
            states={n.id: survey[path].get(n.id, _NOT_ASKED) for n in view.nodes()},
            using=nodes_using(view, member, path),
            makers=_makers(member, path, members, writable),
        )
        for member in members
        for path, host_path in host_paths(member.spec).items()
        if path in survey
    ]
    written = {need.path for need in needs if need.host_path.is_writable and _can_pin(need)}
    needs = [_with_room(view, _with_use(view, need, written)) for need in needs]
    return _with_rivals(view, needs)


def _makers(
    user: Member, path: str, members: Sequence[Member], writable: Mapping[str, Sequence[str]]
) -> dict[str, str]:
    """Return the services that write to a parent directory, and privileged dependencies."""
    return {
        other.name: short_name(other.spec)
        for other in members
        if other is not user and (is_global(other.spec) or concurrent_tasks(other.spec))
        if any(is_within(path, top) for top in writable[other.name] if top != path)
        or (
            other.name in user.depends_on
            and path.startswith("/dev/")
            and with_run_options(HostConfig(), run_options(other.spec.labels)).privileged
        )
    }


def _has_own_pin(need: PathNeed) -> bool:
    stored = need.member.rules.get(need.path)
    is_stored = stored is not None and stored.use is PathUse.PINNED
    return need.pin is not None and (is_stored or bool(need.using))


def _provided(need: PathNeed) -> Nodes:
    """Return the nodes on which the user has created the path, or has asked to create it."""
    asked = need.creatable if need.host_path.always_created else frozenset()
    return (need.present | asked) & need.member.allowed


def _with_room(view: View, need: PathNeed) -> PathNeed:
    """Do not pin replicas that fit on no single node, if several nodes have the path."""
    member = need.member
    if not need.is_pinned or concurrent_tasks(member.spec) < 2:
        return need
    if not (why := why_too_many(view, [member])):
        return need
    name = short_name(member.spec)
    text = f"the replicas of {name} mount {need.path}, but cannot run on one node ({why})"
    if _has_own_pin(need) or len(_provided(need)) < 2:
        return replace(need, crowding=text)
    use = PathUse.PER_NODE if need.may_create else PathUse.FOUND
    return replace(need, crowding=text, use=use, pin=None, root="")


def _with_rivals(view: View, needs: Sequence[PathNeed]) -> list[PathNeed]:
    """Pin services that cannot share a node to different ones, if those have the path."""
    by_root, changed = defaultdict[str, list[PathNeed]](list), {}
    for need in sorted(needs, key=lambda n: (not _has_own_pin(n), not n.host_path.is_writable)):
        if need.is_pinned and not need.crowding:
            by_root[need.root].append(need)
    for first, *others in by_root.values():
        together, apart = {first.member.name: first.member}, set[str]()
        for need in others:
            member = need.member
            if why := why_too_many(view, [*(together | {member.name: member}).values()]):
                apart.add(member.name)
                changed[member.name, need.path] = _apart(need, first, why, len(apart))
            else:
                together[member.name] = member
    return [changed.get((need.member.name, need.path), need) for need in needs]


def _apart(need: PathNeed, first: PathNeed, why: str, position: int) -> PathNeed:
    """Return the need of the `position`th service that does not fit beside `first`."""
    names = f"{short_name(first.member.spec)} and {short_name(need.member.spec)}"
    text = f"services {names} mount {first.root}, but cannot run on one node ({why})"
    best = first.required if first.pin is not None else first.holders or first.present
    taken = best if len(best) <= position else frozenset()
    if _has_own_pin(need):
        return replace(need, crowding=text, own_nodes=need.required - taken)
    nodes = _provided(need) - taken
    return replace(need, crowding=text, own_nodes=nodes, pin=None if nodes else need.pin)


def _can_pin(need: PathNeed) -> bool:
    spec, special = need.member.spec, (PathKind.SOCKET, PathKind.DEVICE)
    return (
        is_data_path(need.path)
        and is_on(spec.labels, PIN_VOLUMES, default=True)
        and not (is_spread(spec) or len(need.using) > 1 or need.host_path.is_device)
        and not need.on_network
        and not any(state.kind in special for state in need.states.values())
    )


def _with_use(view: View, need: PathNeed, written: set[str]) -> PathNeed:
    roots = [path for path in written if is_within(need.path, path)]
    if roots and _can_pin(need):
        pin = next(_pins(view, need), None)
        return replace(need, use=PathUse.PINNED, root=min(roots, key=len), pin=pin)
    spec, is_writable = need.member.spec, need.host_path.is_writable
    stored, allowed = need.member.rules.get(need.path), need.member.allowed
    # Prefer a node with an empty directory only if the user created it.
    was_created = stored is not None and stored.use is PathUse.PER_NODE
    is_unused = was_created or is_spread(spec) or not is_data_path(need.path)
    is_anywhere = (
        (need.host_path.always_created and (is_spread(spec) or len(need.using) > 1))
        or (is_writable and not is_on(spec.labels, PIN_VOLUMES, default=True))
        or (not need.holders & allowed and (is_unused or not need.present & allowed))
    )
    if is_global(spec) or (is_anywhere and need.may_create and not need.on_network):
        return replace(need, use=PathUse.PER_NODE)
    return need


def _pins(view: View, need: PathNeed) -> Iterator[tuple[NodeID, str]]:
    """Yield (node id, hostname) where the app wrote the path and still has it."""
    member = need.member
    for identity, hostname in _earlier_nodes(view, need):
        state = need.states.get(identity)
        if state is None and member.before is None:
            continue  # the service and the node were both removed
        is_gone = state is not None and state.kind is PathKind.MISSING
        if not is_gone and not is_abandoned(view, member.spec, identity, hostname):
            yield identity, hostname


def _earlier_nodes(view: View, need: PathNeed) -> Iterator[tuple[NodeID, str]]:
    member = need.member
    for node in filter(None, map(view.node, need.using)):
        yield node.id, node.name
    record = view.keyed(AppPlacement, app_of(member.spec.labels))
    stored = record.paths.items() if record is not None else ()
    for service, rules in sorted(stored, key=lambda entry: entry[0] != member.name):
        for rule in rules:
            pinned = pinned_node(view, member.spec, rule) if rule.path == need.path else None
            is_own = service == member.name and member.before is not None
            if pinned is not None and (is_own or pinned in member.allowed):
                yield pinned, next(iter(rule.nodes.values()))
