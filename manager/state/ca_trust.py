"""Finds the nodes that a CA rotation waits for. Pure."""

from collections.abc import Iterable

from shoal.model.objects import Cluster, Node


def outdated_nodes(cluster: Cluster, nodes: Iterable[Node]) -> list[Node]:
    """Return the member nodes that lack the current certificate or trusted roots."""
    return [node for node in nodes if node.trust != cluster.trust and not node.left]
