"""Serves BuildKit's clients: the gRPC server on `/grpc`, and the sessions on `/session`."""

import asyncio
import hashlib
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

from grpc import aio

from agent.build.builder.builder import Builder
from agent.build.buildkit.builds import RunningBuild, RunningBuilds
from agent.build.buildkit.client_session import ClientSession
from agent.build.buildkit.connections import OPTIONS, Sessions, lead_to_server
from agent.build.buildkit.services import Control, Gateway
from agent.build.buildkit.solver import Solver
from agent.images.store import ImageStore
from proto.buildkit import control_pb2_grpc, gateway_pb2_grpc
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.clock import Clock
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.callers import caller_apps, caller_is_limited
from shoal.common.engine_http.hijack import HijackedResponse
from shoal.model.errors import ClusterError


class BuildKitServer:
    """The BuildKit server, started for the first client. Its sockets are in `directory`.

    Attributes:
        builder: runs the builds; it also serves classic clients.
        sessions: the clients that are currently serving files and secrets.
    """

    def __init__(
        self, builder: Builder, images: ImageStore, directory: Path, clock: Clock
    ) -> None:
        self.builder = builder
        self.sessions = Sessions(directory)
        self._directory = directory
        self._images = images
        self._clock = clock
        self._servers: dict[Path, aio.Server] = {}
        self._starting = asyncio.Lock()

    async def serve(self, call: Call) -> HijackedResponse:
        """Serve a client's build requests until it disconnects."""
        # gRPC does not expose a call's connection, so deployers get their own server, as
        # do those of each set of apps. Its handlers inherit the caller that starts it.
        confined, apps = caller_is_limited(), ",".join(caller_apps())
        name = "confined" if confined else "grpc"
        socket = self._socket_of(apps) if apps else self._directory / name
        async with self._starting:
            if socket not in self._servers:
                self._servers[socket] = await self._start(socket, confined=confined)
        return await lead_to_server(call, socket)

    async def solve(
        self,
        request: Any,
        session: ClientSession,
        on_update: Callable[[bytes], Awaitable[None]],
    ) -> dict[str, str]:
        """Run a `SolveRequest` without gRPC, and return what its exporters report.

        `on_update` gets each encoded `StatusResponse`.

        Raises:
            ClusterError: the build has failed. Raised after all updates were sent.
        """
        build = RunningBuild(request, self._clock, session)
        solver = Solver(self.builder, self._images, self.sessions, confined=caller_is_limited())

        async def run() -> dict[str, str] | ClusterError:
            try:
                return await solver.build_and_export(build)
            except ClusterError as error:
                return error
            finally:
                await uninterrupted(solver.release(build))
                build.updates.end()

        async with asyncio.TaskGroup() as group:
            running = group.create_task(run(), name=f"build {request.Ref}")
            async for update in build.updates.read():
                await on_update(update.SerializeToString())
        if isinstance(outcome := running.result(), ClusterError):
            raise outcome
        return outcome

    async def stop_of(self, app: str) -> None:
        """Stop the server of users who are limited to this one app, and its builds."""
        async with self._starting:
            if server := self._servers.pop(self._socket_of(app), None):
                await server.stop(None)

    def _socket_of(self, apps: str) -> Path:
        return self._directory / hashlib.sha256(apps.encode()).hexdigest()[:16]

    async def aclose(self) -> None:
        """Stop the server and all its builds."""
        for server in self._servers.values():
            await server.stop(None)

    async def _start(self, socket: Path, *, confined: bool) -> aio.Server:
        builds = RunningBuilds(self._clock)
        solver = Solver(self.builder, self._images, self.sessions, confined=confined)
        await asyncio.to_thread(self._directory.mkdir, mode=0o700, exist_ok=True)
        server = aio.server(options=OPTIONS)
        control_pb2_grpc.add_ControlServicer_to_server(
            Control(builds, solver, self.builder.cache_usage, self.sessions), server
        )
        gateway_pb2_grpc.add_LLBBridgeServicer_to_server(Gateway(builds, solver), server)
        server.add_insecure_port(f"unix:{socket}")
        await server.start()
        return server
