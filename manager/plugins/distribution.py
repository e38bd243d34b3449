"""Stores the cluster's plugins, and gives hosts their orders. Run by the leader.

A host shows in its description that it has obeyed. Until then the order is repeated, for each
host and plugin apart from the others.
"""

import asyncio
import contextlib
from http import HTTPStatus
from urllib.parse import quote

import msgspec
import structlog
from msgspec.structs import replace

from manager.agents import agent_http
from manager.agents.connector import AgentConnector
from manager.plugins import plan
from manager.store.commit import Commit
from manager.store.encryption import Sealer
from manager.store.memory import Memory
from shoal.common.aio.backoff import Backoff
from shoal.model.changes import Change, Create, Delete, Group, Update
from shoal.model.errors import ClusterError
from shoal.model.ids import NodeID
from shoal.model.objects import Node
from shoal.model.plugins import COPIES_PATH, ClusterPlugin, PluginCopy

_log = structlog.get_logger(__name__)

_READ_SECONDS, _ORDER_SECONDS, _BATCH_SECONDS = 5.0, 900.0, 0.2
_RETRIES = Backoff(first=2.0, cap=30.0)


class PluginDistribution:
    """Carries out what `plan` says."""

    def __init__(self, memory: Memory, agents: AgentConnector, sealer: Sealer) -> None:
        self._memory = memory
        self._agents = agents
        self._sealer = sealer

    async def run(self, commit: Commit) -> None:
        given: dict[plan.Order, asyncio.Task[None]] = {}
        async with asyncio.TaskGroup() as group:
            while True:
                with self._memory.woken_by(Node) as woken:
                    await self._store(commit)
                    orders = set(plan.orders(self._memory))
                    for order in given.keys() - orders:
                        given.pop(order).cancel()
                    for order in orders - given.keys():
                        work = self._repeat(order, plan.stored(self._memory).get(order.plugin))
                        given[order] = group.create_task(work, name="plugin")
                    is_behind = plan.changed_at_source(self._memory) or plan.withdrawn(
                        self._memory
                    )
                    with contextlib.suppress(TimeoutError):
                        async with asyncio.timeout(_READ_SECONDS if is_behind else None):
                            await woken.wait()
                await asyncio.sleep(_BATCH_SECONDS)

    async def _store(self, commit: Commit) -> None:
        changes: list[Change] = [Delete(each) for each in plan.withdrawn(self._memory)]
        for name, node in plan.changed_at_source(self._memory).items():
            if (content := await self._ask(node, "GET", name, _READ_SECONDS)) is None:
                continue
            key, known = (
                ClusterPlugin.id_for(quote(name, safe="")),
                plan.stored(self._memory).get(name),
            )
            plugin = ClusterPlugin(
                id=key,
                name=name,
                source=node,
                revision=msgspec.json.decode(content, type=PluginCopy).revision,
                sealed=self._sealer.seal(content, key),
            )
            changes.append(
                Update(replace(plugin, guard=known.guard)) if known else Create(plugin)
            )
        if changes:
            done = await commit.commit([Group((each,), "cluster plugin") for each in changes])
            await self._memory.wait_for(done.revision)

    async def _repeat(self, order: plan.Order, plugin: ClusterPlugin | None) -> None:
        method, content = "DELETE", b""
        if plugin is not None:
            method, content = "POST", self._sealer.open(plugin.sealed, plugin.id)
        for delay in _RETRIES.without_jitter():
            await self._ask(order.node, method, order.plugin, _ORDER_SECONDS, content)
            await asyncio.sleep(delay)

    async def _ask(
        self, node: NodeID, method: str, plugin: str, seconds: float, content: bytes = b""
    ) -> bytes | None:
        target = f"{COPIES_PATH}?name={quote(plugin, safe='')}"
        try:
            async with asyncio.timeout(seconds):
                status, answer = await agent_http.ask(
                    method, self._agents, node, target, content=content
                )
        except (ClusterError, TimeoutError) as error:
            status, answer = HTTPStatus.SERVICE_UNAVAILABLE, repr(error).encode()
        if status == HTTPStatus.OK:
            return answer
        reason = answer[:500].decode(errors="replace").strip()
        _log.info("plugin of a host is not in step", node=node, plugin=plugin, reason=reason)
        return None
