"""Detects whether this manager is the store's only possible writer.

A sole writer's memory has every acknowledged write, so `read_barrier` need not query the store.
This is safe because an existing manager records another node's promotion before that node's
first write, and its demotion after its last.
"""

from collections.abc import Iterable

from manager.store.memory import Memory
from shoal.model.ids import NodeID
from shoal.model.objects import Node
from shoal.model.states import NodeRole


class SoleWriter:
    """Checks whether this is the only manager; cached until a node changes."""

    def __init__(self, memory: Memory, me: NodeID) -> None:
        self._memory = memory
        self._me = me
        self._nodes: Iterable[Node] = ()
        self._answer = False

    def __call__(self) -> bool:
        nodes = self._memory.nodes()
        if nodes is not self._nodes:
            self._nodes = nodes
            self._answer = [node.id for node in nodes if may_write(node)] == [self._me]
        return self._answer


def may_write(node: Node) -> bool:
    """Whether a node is a manager, or is being promoted or demoted."""
    is_wanted = node.spec.role == NodeRole.MANAGER.value
    return is_wanted or node.role is NodeRole.MANAGER or node.manager is not None
