"""Forwards requests about containers of other hosts to the agent that has the container.

These are `/containers/{id}/...`, `/exec/{id}/...`, and `/networks/{id}/connect` and
`/disconnect`, which name the container in the body. The local agent sends only requests for
containers that it does not have. A task's node is looked up in the store; for any other
container, all reachable nodes are queried. Request and response are then proxied byte for byte
until both sides close, hijacked connections included.
"""

import asyncio

import msgspec
import structlog
from aiohttp import web

from manager.agents.agent_http import agent_client, get
from manager.api.backend import Backend
from manager.state.app_policies.restarting_nodes import counts_as_ready
from manager.store.memory import Memory
from shoal.common.clock import monotonic
from shoal.common.engine_http import reverse_proxy
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.client_request import build_target
from shoal.common.engine_http.hop import HOP
from shoal.common.engine_http.router import Router, handles
from shoal.model.api.routes import docker_routes
from shoal.model.errors import ClusterError, NotFound
from shoal.model.ids import NodeID

_log = structlog.get_logger(__name__)

SEARCH_SECONDS = 3.0
"""After a match, wait up to this long for other nodes, so duplicates resolve consistently."""
_GIVE_UP_SECONDS = 15.0
_METHODS = ("GET", "HEAD", "POST", "PUT", "DELETE")


class _NetworkRequest(msgspec.Struct, frozen=True, rename="pascal"):
    """The part of a connect or disconnect request that is needed here."""

    container: str = ""
    force: bool = False


class ContainerHandlers:
    """Forwards requests to the node that has the container."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend

    def add_to(self, router: Router) -> None:
        """Forward every container and exec path, including those of newer agents."""
        router.bind_all(self)
        for method in _METHODS:
            router.add(method, "/containers/{id}", self.container, stream=True)
            router.add(method, "/containers/{id}/{rest*}", self.container, stream=True)
            router.add(method, "/exec/{id}/{rest*}", self.exec_instance, stream=True)

    async def container(self, call: Call) -> web.StreamResponse:
        _refuse_forwarded(call, "container", call.parts["id"])
        return await self.forward(call, await self._node_of(call.parts["id"]))

    @handles(docker_routes.NETWORK_CONNECT, docker_routes.NETWORK_DISCONNECT, stream=True)
    async def connect_or_disconnect(self, call: Call) -> web.StreamResponse:
        await call.keep_json()
        request = await call.body(_NetworkRequest)
        _refuse_forwarded(call, "container", request.container)
        try:
            node = await self._node_of(request.container)
        except NotFound:
            if request.force:  # a removed container is on no network
                return call.empty(200)
            raise
        return await self.forward(call, node)

    async def _node_of(self, name_or_id: str) -> NodeID:
        node = container_node(self._backend.operations.memory, name_or_id)
        return node or await self._search("containers", "container", name_or_id)

    async def exec_instance(self, call: Call) -> web.StreamResponse:
        _refuse_forwarded(call, "exec instance", call.parts["id"])
        node = await self._search("exec", "exec instance", call.parts["id"])
        return await self.forward(call, node)

    async def _search(self, route: str, what: str, name_or_id: str) -> NodeID:
        """Query all other ready nodes in parallel; return one that has the object.

        Raises:
            NotFound: no node has it. Also after a timeout, since clients need a 404 to try
                other object types.
        """
        operations = self._backend.operations
        target = build_target(f"/{route}", name_or_id, "json")
        silent = {
            node.id: node.name
            for node in operations.memory.nodes()
            if counts_as_ready(operations.memory, node) and node.id != operations.me
        }
        found: list[NodeID] = []
        began = monotonic()

        async def ask_node(node: NodeID) -> None:
            try:
                status, _ = await get(self._backend.agents, node, target)
            except ClusterError as error:
                _log.info("node search request failed", node=node, reason=str(error))
                return
            del silent[node]
            if status == 200:
                found.append(node)
                if not limit.expired():
                    limit.reschedule(began + SEARCH_SECONDS)

        try:
            async with asyncio.timeout(_GIVE_UP_SECONDS) as limit, asyncio.TaskGroup() as group:
                for node in silent:
                    group.create_task(ask_node(node))
        except TimeoutError:
            _log.info("node search timed out", target=target)
        if not found:
            doubt = (
                f" (no response from {', '.join(sorted(silent.values()))})" if silent else ""
            )
            raise NotFound(f"No such {what}: {name_or_id}{doubt}")
        return min(found)

    async def forward(self, call: Call, node: NodeID) -> web.StreamResponse:
        client = agent_client(self._backend.agents, node)
        return await reverse_proxy.forward(call, client, over_tls=True)


def container_node(memory: Memory, name_or_id: str) -> NodeID | None:
    """Return the node of a task's container, given by id, unique id prefix or name; or None."""
    wanted = name_or_id.removeprefix("/")
    found: set[NodeID] = set()
    for task in memory.tasks():
        if task.node_id is None or task.status.container is None:
            continue
        container_id = task.status.container.container_id
        if wanted in (container_id, task.name):
            return task.node_id
        if container_id.startswith(wanted):
            found.add(task.node_id)
    return found.pop() if len(found) == 1 else None


def _refuse_forwarded(call: Call, what: str, name_or_id: str) -> None:
    """Reject a request that a manager has already forwarded, to prevent loops."""
    if HOP in call.request.headers:
        raise NotFound(f"No such {what}: {name_or_id}")
