"""Serves BuildKit's clients: the gRPC server on `/grpc`, and the sessions on `/session`."""

import asyncio
from pathlib import Path

from grpc import aio

from agent.building.builder import Builder
from agent.buildkit.builds import RunningBuilds
from agent.buildkit.connections import OPTIONS, Sessions, lead_to_server
from agent.buildkit.services import Control, Gateway
from agent.buildkit.solver import Solver
from agent.images.store import ImageStore
from proto.buildkit import control_pb2_grpc, gateway_pb2_grpc
from shoal.common.clock import Clock
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.hijack import HijackedResponse


class BuildKitServer:
    """The server starts with its first client. `directory` is for its sockets.

    Attributes:
        builder: runs the builds; it serves clients of the classic protocol, too.
        sessions: the clients that serve files and secrets at this moment.
    """

    def __init__(
        self, builder: Builder, images: ImageStore, directory: Path, clock: Clock
    ) -> None:
        self.builder = builder
        self.sessions = Sessions(directory)
        self._directory = directory
        self._builds = RunningBuilds(clock)
        self._solver = Solver(builder, images, self.sessions)
        self._server: aio.Server | None = None
        self._starting = asyncio.Lock()

    async def serve(self, call: Call) -> HijackedResponse:
        """Let a client ask for builds, until it ends the connection."""
        socket = self._directory / "grpc"
        async with self._starting:
            if self._server is None:
                self._server = await self._start(socket)
        return await lead_to_server(call, socket)

    async def aclose(self) -> None:
        """End the server, and with it all builds of its clients."""
        if self._server is not None:
            await self._server.stop(None)

    async def _start(self, socket: Path) -> aio.Server:
        await asyncio.to_thread(self._directory.mkdir, mode=0o700, exist_ok=True)
        server = aio.server(options=OPTIONS)
        control_pb2_grpc.add_ControlServicer_to_server(
            Control(self._builds, self._solver, self.builder.cache_usage, self.sessions), server
        )
        gateway_pb2_grpc.add_LLBBridgeServicer_to_server(
            Gateway(self._builds, self._solver), server
        )
        server.add_insecure_port(f"unix:{socket}")
        await server.start()
        return server
