"""Wraps the agent's API handlers and records actions on this host in the audit log.

A forwarded request is recorded on the node that executes it.
"""

import asyncio
from collections.abc import Callable
from http import HTTPStatus

import msgspec
from aiohttp import web

from agent.audit.actions import action_of, name_and_detail
from agent.audit.host_log import HostLog
from shoal.common.aio.pacing import LARGE_BYTES
from shoal.common.clock import Clock
from shoal.common.engine_http.audit_query import parse_selection
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.callers import current_caller
from shoal.common.engine_http.error_statuses import status_of
from shoal.common.engine_http.router import BoundRoute, handles
from shoal.model.access.audit import SHOAL, Entries, Entry
from shoal.model.api.routes import docker_routes, shoal_routes
from shoal.model.errors import ClusterError

_STREAM_SECONDS = 1.0
"""Streaming requests may last for days, so they are logged after this time, unfinished."""


class Recorder:
    """Records actions. `find_name` returns a container's name, or raises `ClusterError`."""

    def __init__(
        self, log: HostLog, hostname: str, find_name: Callable[[str], str], clock: Clock
    ) -> None:
        self._log = log
        self._hostname = hostname
        self._find_name = find_name
        self._clock = clock

    @handles(shoal_routes.HOST_AUDIT_LOG)
    async def list_entries(self, call: Call) -> web.StreamResponse:
        entries = await self._log.read(parse_selection(call, self._clock.now()))
        return call.json(Entries(entries=tuple(entries)))

    async def run(self, route: BoundRoute, call: Call) -> web.StreamResponse:
        """Run the route's handler, and add an audit entry if the request is an action."""
        entry = self._begin(route, call)
        if entry is None:
            return await route.handler(call)
        status, created, is_recorded = int(HTTPStatus.OK), "", False
        described: tuple[str, str] | None = None

        def record() -> None:
            nonlocal is_recorded
            # Only the status: the message of an error may quote a secret from the request.
            error = (
                HTTPStatus(status).phrase.lower() if status >= HTTPStatus.BAD_REQUEST else ""
            )
            if not call.is_forwarded and (error or not is_recorded):
                name, detail = described or name_and_detail(call)
                name = entry.name or created or name
                self._log.append(
                    msgspec.structs.replace(entry, name=name, detail=detail, error=error)
                )
            is_recorded = True

        loop = asyncio.get_running_loop()
        timer = loop.call_later(_STREAM_SECONDS, record) if route.stream else None
        try:
            response = await route.handler(call)
        except Exception as error:
            if not call.response_started:
                status = status_of(error) if isinstance(error, ClusterError) else 500
            raise
        else:
            status, created = response.status, self._created_name(route, response)
            return response
        finally:
            if timer is not None:
                timer.cancel()
            try:
                if not call.is_forwarded and len(call.kept_body or b"") > LARGE_BYTES:
                    described = await asyncio.to_thread(name_and_detail, call)
            finally:
                record()

    def _begin(self, route: BoundRoute, call: Call) -> Entry | None:
        """Create the audit entry before the request runs, since it may remove its container."""
        found, caller = action_of(route), current_caller()
        if found is None or (caller == SHOAL and found[0] in ("shoal", "swarm")):
            return None
        kind, action = found
        if action == "pull" and call.text("fromSrc"):
            action = "import"
        return Entry(
            time=self._clock.now(),
            caller=caller,
            kind=kind,
            action=action or call.path.rpartition("/")[2],
            name=self._container(call.parts.get("id", "")) if kind == "container" else "",
            host=self._hostname,
        )

    def _created_name(self, route: BoundRoute, response: web.StreamResponse) -> str:
        if route.pattern != docker_routes.CONTAINER_CREATE.pattern or not isinstance(
            response, web.Response
        ):
            return ""
        return self._container(msgspec.json.decode(response.text or "{}").get("Id", ""))

    def _container(self, name_or_id: str) -> str:
        try:
            return self._find_name(name_or_id)
        except ClusterError:
            return name_or_id
