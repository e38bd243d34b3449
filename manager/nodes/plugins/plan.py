"""Computes the cluster's plugins, and what each node must install or remove. Pure."""

from collections import defaultdict
from collections.abc import Iterator
from functools import partial

from msgspec import Struct

from manager.state.view import View
from shoal.model.changes import Event
from shoal.model.ids import NodeID
from shoal.model.nodes.plugins import (
    COPIED,
    PROBLEM,
    REVISION,
    ClusterPlugin,
    labelled,
    reported,
)
from shoal.model.objects import Node
from shoal.model.states import NodeRole, NodeState


class Order(Struct, frozen=True):
    """An order for a node to run a plugin revision or, without one, remove the plugin."""

    node: NodeID
    plugin: str
    revision: str = ""


def stored(view: View) -> dict[str, ClusterPlugin]:
    return {plugin.name: plugin for plugin in view.all_keyed(ClusterPlugin)}


def affects_plugins(event: Event, view: View) -> bool:
    """Whether the cluster has plugins, or the changed node names or reports any."""
    return bool(view.all_keyed(ClusterPlugin)) or any(
        labelled(node.spec.labels) or reported(node, REVISION, COPIED, PROBLEM)
        for node in (event.before, event.after)
        if isinstance(node, Node)
    )


def sources(view: View) -> dict[str, Node]:
    """Map each plugin in a `shoal.plugins` label to the manager it is copied from.

    Workers are never sources: a compromised one could run its code on all nodes.
    """
    candidates, known = defaultdict[str, list[Node]](list), stored(view)
    for node in view.nodes():
        for name in labelled(node.spec.labels) if node.spec.role == NodeRole.MANAGER else ():
            candidates[name].append(node)
    return {
        name: min(nodes, key=partial(_rank, known.get(name)))
        for name, nodes in candidates.items()
    }


def _rank(plugin: ClusterPlugin | None, node: Node) -> tuple[bool, bool, NodeID]:
    """Sort key for source managers: up and current first, then the existing source."""
    is_source = plugin is not None and plugin.source == node.id
    is_current = plugin is None or reported(node, REVISION).get(plugin.name) == plugin.revision
    is_fit = node.state is not NodeState.DOWN and (is_source or is_current)
    return not is_fit, not is_source, node.id


def changed_at_source(view: View) -> dict[str, NodeID]:
    """Map plugins that changed on their source manager to that manager's node."""
    known = {name: (plugin.source, plugin.revision) for name, plugin in stored(view).items()}
    return {
        name: node.id
        for name, node in sources(view).items()
        if node.state is NodeState.READY
        and (revision := reported(node, REVISION).get(name))
        and known.get(name) != (node.id, revision)
    }


def withdrawn(view: View) -> list[ClusterPlugin]:
    """Return stored plugins whose source manager exists but dropped the label."""
    named = sources(view)
    return [
        plugin
        for name, plugin in stored(view).items()
        if name not in named
        and (node := view.node(plugin.source)) is not None
        and name not in labelled(node.spec.labels)
    ]


def orders(view: View) -> Iterator[Order]:
    """Yield the pending orders for ready nodes."""
    known, named = stored(view), sources(view)
    for node in view.nodes():
        if node.state is not NodeState.READY:
            continue
        running = reported(node, REVISION)
        for name, plugin in known.items():
            is_source = name in named and named[name].id == node.id
            if not is_source and running.get(name) != plugin.revision:
                yield Order(node.id, name, plugin.revision)
        never_installed = reported(node, PROBLEM).keys() - running.keys()
        for name in sorted({*reported(node, COPIED), *never_installed}):
            if name not in known and name not in named:
                yield Order(node.id, name)
