"""Detects whether this manager is the store's only possible writer.

A sole writer's memory has every acknowledged write, so `read_barrier` need not query the store.
This is safe because an existing manager records another node's promotion before that node's
first write, and its demotion after its last.
"""

from manager.store.memory import Memory
from shoal.model.ids import NodeID


class SingleManager:
    """Checks whether this is the only manager."""

    def __init__(self, memory: Memory, me: NodeID) -> None:
        self._memory = memory
        self._me = me

    def __call__(self) -> bool:
        return [node.id for node in self._memory.manager_nodes()] == [self._me]
