"""Tells whether a node has a capability. Pure.

COMPAT(peer 0.3): Only this module infers that for 0.1 to 0.3, which report none.
"""

from manager.state.view import View
from shoal.model.capabilities import Capability, reported_capabilities
from shoal.model.ingress.traefik_source import CAPABLE_LABEL
from shoal.model.objects import Node
from shoal.model.replication.reports import NodeReplication
from shoal.model.states import NodeState


def has_capability(view: View, node: Node, capability: Capability) -> bool:
    """Whether a node reports a capability, or the records of an older node show it."""
    if (reported := reported_capabilities(node)) is not None:
        return capability in reported
    if capability is Capability.IMAGE_SHARING:
        return node.shares_images
    if capability.since == "0.2":
        return node.description is not None and CAPABLE_LABEL in node.description.engine.labels
    replication = view.keyed(NodeReplication, node.id)
    return (
        capability.since == "0.3" and replication is not None and replication.report is not None
    )


def managers_have(view: View, capability: Capability) -> bool:
    """Whether every manager that may become the leader has a capability."""
    managers = (node for node in view.manager_nodes() if node.manager is not None)
    return all(has_capability(view, node, capability) for node in managers)


def capabilities_of_version(version: str) -> frozenset[Capability]:
    """Return the capabilities of a node that reports only its version."""
    # COMPAT(peer 0.3): Nodes before 0.4 report no capabilities. The version is more exact than
    # their records: a manager of 0.2 does not maintain those of 0.3.
    releases = {"0.1.": (), "0.2.": ("0.2",)}.get(version[:4], ("0.2", "0.3"))
    return frozenset(capability for capability in Capability if capability.since in releases)


def nodes_without_image_sharing(view: View) -> list[Node]:
    """Return the live nodes that can pull images only from registries."""
    # COMPAT(peer 0.1): Only nodes of 0.1 are among them.
    return [
        node
        for node in view.nodes()
        if node.description is not None
        and node.state is not NodeState.DOWN
        and not has_capability(view, node, Capability.IMAGE_SHARING)
    ]
