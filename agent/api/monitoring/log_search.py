"""Handles `GET /shoal/v1/host/logs`: this host's part of a manager's log search."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AsyncExitStack, contextmanager
from functools import partial

import msgspec
import structlog
from aiohttp import web

from agent.engine.container import Container
from agent.engine.engine import Engine
from agent.engine.events import Subscription
from agent.engine.logging.settings import is_readable
from agent.logs.search.child import RunningSearch, start_search
from agent.logs.search.messages import ContainerLog, SearchRequest
from shoal.common.engine_http.call import Call, Stream
from shoal.common.engine_http.router import handles
from shoal.model.api.routes import shoal_routes
from shoal.model.errors import ClusterError, Unavailable
from shoal.model.logs.search import CONTENT_TYPE, LogPage, LogSearch

_log = structlog.get_logger(__name__)

MAX_SEARCHES = 24
_READING_AT_ONCE = 4


class Searches:
    """Runs search processes for requests, and limits how many run at once."""

    def __init__(self) -> None:
        self._count = 0
        self._reading = asyncio.Semaphore(_READING_AT_ONCE)

    async def serve(
        self,
        call: Call,
        stream: Stream | None,
        request: Callable[[], SearchRequest],
        changes: AsyncIterator[ContainerLog],
    ) -> web.StreamResponse:
        """Send a search's pages, to `stream` if the response has begun."""
        async with AsyncExitStack() as stack:
            stack.enter_context(self._counted())
            async with self._reading:
                running = await stack.enter_async_context(start_search(request()))
                first = await running.read()
            stream = stream or await call.stream(CONTENT_TYPE)
            await stream.write(first)
            await _relay(running, changes, stream)
        return stream.response

    @contextmanager
    def _counted(self) -> Iterator[None]:
        if self._count >= MAX_SEARCHES:
            raise Unavailable(
                f"{MAX_SEARCHES} log searches are already running on this node: close some"
                " of them"
            )
        self._count += 1
        try:
            yield
        finally:
            self._count -= 1


class LogSearchHandler:
    """Serves searches in the logs of tasks."""

    def __init__(self, engine: Engine, hostname: str) -> None:
        self._engine = engine
        self._hostname = hostname
        self._searches = Searches()

    @handles(shoal_routes.HOST_LOG_SEARCH)
    async def serve(self, call: Call) -> web.StreamResponse:
        search, stream = call.json_query("query", LogSearch), None
        with self._engine.events.subscribe() as events:
            changes = self._changes(search, events)
            archive = self._engine.log_archive
            if not self._logs(search) and (
                search.skips_archive or not archive.may_have(search.may_include_service)
            ):
                # Most nodes have no task of a given service: start no process until they do.
                stream = await call.stream(CONTENT_TYPE)
                await stream.json(LogPage())
                if not search.follow:
                    return stream.response
                await anext(changes, None)
                search = msgspec.structs.replace(search, after=search.after or "0", tail=None)
            request = partial(self._request, search)
            return await self._searches.serve(call, stream, request, changes)

    def _request(self, search: LogSearch) -> SearchRequest:
        archive = str(self._engine.log_archive.directory)
        return SearchRequest(
            search=search, host=self._hostname, archive=archive, containers=self._logs(search)
        )

    def _logs(self, search: LogSearch) -> tuple[ContainerLog, ...]:
        return tuple(
            filter(None, (_log_of(container, search) for container in self._engine.registry))
        )

    async def _changes(
        self, search: LogSearch, events: Subscription
    ) -> AsyncIterator[ContainerLog]:
        """Yield the logs of the search's containers as they start and exit."""
        async for event in events:
            if not search.follow or event.action not in ("start", "die"):
                continue
            container = self._engine.registry.get(event.actor)
            if container is not None and (log := _log_of(container, search)) is not None:
                yield msgspec.structs.replace(log, running=event.action == "start")


def _log_of(container: Container, search: LogSearch) -> ContainerLog | None:
    if search.ended and container.state.running:
        return None
    task = container.task_name
    has_log = container.state.started_at and is_readable(container.record.host_config)
    if not (task and has_log):
        return None
    app = search.selecting_app(task, container.task_owner)
    if app or search.includes_task(task):
        return ContainerLog(task, str(container.directory), container.state.running, app)
    return None


async def _relay(
    running: RunningSearch, changes: AsyncIterator[ContainerLog], stream: Stream
) -> None:
    """Relay pages to the client and changes to the search process, until one ends.

    A manager that follows the logs then retries; a persistent error is returned to that retry.
    """

    async def pass_changes() -> None:
        async for log in changes:
            running.send(log)
        group.cancel()

    async with asyncio.TaskGroup() as group:
        group.create_task(pass_changes(), name="log search")
        try:
            while data := await running.read():
                await stream.write(data)
        except (ClusterError, ConnectionError) as error:
            _log.info("log search ended early", reason=str(error))
        group.cancel()
