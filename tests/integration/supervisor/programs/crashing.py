"""An agent that raises while the file `crash` exists, and otherwise serves `docker.sock`."""

import asyncio
from pathlib import Path

from agent.api.listeners.unix_sockets import ListeningSockets
from shoal.common.host.config import HostConfig
from shoal.common.host.supervisor_client import SupervisorClient


def main(config: HostConfig, control_fd: int) -> None:
    asyncio.run(_run(config, SupervisorClient(control_fd)))


async def _run(config: HostConfig, control: SupervisorClient) -> None:
    async with asyncio.TaskGroup():
        if (crash := Path(config.run).with_name("crash")).exists():
            raise ValueError(crash.read_text())
        await _serve(config, control)


async def _serve(config: HostConfig, control: SupervisorClient) -> None:
    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readline()
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
        writer.close()

    sockets = ListeningSockets(control, await control.take_descriptors())
    listening = await sockets.open(Path(config.run, "docker.sock"), -1)
    server = await asyncio.start_unix_server(answer, sock=listening)
    await control.ready()
    await server.serve_forever()
