"""A socket that forwards a build command or git to the client's SSH agent."""

import asyncio
import os
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import structlog

from agent.build.builder.build_client import BuildClient
from shoal.model.errors import ClusterError

_log = structlog.get_logger(__name__)
_MAX_CONNECTIONS = 32
_WAITING = 8


@asynccontextmanager
async def serve_ssh_socket(client: BuildClient, name: str, path: Path) -> AsyncIterator[None]:
    """Forward connections to a new socket at `path` until the end of the block."""
    connections: set[asyncio.Task[None]] = set()

    async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            await client.forward_ssh_agent(name, reader, writer)
        except (ClusterError, OSError) as error:  # the command sees its connection close
            _log.info("SSH agent not reached", agent=name, reason=str(error))
        finally:
            writer.close()

    failure: Exception | None = None
    async with asyncio.TaskGroup() as group:

        def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            if len(connections) == _MAX_CONNECTIONS:
                writer.close()
                return
            task = group.create_task(forward(reader, writer), name=f"SSH agent {name}")
            connections.add(task)
            task.add_done_callback(connections.discard)

        server = await asyncio.start_unix_server(accept, sock=_listen(path))
        try:
            yield
        except ClusterError as error:  # the group would wrap it in an ExceptionGroup
            failure = error
        finally:
            server.close()
            for task in connections:
                task.cancel()
    if failure is not None:
        raise failure


def _listen(path: Path) -> socket.socket:
    """Listen on a path that may exceed the 108-byte limit of a socket address."""
    directory = os.open(path.parent, os.O_PATH | os.O_DIRECTORY)
    listening = socket.socket(socket.AF_UNIX)
    try:
        listening.bind(f"/proc/self/fd/{directory}/{path.name}")
        listening.listen(_WAITING)
    except BaseException:
        listening.close()
        raise
    finally:
        os.close(directory)
    return listening
