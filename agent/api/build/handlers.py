"""Handles `/build`: Docker's classic protocol, and BuildKit for clients without buildx.

buildx and Compose use `agent.api.build.buildkit` instead.
"""

import asyncio
import base64
from collections.abc import AsyncIterable, Coroutine, Mapping
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

from aiohttp import web

from agent.api.build.query import BUILDKIT, parse_build_request, parse_outputs
from agent.api.build.solve_request import UPLOAD_REQUEST, solve_request
from agent.api.build.uploads import ContextUploads
from agent.api.progress import progress_of
from agent.build.builder import context
from agent.build.builder.context import Context
from agent.build.builder.request import BuildStep
from agent.build.builder.run_step import CommandFailed
from agent.build.buildkit.request_session import RequestSession
from agent.build.buildkit.server import BuildKitServer
from agent.images.image import Progress
from shoal.common.engine_http.call import Call, Stream
from shoal.common.engine_http.router import handles
from shoal.common.random_values import new_hex_id
from shoal.model.api.routes import docker_routes
from shoal.model.errors import ClusterError, Conflict, InvalidArgument

_RED, _PLAIN = "\x1b[91m", "\x1b[0m"
_CHUNK = 1 << 18


class BuildProgress:
    """Reports the progress of a build to the client; with `quiet` only the image id and errors.

    The response starts with the first output. An error before that becomes an ordinary error
    response.
    """

    def __init__(self, call: Call, *, quiet: bool) -> None:
        self._call = call
        self._quiet = quiet
        self._pending: list[Mapping[str, Any]] = []
        self.stream: Stream | None = None

    def for_stage(self) -> BuildProgress:
        """Return `self`: stages build sequentially, so they share one reporter."""
        return self

    async def write(self, text: str) -> None:
        await self._send({"stream": text})

    async def step_started(self, step: BuildStep) -> None:
        await self.write(f"Step {step.number}/{step.count} : {step.text}\n")

    async def step_ended(self, *, is_cached: bool = False, error: str = "") -> None:
        """Do nothing: the classic build output has no end-of-step message."""

    async def step_cancelled(self) -> None:
        """Do nothing: the classic build output has no cancellation message."""

    async def warn(self, text: str) -> None:
        await self.write_command_output(f"[WARNING]: {text}\n", is_error=True)

    async def write_command_output(self, text: str, *, is_error: bool) -> None:
        await self.write(f"{_RED}{text}{_PLAIN}" if is_error else text)

    async def stage_built(self, image_id: str) -> None:
        if self._call.version >= (1, 30):
            await self._send({"aux": {"ID": image_id}})

    async def pull_progress(self, step: Progress) -> None:
        await self._send(progress_of(step))

    async def trace(self, update: bytes) -> None:
        """Send one of BuildKit's progress messages."""
        await self._send(
            {"id": "moby.buildkit.trace", "aux": base64.b64encode(update).decode()}
        )

    async def image_exported(self, image_id: str) -> None:
        """Send the image id that a BuildKit build produced."""
        await self._send({"id": "moby.image.id", "aux": {"ID": image_id}})

    async def succeeded(self, image_id: str) -> web.StreamResponse:
        """End the response. `image_id` is empty if the result is not an image."""
        stream = await self.start_stream()
        if self._quiet and image_id:
            await stream.json({"stream": f"{image_id}\n"})
        return stream.response

    async def failed(self, error: ClusterError) -> web.StreamResponse:
        """End the response with the error; raise it if the response has not started."""
        if self.stream is None and not self._pending:
            raise error
        stream = await self.start_stream()
        pending, self._pending = self._pending, []
        for message in pending:
            await stream.json(message)
        code = {"code": error.exit_code} if isinstance(error, CommandFailed) else {}
        detail = {**code, "message": str(error)}
        await stream.json({"errorDetail": detail, "error": str(error)})
        return stream.response

    async def start_stream(self) -> Stream:
        if self.stream is None:
            self.stream = await self._call.stream("application/json")
        return self.stream

    async def _send(self, shape: Mapping[str, Any]) -> None:
        if self._quiet:
            self._pending.append(shape)
        else:
            await (await self.start_stream()).json(shape)


class BuildHandlers:
    """Handlers for builds."""

    def __init__(self, buildkit: BuildKitServer) -> None:
        self._builder = buildkit.builder
        self._buildkit = buildkit
        self._uploads = ContextUploads()
        self._running: dict[str, asyncio.Task[Any]] = {}  # by the id that the client chose

    @handles(docker_routes.BUILD)
    async def build(self, call: Call) -> web.StreamResponse:
        if call.text("version") == BUILDKIT:
            return await self._build_with_buildkit(call)
        request = parse_build_request(call)
        progress = BuildProgress(call, quiet=call.flag("q"))
        async with self._builder.temporary_directory() as work:
            try:
                build_context = await self._context(call, work)
                building = self._builder.build(request, build_context, work, progress)
                image = await self._run_cancellable(call.text("buildid"), building)
            except ClusterError as error:
                return await progress.failed(error)
        return await progress.succeeded(image.id)

    async def _build_with_buildkit(self, call: Call) -> web.StreamResponse:
        build_id, remote = call.text("buildid"), call.text("remote")
        archive: AsyncIterable[bytes] = call.request.content.iter_chunked(_CHUNK)
        if build_id.startswith(f"{UPLOAD_REQUEST}:"):
            await self._uploads.offer(build_id.partition(":")[2], archive)
            return call.empty(200)
        # Docker's CLI hangs if it gets an error before its session is open.
        session_id = call.text("session")
        session = await self._buildkit.sessions.find(session_id) if session_id else None
        progress = BuildProgress(call, quiet=call.flag("q"))
        async with AsyncExitStack() as stack:
            if remote == UPLOAD_REQUEST:
                archive = await stack.enter_async_context(self._uploads.take(build_id))
            request = parse_build_request(call)
            solve = solve_request(request, call.text("dockerfile"), remote, parse_outputs(call))
            solve.Ref = new_hex_id()
            client = RequestSession(session, archive, request.auths)
            try:
                solving = self._buildkit.solve(solve, client, progress.trace)
                facts = await self._run_cancellable(build_id, solving)
            except ClusterError as error:
                return await progress.failed(error)
        if image_id := facts.get("containerimage.config.digest", ""):
            await progress.image_exported(image_id)
        return await progress.succeeded(image_id)

    @handles(docker_routes.BUILD_CANCEL)
    async def cancel(self, call: Call) -> web.StreamResponse:
        """Cancel the build with the client's id; no error if it has already ended."""
        identity = call.text("id")
        if not identity:
            raise InvalidArgument("build ID not provided", field="id")
        if (building := self._running.get(identity)) is not None:
            building.cancel()
        return call.empty(200)

    async def _run_cancellable[T](self, identity: str, building: Coroutine[Any, Any, T]) -> T:
        """Run a build that another request may cancel."""
        if not identity:
            return await building
        if identity in self._running:
            building.close()
            raise Conflict(f"a build with the id {identity} is running")
        async with asyncio.TaskGroup() as group:
            task = group.create_task(_result_or_error(building), name=f"build {identity}")
            self._running[identity] = task
            task.add_done_callback(lambda _: self._running.pop(identity))
        outcome = Conflict("build cancelled") if task.cancelled() else task.result()
        if isinstance(outcome, ClusterError):
            raise outcome
        return outcome

    async def _context(self, call: Call, work: Path) -> Context:
        dockerfile, remote = call.text("dockerfile"), call.text("remote")
        if remote:
            return await context.fetch(remote, work, dockerfile)
        archive = call.request.content.iter_chunked(_CHUNK)
        return await context.receive(archive, work, dockerfile)


async def _result_or_error[T](building: Coroutine[Any, Any, T]) -> T | ClusterError:
    """Return a build's error instead of raising it, which would cancel the task group."""
    try:
        return await building
    except ClusterError as error:
        return error
