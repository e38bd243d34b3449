"""`/shoal/v1/audit` and `/shoal/v1/timeline`. Without a quorum, both add a warning."""

import asyncio
from http import HTTPStatus

import msgspec
from aiohttp import web
from yarl import URL

from manager.access.app_views import entry_filter
from manager.agents import agent_http
from manager.api.backend import Backend
from manager.store import keys
from shoal.common.aio.concurrent import run_all
from shoal.common.engine_http.audit_query import parse_selection
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.model.access.audit import Entries, Entry
from shoal.model.api.routes import shoal_routes
from shoal.model.errors import ClusterError, Unavailable
from shoal.model.objects import Node
from shoal.model.states import NodeState

_HOST_SECONDS = 10.0
_HOST_BYTES = 16 << 20
_HOSTS_AT_ONCE = 16
_TIMELINE_KINDS = frozenset(
    {"app", "service", "node", "swarm", "network", "secret", "config", "ingress", "certificate"}
)
"""Audit entry kinds in the activity feed; no logins or users, as viewers read it."""


class AuditHandlers:
    """Collects entries from the store and from the nodes."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._log = backend.operations.audit

    @handles(shoal_routes.AUDIT_LOG)
    async def audit(self, call: Call) -> web.StreamResponse:
        selection = parse_selection(call, self._backend.clock.now())
        warnings = await self._catch_up(call)
        entries = await self._log.read(keys.AUDIT, selection)
        target = str(URL(shoal_routes.HOST_AUDIT_LOG.path()).with_query(call.request.query))
        turns = asyncio.Semaphore(_HOSTS_AT_ONCE)

        async def add(node: Node) -> None:
            try:
                async with turns:
                    more = await self._of_host(node, target)
            except ClusterError as error:
                warnings.append(f"the actions on {node.name} are missing: {error}")
            else:
                entries[:] = selection.newest([*entries, *more])

        await run_all(add(node) for node in self._backend.operations.memory.nodes())
        return call.json(Entries(entries=tuple(entries), warnings=tuple(sorted(warnings))))

    @handles(shoal_routes.TIMELINE)
    async def timeline(self, call: Call) -> web.StreamResponse:
        selection = parse_selection(call, self._backend.clock.now())
        warnings = await self._catch_up(call)
        only = entry_filter(self._backend.operations.memory)
        selection = msgspec.structs.replace(selection, only=only)
        entries = await self._log.read(keys.EVENTS, selection)
        entries += await self._log.read(keys.DEATHS, selection)
        if kinds := _TIMELINE_KINDS & (selection.kinds or _TIMELINE_KINDS):
            entries += await self._log.read(
                keys.AUDIT, msgspec.structs.replace(selection, kinds=kinds)
            )
        return call.json(
            Entries(entries=tuple(selection.newest(entries)), warnings=tuple(warnings))
        )

    async def _catch_up(self, call: Call) -> list[str]:
        """Wait until this manager has all entries; return a warning without a quorum."""
        if not await self._backend.catch_up(call):
            return ["this manager has no quorum: the newest entries may be missing"]
        return []

    async def _of_host(self, node: Node, target: str) -> tuple[Entry, ...]:
        if node.state is NodeState.DOWN:
            raise Unavailable("it is down")
        try:
            async with asyncio.timeout(_HOST_SECONDS):
                status, body = await agent_http.get(
                    self._backend.agents, node.id, target, limit=_HOST_BYTES
                )
            if status != HTTPStatus.OK:
                raise Unavailable(f"it responded with status {status}; it may need an upgrade")
            entries = msgspec.json.decode(body, type=Entries).entries
        except TimeoutError as error:
            raise Unavailable("it did not respond in time") from error
        except (msgspec.DecodeError, UnicodeError) as error:
            raise Unavailable(f"its response is malformed: {error}") from error
        # A node may only report its own entries.
        return tuple(msgspec.structs.replace(entry, host=node.hostname) for entry in entries)
