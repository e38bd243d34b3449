"""Asks nodes for their version, for what a deploy can do only with upgraded agents."""

import asyncio

import msgspec

from manager.apps.images import AskAgent
from manager.orchestrator.slots import name_of
from manager.view import View
from shoal.model.errors import ClusterError
from shoal.model.objects import Node
from shoal.model.states import NodeState

_SECONDS = 10.0
_AT_ONCE = 16
_WITH_FIXED_SUBNETS = ("shoal-0.1.", "shoal-0.2.")


class _Version(msgspec.Struct, frozen=True, rename="pascal"):
    git_commit: str


async def nodes_with_fixed_subnets(view: View, ask: AskAgent) -> list[str]:
    """Return the nodes that may not route running containers to a network's new subnet."""
    found: list[str] = []
    connections = asyncio.Semaphore(_AT_ONCE)

    async def check(node: Node) -> None:
        try:
            async with connections, asyncio.timeout(_SECONDS):
                _, body = await ask(node.id, "/version", {})
            version = msgspec.json.decode(body, type=_Version).git_commit
        except (ClusterError, TimeoutError, msgspec.MsgspecError):
            found.append(f"{name_of(node)} (no answer)")
            return
        if version.startswith(_WITH_FIXED_SUBNETS):
            found.append(name_of(node))

    async with asyncio.TaskGroup() as group:
        for node in [node for node in view.nodes() if node.state is NodeState.READY]:
            group.create_task(check(node), name=f"version of {node.id}")
    return sorted(found)
