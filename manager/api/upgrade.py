"""`/shoal/v1/upgrade`: each node's version, and raising the cluster's data format.

Nodes are queried on every request: a stored report would go stale if a node were downgraded to
a version that does not write it.
"""

from aiohttp import web

from manager.agents.node_queries import NodeQueries
from manager.api.backend import Backend
from manager.state.keyed_changes import edit
from manager.state.view import may_write
from manager.store.memory import Memory
from shoal.common.aio.concurrent import run_all
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.model import releases
from shoal.model.api.routes import shoal_routes
from shoal.model.changes import Group
from shoal.model.errors import FailedPrecondition, Unavailable
from shoal.model.ids import NodeID
from shoal.model.nodes.cluster_format import CLUSTER_FORMAT, ClusterFormat
from shoal.model.objects import Node, NodeSession
from shoal.model.releases import Format, NodeRelease

_ANSWER_SECONDS = 10.0


class UpgradeHandlers:
    """The upgrade handlers; each responds with an `UpgradeStatus`."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._queries = NodeQueries(backend.ask_agent, _ANSWER_SECONDS)

    @handles(shoal_routes.UPGRADE_STATUS)
    async def status(self, call: Call) -> web.StreamResponse:
        return call.json(await self._status((await self._backend.read(call)).memory))

    @handles(shoal_routes.UPGRADE_FINISH)
    async def finish(self, call: Call) -> web.StreamResponse:
        operations = await self._backend.read(call)
        memory = operations.memory
        asked = _manager_sessions(memory)
        status = await self._status(memory)
        if status.obstacles:
            raise FailedPrecondition(
                f"cannot raise the store format: {'; '.join(status.obstacles)}"
            )
        if (target := status.rises_to) is not None:
            await operations.writer.write(lambda: (rise(memory, target, asked), None))
        return call.json(releases.upgrade_status(status.nodes, memory.format))

    async def _status(self, memory: Memory) -> releases.UpgradeStatus:
        answers = await run_all(
            self._release(node)
            for node in sorted(memory.nodes(), key=lambda node: node.hostname)
        )
        return releases.upgrade_status(answers, memory.format)

    async def _release(self, node: Node) -> NodeRelease:
        version = await self._queries.version(node.id)
        host = None
        if version is not None and may_write(node):
            target = shoal_routes.HOST_RELEASE.path()
            host = await self._queries.read_or_none(node.id, target, releases.HostRelease)
        return NodeRelease(
            id=node.id,
            hostname=node.name,
            is_manager=may_write(node),
            version=version or "",
            member=host.member if host else None,
        )


def _manager_sessions(memory: Memory) -> dict[NodeID, NodeSession | None]:
    return {node.id: node.session for node in memory.manager_nodes()}


def rise(memory: Memory, target: Format, asked: dict[NodeID, NodeSession | None]) -> Group:
    """Return the write that raises the store format; fail if the managers have changed."""
    if _manager_sessions(memory) != asked:
        raise Unavailable("a manager has just joined or restarted: try again", retry_after=1.0)
    changes = edit(memory, ClusterFormat, CLUSTER_FORMAT, None, format=target)
    return Group(changes, "format raised")
