"""A build's two connections: `/grpc` for the request, `/session` for callbacks.

gRPC for Python only uses sockets that it has opened itself, so each hijacked connection is
piped through a socket in a private directory.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from pathlib import Path
from socket import AF_UNIX, create_server
from urllib.parse import quote

import grpc

from shoal.cli.client.api import Client
from shoal.cli.client.relay import CHUNK
from shoal.common.aio.concurrent import alongside, run_all
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.aio.unix_connections import open_unix_streams
from shoal.model.dockerfile.build_protocol import DIFF_COPY_BATCHES

_Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]
_OPTIONS = (
    ("grpc.max_receive_message_length", -1),
    # A long .dockerignore, and the Dockerfile of a failed build, travel in headers.
    ("grpc.max_metadata_size", 8 << 20),
    ("grpc.enable_http_proxy", 0),
)
_HEADER = "X-Docker-Expose-Session-"
_METHODS = (
    "/moby.filesync.v1.FileSync/DiffCopy",
    DIFF_COPY_BATCHES,
    "/moby.filesync.v1.Auth/Credentials",
    "/moby.buildkit.secrets.v1.Secrets/GetSecret",
    "/moby.sshforward.v1.SSH/CheckAgent",
    "/moby.sshforward.v1.SSH/ForwardAgent",
    "/containerd.services.content.v1.Content/Read",
    "/containerd.services.content.v1.Content/Write",
)


def session_server() -> grpc.aio.Server:
    """Return a gRPC server for `serve_session`, with no services added yet."""
    return grpc.aio.server(options=_OPTIONS)


@contextlib.asynccontextmanager
async def build_channel(
    client: Client, server: grpc.aio.Server, work: Path, session_id: str, shared_key: str
) -> AsyncIterator[grpc.aio.Channel]:
    """Serve a BuildKit session, and yield a gRPC channel to the builder.

    The build ends if the channel disconnects.
    """
    upgrades = (
        client.hijack("/grpc", protocol="h2c"),
        open_session(client, session_id, shared_key),
    )
    async with contextlib.AsyncExitStack() as stack:
        control, session = await run_all(map(stack.enter_async_context, upgrades))
        async with (
            _control_channel(control, work / "grpc") as channel,
            serve_session(session, server, work / "session"),
        ):
            yield channel


def open_session(
    client: Client, session_id: str, shared_key: str
) -> contextlib.AbstractAsyncContextManager[_Streams]:
    """Open the connection of a session; `shared_key` keys the builder's file cache."""
    headers = [
        (f"{_HEADER}Uuid", session_id),
        (f"{_HEADER}Sharedkey", shared_key),
        *((f"{_HEADER}Grpc-Method", method) for method in _METHODS),
    ]
    return client.hijack("/session", protocol="h2c", headers=headers)


@contextlib.asynccontextmanager
async def serve_session(
    remote: _Streams, server: grpc.aio.Server, socket: Path
) -> AsyncIterator[None]:
    """Serve a session on its connection during the block."""
    server.add_insecure_port(f"unix:{quote(str(socket))}")
    try:
        await uninterrupted(server.start())
        async with _piped(await open_unix_streams(socket), remote):
            yield
    finally:
        await uninterrupted(server.stop(None))


@contextlib.asynccontextmanager
async def _control_channel(remote: _Streams, socket: Path) -> AsyncIterator[grpc.aio.Channel]:
    async with grpc.aio.insecure_channel(
        f"unix:{quote(str(socket))}", options=_OPTIONS
    ) as channel:
        with create_server(str(socket), family=AF_UNIX) as listener:
            listener.setblocking(False)
            channel.get_state(try_to_connect=True)
            connection, _ = await asyncio.get_running_loop().sock_accept(listener)
        async with _piped(await asyncio.open_unix_connection(sock=connection), remote):
            yield channel


@contextlib.asynccontextmanager
async def _piped(local: _Streams, remote: _Streams) -> AsyncIterator[None]:
    """Pipe two streams both ways during the block, unwrapping exception groups."""
    with contextlib.closing(local[1]):
        async with alongside(_copy(local[0], remote[1]), _copy(remote[0], local[1])):
            yield


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.closing(writer), contextlib.suppress(OSError):  # gRPC reports the loss
        while data := await reader.read(CHUNK):
            writer.write(data)
            await writer.drain()
