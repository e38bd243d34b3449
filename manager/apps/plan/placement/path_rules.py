"""Turns a `PathNeed` into a placement rule and a line in the plan, or into an error."""

from collections.abc import Iterable

from msgspec.structs import replace

from manager.apps.plan.placement.path_needs import Nodes, PathNeed
from manager.apps.services.mount_summary import Subject
from manager.orchestration.tasks.global_nodes import accepts_new_tasks
from manager.state.view import View
from shoal.model.apps.placement import PathRule, PathUse
from shoal.model.defaults import is_global
from shoal.model.formats.wording import first_names
from shoal.model.host_paths import concurrent_tasks, is_spread
from shoal.model.ids import NodeID
from shoal.model.shoal_labels import PIN_VOLUMES, is_on
from shoal.model.volumes.data_mounts import is_data_path

_NAMED = 3


def node_names(view: View, nodes: Iterable[NodeID]) -> str:
    return first_names(sorted(_name(view, node) for node in nodes), _NAMED)


def _name(view: View, identity: NodeID) -> str:
    node = view.node(identity)
    return node.name if node is not None else identity


class PathOutcome:
    """The placement rule, plan message and error for one host path of one service.

    `chosen` is the node of the service's group; `possible` are the group's candidate nodes.
    """

    def __init__(
        self, view: View, need: PathNeed, chosen: NodeID | None, possible: Nodes
    ) -> None:
        self._view = view
        self._need = need
        self._possible = possible
        self._subject = f"device {need.path}" if need.host_path.is_device else need.path
        self._known = (need.holders | need.present) & need.member.allowed
        # If the candidates cannot be queried, the first task that starts reveals where the path
        # is.
        is_guess = chosen in need.unknown - need.holders and len(possible) > 1
        self._chosen = None if is_guess else chosen
        if need.pin is not None:
            self._chosen = need.pin[0]

    @property
    def rule(self) -> PathRule:
        need = self._need
        rule = PathRule(
            path=need.path,
            use=need.use,
            create=need.may_create,
            must_exist=need.path in need.member.must_exist,
        )
        answered = need.states.keys() - need.unknown
        if need.pin is not None:
            return replace(rule, nodes=dict([need.pin]))
        if need.use is PathUse.PER_NODE:
            is_single = (
                not is_spread(need.member.spec) and concurrent_tasks(need.member.spec) <= 1
            )
            preferred = need.holders if is_single and not need.holders >= answered else ()
            lacking = answered - need.present - need.creatable - need.expected
            return self._with_nodes(rule, preferred, lacking)
        if need.is_pinned and self._chosen is not None:
            return self._with_nodes(rule, [self._chosen], ())
        if need.is_awaited:
            return self._with_nodes(rule, (), answered - need.expected)
        nodes = need.required & (need.holders | need.present | self._created_on)
        is_everywhere = nodes == need.states.keys() and len(nodes) > 1
        is_standard = bool(nodes) and nodes >= answered and not is_data_path(need.path)
        # A directory is created only on the nodes that its rule names.
        is_missing = bool(self._created_on or need.on_network - need.present)
        if (is_everywhere or is_standard) and not is_missing:
            return rule
        return self._with_nodes(rule, nodes, answered - nodes)

    @property
    def _created_on(self) -> Nodes:
        """The chosen node, if the path must be created there and no node has data."""
        need = self._need
        return frozenset() if need.holders else need.creatable & {self._chosen}

    def _with_nodes(
        self, rule: PathRule, nodes: Iterable[NodeID], lacking: Iterable[NodeID]
    ) -> PathRule:
        named = {node: _name(self._view, node) for node in sorted(nodes)}
        return replace(rule, nodes=named, lacking=tuple(sorted(lacking)))

    @property
    def refusal(self) -> str:
        """Why the service cannot start or might use the wrong data; "" if neither."""
        need, allowed = self._need, self._need.member.allowed
        if need.pin is not None:
            is_ruled_out = self._view.node(need.pin[0]) and need.pin[0] not in allowed
            return self._pin_ruled_out(need.pin[1]) if is_ruled_out else ""
        if is_global(need.member.spec):
            active = {node.id for node in self._view.nodes() if accepts_new_tasks(node)}
            lacking = (allowed & active) - need.required
            return self._cannot_create(lacking) if lacking else ""
        if self._known or not allowed or (need.is_awaited and need.makers):
            return ""
        if not need.required & allowed:
            return self._cannot_create(allowed)
        silent = need.unknown & self._possible
        is_disposable = not is_data_path(need.path) or not is_on(
            need.member.spec.labels, PIN_VOLUMES, default=True
        )
        if silent and not (need.may_create and is_disposable):
            return (
                f"no reachable node has {self._subject}, and {self._silence(silent)}, so it"
                " may be there. Bring that node back; or create the path on"
                " the target node, or name that node in deploy.placement.constraints"
            )
        return ""

    def _pin_ruled_out(self, hostname: str) -> str:
        return (
            f"its data is in {self._subject} on {hostname}, which its constraints rule out. To"
            " move it, stop the service, copy the data to the same path on the new node (rsync"
            f" -a), and add the label shoal.volumes.abandon={hostname} under deploy.labels."
            " Without a copy, the service then starts with an empty directory"
        )

    def _cannot_create(self, nodes: Nodes) -> str:
        need = self._need
        text = f"{self._subject} does not exist on {node_names(self._view, nodes)}"
        errors = [error for node in sorted(nodes) if (error := need.states[node].error)]
        if need.path in need.member.must_exist:
            text += ", and create_host_path is false"
        elif need.may_create and errors:
            text += f", and cannot be created ({errors[0]})"
        elif not need.host_path.is_device:
            text += ", and a directory must not take the place of a file or socket"
        fix = "attach it" if need.host_path.is_device else "create it"
        if need.present:
            there = node_names(self._view, need.present)
            return f"{text}: {fix}, or choose {there} with deploy.placement.constraints"
        return f"{text}: {fix}, or correct the path"

    def _silence(self, nodes: Nodes) -> str:
        why = self._need.states[min(nodes)].error
        return f"{node_names(self._view, nodes)} could not be checked ({why})"

    def line(self, who: Subject) -> str:
        need, rule = self._need, self.rule
        if need.is_awaited or (
            is_global(need.member.spec) and need.expected & need.member.allowed
        ):
            return f"{self._subject} {self._expected()}"
        if rule.use is PathUse.PER_NODE:
            return f"{self._subject} {self._per_node(who)}"
        if need.is_pinned and self._chosen is not None:
            return f"{self._subject} {self._on_one_node(self._chosen, who)}"
        if not self._known:
            silence = self._silence(need.unknown) if need.unknown else "no node has it"
            return f"{self._subject} has to exist on the task's node: {silence}"
        if self._created_on:
            created, empty = (
                node_names(self._view, at) for at in (self._created_on, need.present)
            )
            text = f"is created on {created}, where {who.does('has', 'have')} to run"
            text += f"; it is empty on {empty}"
        elif not rule.nodes:
            asked = " that could be checked" if need.unknown else ""
            text = f"exists on every node{asked}, and does not pin {who.name}"
        else:
            there = node_names(self._view, rule.nodes)
            text = f"exists on {there}; {who.does('runs', 'run')} there"
        if need.on_network:
            text += "; it is on a network file system"
        elif need.host_path.is_writable and is_data_path(need.path) and len(need.using) > 1:
            text += "; it runs on several nodes already, each with its own files"
        return f"{self._subject} {text}"

    def _expected(self) -> str:
        need = self._need
        text = (
            f"does not exist on {node_names(self._view, need.expected & need.member.allowed)}"
        )
        if not need.makers:
            return f"{text}, where create_host_path makes it a directory"
        return f"{text} yet; service {min(need.makers.values())} may create it"

    def _per_node(self, who: Subject) -> str:
        need, text = self._need, f"does not pin {who.name}"
        if missing := need.creatable & need.member.allowed:
            where = node_names(self._view, missing)
            text = f"is missing on {where}, and is created where a task starts; it {text}"
        if need.host_path.is_writable and is_data_path(need.path):
            text += ", so each node has its own files"
        return text

    def _on_one_node(self, node: NodeID, who: Subject) -> str:
        need = self._need
        name = need.pin[1] if need.pin is not None else _name(self._view, node)
        state = need.states.get(node)
        if state is None or node in need.unknown:
            text = f"is assumed to be on {name}, which could not be checked"
        else:
            text = f"exists on {name}" if state.exists else f"is created on {name}"
        text += f"; {who.does('is', 'are')} pinned to that node"
        stored = need.member.rules.get(need.path)
        if stored is not None and stored.use is PathUse.PINNED and node not in stored.nodes:
            text += "".join(f", no longer to {earlier}" for earlier in stored.nodes.values())
        if others := (need.holders or need.present) - {node}:
            text += f". It also exists on {node_names(self._view, others)}"
            text += "" if need.holders else ", empty"
            if need.pin is None:
                text += "; to use that, name the node in deploy.placement.constraints"
        if need.pin is None and (silent := need.unknown - {node}):
            text += f". {self._silence(silent)}"
        return text
