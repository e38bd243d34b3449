"""The peers that a node reports as unreachable for its containers. Pure."""

from collections.abc import Iterable

from shoal.model.ids import NodeID
from shoal.model.nodes.notes import NOTE
from shoal.model.nodes.plugins import Entry
from shoal.model.objects import Node

_UNREACHABLE = f"{NOTE}unreachable"
"""The type of an entry in `EngineDescription.plugins`, which managers of any version keep."""


def unreachable_entries(peers: Iterable[str]) -> tuple[Entry, ...]:
    return tuple((_UNREACHABLE, peer) for peer in peers)


def unreachable_peers(node: Node) -> set[NodeID]:
    entries = node.description.engine.plugins if node.description is not None else ()
    return {NodeID(peer) for kind, peer in entries if kind == _UNREACHABLE}
