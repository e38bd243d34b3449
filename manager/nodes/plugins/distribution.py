"""Stores the cluster's plugins and sends nodes install or remove orders. Leader only.

A node's description shows when it has applied an order. Until then the order is retried,
independently for each node and plugin.
"""

from collections.abc import Iterator
from functools import partial
from http import HTTPStatus
from urllib.parse import quote

import msgspec
import structlog

from manager.agents import agent_http
from manager.agents.connector import AgentConnector
from manager.nodes.plugins import plan
from manager.orchestration.controller_runner import Jobs
from manager.state.keyed_changes import put
from manager.store.commit import Commit
from manager.store.encryption import Sealer
from manager.store.memory import Memory
from shoal.common.aio.backoff import Backoff
from shoal.common.aio.stalls import awake_timeout
from shoal.common.engine_http.client_request import build_target
from shoal.model.api.routes.shoal_routes import PLUGIN_COPY_INSPECT
from shoal.model.changes import Change, Delete
from shoal.model.errors import ClusterError
from shoal.model.ids import NodeID
from shoal.model.nodes.plugins import ClusterPlugin, PluginCopy

_log = structlog.get_logger(__name__)

_READ_SECONDS, _ORDER_SECONDS = 5.0, 900.0
_RETRIES = Backoff(first=2.0, cap=30.0)


class PluginDistribution:
    """Executes the orders that `plan` computes."""

    def __init__(
        self, memory: Memory, commit: Commit, jobs: Jobs, agents: AgentConnector, sealer: Sealer
    ) -> None:
        self._memory = memory
        self._commit = commit
        self._jobs = jobs
        self._agents = agents
        self._sealer = sealer

    async def reconcile(self) -> float | None:
        await self._store()
        orders, stored = dict.fromkeys(plan.orders(self._memory)), plan.stored(self._memory)
        for key in self._jobs.running:
            if key not in orders:
                self._jobs.cancel(key)
        for order in orders:
            delays = _RETRIES.without_jitter()
            self._jobs.start(
                order, partial(self._send, order, stored.get(order.plugin), delays)
            )
        is_behind = plan.changed_at_source(self._memory) or plan.withdrawn(self._memory)
        return _READ_SECONDS if is_behind else None

    async def _store(self) -> None:
        changes: list[Change] = [
            Delete(withdrawn) for withdrawn in plan.withdrawn(self._memory)
        ]
        for name, node in plan.changed_at_source(self._memory).items():
            if (content := await self._ask(node, "GET", name, _READ_SECONDS)) is None:
                continue
            key = ClusterPlugin.id_for(quote(name, safe=""))
            plugin = ClusterPlugin(
                id=key,
                name=name,
                source=node,
                revision=msgspec.json.decode(content, type=PluginCopy).revision,
                sealed=self._sealer.seal(content, key),
            )
            changes.append(put(self._memory, plugin))
        await self._commit.write_each("cluster plugin", changes)

    async def _send(
        self, order: plan.Order, plugin: ClusterPlugin | None, delays: Iterator[float]
    ) -> float:
        """Send an order, and return the seconds until it is repeated."""
        method, content = "DELETE", b""
        if plugin is not None:
            method, content = "POST", self._sealer.open(plugin.sealed, plugin.id)
        await self._ask(order.node, method, order.plugin, _ORDER_SECONDS, content)
        return next(delays)

    async def _ask(
        self, node: NodeID, method: str, plugin: str, seconds: float, content: bytes = b""
    ) -> bytes | None:
        target = build_target(PLUGIN_COPY_INSPECT.path(), query={"name": plugin})
        try:
            async with awake_timeout(seconds):
                status, answer = await agent_http.ask(
                    method, self._agents, node, target, content=content
                )
        except (ClusterError, TimeoutError) as error:
            status, answer = HTTPStatus.SERVICE_UNAVAILABLE, repr(error).encode()
        if status == HTTPStatus.OK:
            return answer
        reason = answer[:500].decode(errors="replace").strip()
        _log.info("node's plugin is out of sync", node=node, plugin=plugin, reason=reason)
        return None
