"""Limits services to the nodes that have the IP addresses of their ports, or says why not."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from manager.apps.intents.kinds import Restore
from manager.apps.plan.address_survey import known_states, record_changes
from manager.apps.plan.placement.members import Member, members_of, volume_names
from manager.apps.plan.placement.path_needs import Nodes, PathNeed, path_needs
from manager.apps.plan.placement.path_rules import node_names
from manager.apps.plan.planner import DeployPlan
from manager.apps.render.target import Target
from manager.orchestration.scheduler.port_nodes import is_single_with_ports
from manager.orchestration.scheduler.volume_claims import can_abandon, shared_plugins
from manager.orchestration.scheduler.volume_groups import move_command
from manager.orchestration.scheduler.volume_hosts import VolumeHosts
from manager.orchestration.tasks.global_nodes import accepts_new_tasks
from manager.state.view import View, adopted_volumes
from shoal.model.api.node_checks.host_paths import PathSurvey
from shoal.model.apps.port_addresses import AddressState, AddressSurvey, node_addresses
from shoal.model.apps.versions import short_name
from shoal.model.container import HostConfig
from shoal.model.defaults import endpoint_of, ingress_ports, is_global, is_on_host_network
from shoal.model.errors import InvalidArgument
from shoal.model.formats.wording import first_names
from shoal.model.host_paths import concurrent_tasks, is_spread
from shoal.model.problems.hidden_clients import hidden_client_warnings
from shoal.model.replication.records import ReplicatedVolume
from shoal.model.run_options import run_options, with_run_options
from shoal.model.services.linux import capability
from shoal.model.shoal_labels import LOCAL_ONLY, is_on
from shoal.model.spec.service import ServiceSpec

_NAMED = 5
_NODE = "@NODE@"


def addresses_to_survey(view: View, target: Target, plan: DeployPlan) -> set[str]:
    """Return the addresses in use, and those that a failed update would return to."""
    members = members_of(view, target, plan.services)
    specs = [m.spec for m in members] + [m.before.spec for m in members if m.before]
    return {address for spec in specs for address in node_addresses(spec)}


class _Data(NamedTuple):
    """Something that a service mounts, the nodes that have it, and how to move it."""

    subject: str
    nodes: Nodes
    fix: str


class PortNeeds:
    """The effect of an app's published ports on its placement.

    Attributes:
        members: the services, each allowed only on nodes that can open its ports.
    """

    def __init__(
        self,
        view: View,
        target: Target,
        members: Sequence[Member],
        paths: PathSurvey,
        addresses: AddressSurvey,
    ) -> None:
        self._view = view
        self._target = target
        self._states = known_states(view, target.app.name, addresses)
        self._needs = path_needs(view, members, paths) if addresses else []
        self._adders = [short_name(m.spec) for m in members if _may_add_addresses(m.spec)]
        self._refusals: list[str] = []
        self._notices: list[str] = []
        self._details: list[str] = []
        self._warnings: list[str] = []
        self.members = [self._limited(member) for member in members]
        self._explain_single_replicas(members)
        self._explain_hidden_clients(members)

    def added_to(self, plan: DeployPlan) -> DeployPlan:
        """Add the record and the messages; `InvalidArgument` if a port could not be opened."""
        if self._refusals:
            raise InvalidArgument.listing(self._refusals)
        changes = record_changes(self._view, self._target.app.name, self._states)
        return replace(
            plan,
            placement_changes=(*plan.placement_changes, *changes),
            version_changes=(*plan.version_changes, *changes),
            notices=(*plan.notices, *self._notices),
            details=(*plan.details, *self._details),
            warnings=(*plan.warnings, *self._warnings),
        )

    def _limited(self, member: Member) -> Member:
        addresses = node_addresses(member.spec)
        if not addresses or not (is_global(member.spec) or concurrent_tasks(member.spec)):
            return member
        able = self._nodes(addresses, AddressState.OWN, AddressState.BINDABLE, None)
        data = list(self._data(member))
        usable = member.allowed.intersection(able, *(one.nodes for one in data))
        if not usable:
            self._explain_conflict(member, addresses, able, data)
            return member
        if is_spread(member.spec):
            self._explain_spread(member, addresses, able)
            return member
        staying = usable if member.is_replaced else usable & member.running or usable
        best = (
            self._nodes(addresses, AddressState.OWN),
            self._nodes(addresses, AddressState.OWN, AddressState.BINDABLE),
        )
        nodes = next((nodes for nodes in best if nodes & staying), able) & member.allowed
        self._explain_choice(member, addresses, nodes & usable)
        return replace(member, allowed=nodes)

    def _nodes(self, addresses: Sequence[str], *states: AddressState | None) -> Nodes:
        """Return the nodes on which each address has one of the states; None is unknown."""
        return frozenset(
            node.id
            for node in self._view.nodes()
            if all(self._states[address].get(node.id) in states for address in addresses)
        )

    def _data(self, member: Member) -> Iterator[_Data]:
        """Yield what the service must run with. A replicated volume follows the service."""
        view, is_shared = self._view, shared_plugins(self._view)
        if is_spread(member.spec):
            return
        names = volume_names(member, is_shared)
        hosts = VolumeHosts(view)
        places = {name: hosts.known_hosts(name, member.spec) for name in names}
        for name, nodes in places.items():
            if nodes and view.keyed(ReplicatedVolume, name) is None:
                source = view.node(min(nodes))
                beside = [other for other in places if min(nodes) in places[other]]
                move = move_command(view, beside, source, _NODE) if source is not None else ""
                fix = f"first run `{move}`" if move else f"restore the volume on {_NODE}"
                yield _Data(f"volume {name}", nodes, fix)
        adopted = adopted_volumes(view, member.before)
        if adopted is not None and not can_abandon(member.spec, view.node(adopted.node_id)):
            fix = f"name {_NODE} in deploy.placement.constraints to start without that data"
            yield _Data("anonymous volume", frozenset({adopted.node_id}), fix)
        for need in self._needs:
            if need.member.name == member.name and need.required & member.allowed:
                yield _Data(f"host path {need.path}", need.required, _path_fix(need))

    def _explain_conflict(
        self, member: Member, addresses: Sequence[str], able: Nodes, data: Sequence[_Data]
    ) -> None:
        if able and not member.allowed.intersection(*(one.nodes for one in data)):
            return  # it has no node whatever its ports, which the other checks explain
        subject, there = _subject(addresses), self._names(able)
        own = self._nodes(addresses, AddressState.OWN, AddressState.BINDABLE)
        where = f"which is on {self._names(own)}" if own else f"which only {there} may have"
        if not able and self._adders:
            self._say(
                member,
                self._notices if member.is_changed else self._details,
                f"no node has {subject} yet. The service waits until one does, since"
                f" {self._adders[0]} may add it",
            )
            return
        if not able:
            problem = (
                f"no node has {subject}, on which it publishes a port{self._apart(addresses)}"
            )
            problem += ". Give an address that `ip address` shows on a node, or leave it out"
        elif not able & member.allowed:
            problem = f"it publishes a port on {subject}, {where}, but its constraints rule"
            problem += " that out. Change deploy.placement.constraints or the address"
        else:
            one = next((one for one in data if not one.nodes & able & member.allowed), data[0])
            problem = (
                f"it publishes a port on {subject}, {where}, but its {one.subject} is on"
                f" {self._names(one.nodes)}. Give an address of that node, or"
                f" {one.fix.replace(_NODE, self._names(frozenset({min(own or able)})))}"
            )
        starts_tasks = member.is_changed and member.is_replaced
        can_refuse = starts_tasks and not isinstance(self._target.intent, Restore)
        self._say(member, self._refusals if can_refuse else self._warnings, problem)

    def _apart(self, addresses: Sequence[str]) -> str:
        """Say where each of several addresses is."""
        owners = {one: self._nodes([one], AddressState.OWN) for one in addresses}
        places = [f"{one} is on {self._names(at) or 'no node'}" for one, at in owners.items()]
        return f" ({'; '.join(places)})" if len(places) > 1 else ""

    def _explain_spread(self, member: Member, addresses: Sequence[str], able: Nodes) -> None:
        nodes = {n.id for n in self._view.nodes() if accepts_new_tasks(n)} & member.allowed
        tasks = len(nodes) if is_global(member.spec) else concurrent_tasks(member.spec)
        if tasks > len(able & member.allowed) and (lacking := frozenset(nodes - able)):
            self._say(
                member,
                self._warnings,
                f"its tasks cannot run on {self._names(lacking)}, without"
                f" {_subject(addresses)}. Run one replica, or publish without an address",
            )

    def _explain_choice(self, member: Member, addresses: Sequence[str], nodes: Nodes) -> None:
        subject, names = _subject(addresses), self._names(nodes)
        if nodes <= self._nodes(addresses, AddressState.OWN):
            text = f"{subject} is on {names}; the service runs there"
        elif nodes & self._nodes(addresses, AddressState.OWN, AddressState.BINDABLE):
            text = f"its port opens on {names} without {subject}, and works while that is there"
        else:
            text = (
                f"{subject} has to be on its node, and {names} could not be checked"
                " (down or silent)"
            )
        before = node_addresses(member.before.spec) if member.before is not None else []
        self._say(member, self._notices if addresses != before else self._details, text)

    def _explain_single_replicas(self, members: Sequence[Member]) -> None:
        found = [member for member in members if _hides_clients(member.spec)]
        if not found or sum(1 for _ in self._view.nodes()) == 1:
            return
        names = first_names([short_name(member.spec) for member in found], _NAMED)
        is_news = any(m.before is None or not _hides_clients(m.before.spec) for m in found)
        (self._notices if is_news else self._details).append(
            f"the published ports of {names} are open on every node, but a single replica sees"
            " its clients' IP addresses only at its own node. Updates keep it there, and"
            " `shoal ps` shows that node's address"
        )

    def _explain_hidden_clients(self, members: Sequence[Member]) -> None:
        """A single node forwards nothing, so there the warning is a notice about the future."""
        is_cluster = sum(1 for _ in self._view.nodes()) > 1
        for member in members:
            known = hidden_client_warnings(member.before.spec) if member.before else []
            for text in hidden_client_warnings(member.spec):
                if is_cluster:
                    self._say(member, self._warnings, text)
                else:
                    lines = self._details if text in known else self._notices
                    self._say(member, lines, f"once there is a second node, {text}")

    def _names(self, nodes: Nodes) -> str:
        return node_names(self._view, nodes)

    def _say(self, member: Member, lines: list[str], text: str) -> None:
        lines.append(f"service {short_name(member.spec)}: {text}")


def _subject(addresses: Sequence[str]) -> str:
    return f"the IP address{'es' * (len(addresses) > 1)} {' and '.join(addresses)}"


def _path_fix(need: PathNeed) -> str:
    if need.pin is None:
        return f"provide the path on {_NODE}"
    return (
        f"stop the service, copy the data to the same path on {_NODE} (rsync -a), and rename"
        " the original"
    )


def _hides_clients(spec: ServiceSpec) -> bool:
    """Whether other nodes forward connections to a single replica."""
    is_forwarded = ingress_ports(endpoint_of(spec).ports) and not is_on(spec.labels, LOCAL_ONLY)
    return bool(is_forwarded) and is_single_with_ports(spec)


def _may_add_addresses(spec: ServiceSpec) -> bool:
    """Whether the service can give its host an address, as keepalived or a VPN client does."""
    container = spec.task_template.container_spec
    added = set(map(capability, container.capability_add if container is not None else ()))
    return is_on_host_network(spec.task_template) and (
        bool(added & {"CAP_NET_ADMIN", "ALL"})
        or with_run_options(HostConfig(), run_options(spec.labels)).privileged
    )
