"""The handlers of git sources. The leader answers: only it has the polls and the live logs."""

import asyncio
from collections.abc import AsyncIterator

import structlog
from aiohttp import web
from msgspec.structs import replace

from manager.api.backend import Backend
from manager.api.leader_relay import relay_to_leader
from manager.automation.git.controller import Sources
from manager.automation.git.credentials import credentials_of
from manager.automation.git.logs import Log, stored_lines
from manager.automation.git.requests import SourceRequests
from manager.automation.git.status import (
    branch_status,
    existing_source,
    find_branch,
    source_status,
)
from manager.ingress.domain_ownership import dashboard_domain
from manager.ingress.traefik_service import proxy_service
from manager.state.pauses import why_paused
from manager.state.view import manager_contacts
from shoal.common.clock import monotonic
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.callers import caller_is_limited, caller_sees, current_caller
from shoal.common.engine_http.router import handles
from shoal.model.api.apps.git_sources import (
    RUNNING,
    LogEvent,
    SourceRequest,
    SourceStatus,
    SyncRequest,
)
from shoal.model.api.routes import git_routes
from shoal.model.errors import NotFound, Unavailable
from shoal.model.formats.addresses import host_and_port
from shoal.model.git.sources import WEBHOOK_PATH, GitBranch, GitSource
from shoal.model.ids import NodeID

_log = structlog.get_logger(__name__)

_START_SECONDS = 10.0
_RELAY_SECONDS = 3.0
_FOLLOW_SECONDS = 0.1
_KEEP_ALIVE_SECONDS = 5.0


class GitHandlers:
    """The handlers of `/shoal/v1/git` and `/shoal/v1/apps/APP/git`."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._view = backend.operations.memory
        self._requests = SourceRequests(backend.operations, backend.clock, backend.run_git_job)

    @handles(git_routes.SOURCE_LIST)
    async def list(self, call: Call) -> web.StreamResponse:
        await self._backend.catch_up(call)
        sources = [s for s in self._view.all_keyed(GitSource) if caller_sees(s.app)]
        if sources and (relayed := await self._from_leader(call)) is not None:
            return relayed
        return call.json([self._status(source) for source in sources])

    @handles(git_routes.SOURCE_STATUS)
    async def status(self, call: Call) -> web.StreamResponse:
        await self._backend.catch_up(call)
        source = existing_source(self._view, call.parts["app"])
        relayed = await self._from_leader(call)
        return call.json(self._status(source)) if relayed is None else relayed

    @handles(git_routes.SOURCE_SET)
    async def set(self, call: Call) -> web.StreamResponse:
        app = call.parts["app"]
        request = await call.body(SourceRequest)
        backend = self._backend
        await backend.operations.barrier.wait()
        if (relayed := await relay_to_leader(backend, call, request)) is not None:
            return relayed
        notices = await self._requests.put(app, request)
        await (await self._leading(app)).look(app)
        status = self._status(existing_source(self._view, app))
        return call.json(replace(status, notices=(*notices, *status.notices)))

    @handles(git_routes.SOURCE_SYNC)
    async def sync(self, call: Call) -> web.StreamResponse:
        app = call.parts["app"]
        request = await call.optional_body(SyncRequest) or SyncRequest()
        if (relayed := await relay_to_leader(self._backend, call, request)) is not None:
            return relayed
        await self._requests.resume(app)
        sources = await self._leading(app)
        await sources.look(app, request.branch)
        if await self._requests.retry(app, request):
            await sources.settle()
        return call.json(self._status(existing_source(self._view, app)))

    @handles(git_routes.SOURCE_WAKE)
    async def wake(self, call: Call) -> web.StreamResponse:
        if (relayed := await relay_to_leader(self._backend, call)) is not None:
            return relayed
        source = existing_source(self._view, call.parts["app"])
        if not why_paused(self._view, source):
            (await self._leading(source.app)).ask(source)
        return call.json({})

    @handles(git_routes.SOURCE_REMOVE)
    async def remove(self, call: Call) -> web.StreamResponse:
        await self._backend.operations.barrier.wait()
        status = self._status(existing_source(self._view, call.parts["app"]))
        notices = await self._requests.remove(status.app)
        return call.json(replace(status, webhook_url="", notices=notices))

    @handles(git_routes.SOURCE_LOG)
    async def log(self, call: Call) -> web.StreamResponse:
        await self._backend.catch_up(call)
        app, name = call.parts["app"], call.text("branch")
        if self._branch(app, name)[1].state in RUNNING:
            relayed = await relay_to_leader(self._backend, call, is_stream=True)
            if relayed is not None:
                return relayed
        stream = await call.stream("application/json")
        async for event in self._log_events(app, name, follows=call.flag("follow")):
            await stream.json(event)
        return stream.response

    async def _log_events(
        self, app: str, name: str, *, follows: bool
    ) -> AsyncIterator[LogEvent]:
        """End without a status if the leader changes, so that the client asks again."""
        shown, is_live, count = Log(), False, 0
        sent_at, leader = monotonic(), self._backend.leader()
        while self._backend.leader() == leader:
            source, branch = self._branch(app, name)
            status = branch_status(
                self._view, source, branch, is_viewer=current_caller().is_viewer
            )
            sources = self._sources()
            is_over = status.state not in RUNNING
            log = sources.log_of(branch) if sources is not None else None
            if log is None and not is_live and (is_over or not follows):
                sealer, own = self._backend.operations.sealer, branch.attempt * follows
                log = Log(stored_lines(self._view, sealer, branch.app, own))
            restarts = False
            if log is not None and log is not shown:
                shown, is_live, count, restarts = log, True, 0, count > 0
            lines, count = shown.since(count), shown.count
            if is_over or not follows:
                yield LogEvent(lines=lines, restarts=restarts, status=status)
                return
            if lines or restarts or monotonic() - sent_at > _KEEP_ALIVE_SECONDS:
                sent_at = monotonic()
                yield LogEvent(lines=lines, restarts=restarts)
            await asyncio.sleep(_FOLLOW_SECONDS)

    def _branch(self, app: str, name: str) -> tuple[GitSource, GitBranch]:
        source = existing_source(self._view, app)
        if (branch := find_branch(self._view, source, name)) is None:
            raise NotFound(
                f"no commit of {name or source.branch or 'its default branch'} was found"
                f" for {app}: see `shoal git ls {app}`"
            )
        return source, branch

    async def _from_leader(self, call: Call) -> web.StreamResponse | None:
        """Without the leader, a status has all but the time of the last poll."""
        try:
            async with asyncio.timeout(_RELAY_SECONDS):
                return await relay_to_leader(self._backend, call)
        except (Unavailable, NotFound, TimeoutError) as error:
            _log.debug("git status not from the leader", reason=str(error))
            return None

    def _sources(self) -> Sources | None:
        sources = self._backend.git_sources()
        return sources if sources is not None and sources.is_active() else None

    async def _leading(self, app: str) -> Sources:
        """Wait for the controller, which the first source or an election starts."""
        deadline = monotonic() + _START_SECONDS
        while (sources := self._sources()) is None:
            if monotonic() > deadline:
                raise Unavailable(
                    f"the source of {app} is stored, but no leader has polled it yet: see"
                    f" `shoal git ls {app}`"
                )
            await asyncio.sleep(_FOLLOW_SECONDS / 5)
        return sources

    def _status(self, source: GitSource) -> SourceStatus:
        sources = self._sources()
        poll = sources.last_poll(source) if sources is not None else None
        now, is_viewer = self._backend.clock.now(), current_caller().is_viewer
        status = source_status(self._view, source, poll, now, is_viewer=is_viewer)
        if error := self._backend.access.listener.error:
            notice = f"Deploys and the webhook need the user API port, but {error}."
            status = replace(status, notices=(*status.notices, notice))
        return (
            status if caller_is_limited() else replace(status, webhook_url=self._hook(source))
        )

    def _hook(self, source: GitSource) -> str:
        """It is the same under every leader. The key is in the query, which is not logged."""
        settings = self._backend.access.settings
        is_served = settings.get().dashboard and proxy_service(self._view)
        address = manager_contacts(self._view, NodeID(""), prefer_public=True)[0]
        domain = dashboard_domain(self._view) if is_served else ""
        key = credentials_of(self._backend.operations.sealer, source).webhook
        path = WEBHOOK_PATH.format(app=source.app)
        return (
            f"https://{domain or host_and_port(address, settings.get().port)}{path}?key={key}"
        )
