"""Refuses requests about backups while the leader is too old for them."""

from manager.api.backend import Backend
from manager.apps.plan.node_versions import require_new_nodes
from shoal.model.capabilities import Capability


async def check_leader(backend: Backend, needed: Capability) -> None:
    leader, operations = backend.leader(), backend.operations
    if leader and leader != operations.me and (node := operations.memory.node(leader)):
        await require_new_nodes(backend.ask_agent, (node,), needed)
