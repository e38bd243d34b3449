"""Forwards SSH agents to a build. Key files get a local agent, so keys are never sent."""

import asyncio
import contextlib
import os
from asyncio.subprocess import DEVNULL, PIPE
from collections.abc import AsyncIterator, Mapping, Sequence
from pathlib import Path
from typing import Any, override

import grpc

from proto.buildkit import ssh_pb2, ssh_pb2_grpc
from shoal.cli.client.relay import CHUNK
from shoal.cli.compose.checkout import check_readable
from shoal.cli.compose.local_files import read_file
from shoal.common.aio.child_processes import child_process
from shoal.common.aio.unix_connections import open_unix_streams
from shoal.model.errors import FailedPrecondition


class SshService(ssh_pb2_grpc.SSHServicer):
    """Forwards a build's SSH agent requests to local `sockets`, by agent ID."""

    def __init__(self, sockets: Mapping[str, Path]) -> None:
        self._sockets = sockets

    @override
    async def CheckAgent(self, request: Any, context: Any) -> Any:
        await self._socket(request.ID, context)
        return ssh_pb2.CheckAgentResponse()

    @override
    async def ForwardAgent(self, request_iterator: Any, context: Any) -> None:  # type: ignore[override]
        name = dict(context.invocation_metadata()).get("buildkit.ssh.id", "")
        socket = await self._socket(name, context)
        try:
            reader, writer = await open_unix_streams(socket)
        except OSError as error:
            await context.abort(grpc.StatusCode.UNAVAILABLE, f"{socket}: {error.strerror}")
            return
        with contextlib.closing(writer):
            async with asyncio.TaskGroup() as group:
                asking = group.create_task(_to_agent(context, writer), name="to the SSH agent")
                with contextlib.suppress(ConnectionError):  # the build command sees EOF
                    while data := await reader.read(CHUNK):
                        await context.write(ssh_pb2.BytesMessage(data=data))
                asking.cancel()

    async def _socket(self, name: str, context: Any) -> Path:
        name = name or "default"
        if name not in self._sockets:
            await context.abort(grpc.StatusCode.NOT_FOUND, "not found in build.ssh")
        return self._sockets[name]


async def _to_agent(context: Any, writer: asyncio.StreamWriter) -> None:
    with contextlib.suppress(OSError):  # the other direction ends the call
        while (message := await context.read()) is not grpc.aio.EOF:
            writer.write(message.data)
            await writer.drain()
        writer.write_eof()


@contextlib.asynccontextmanager
async def ssh_agents(
    entries: Sequence[str], environment: Mapping[str, str], work: Path
) -> AsyncIterator[dict[str, Path]]:
    """Yield the socket for each `ID[=SOCKET|KEY,...]` of `build.ssh`.

    Raises:
        FailedPrecondition: no agent is running, or a key is unusable.
    """
    async with contextlib.AsyncExitStack() as stack:
        sockets = {}
        for number, entry in enumerate(entries):
            name, _, paths = entry.partition("=")
            sockets[name] = Path(paths or environment.get("SSH_AUTH_SOCK", ""))
            await asyncio.to_thread(check_readable, sockets[name], paths, lambda _: True)
            if await asyncio.to_thread(sockets[name].is_socket):
                continue
            if not paths:
                raise FailedPrecondition(
                    f"build.ssh: no agent at SSH_AUTH_SOCK: start one, or write {name}=KEY"
                )
            sockets[name] = work / f"ssh{number}"
            await _start_agent(stack, sockets[name], paths.split(","))
        yield sockets


async def _start_agent(stack: contextlib.AsyncExitStack, socket: Path, keys: list[str]) -> None:
    options = {"stdin": DEVNULL, "stdout": PIPE, "stderr": PIPE}
    try:
        agent = await stack.enter_async_context(
            child_process("ssh-agent", "-D", "-a", str(socket), **options)
        )
    except FileNotFoundError as error:
        raise FailedPrecondition("build.ssh: key files need OpenSSH's ssh-agent") from error
    if agent.stdout is not None:
        await agent.stdout.readline()  # it prints its address once it listens
    variables = {**os.environ, "SSH_AUTH_SOCK": str(socket), "SSH_ASKPASS_REQUIRE": "never"}
    for key in keys:
        # On stdin, ssh-add also accepts a key that others can read, as buildx does.
        content = await asyncio.to_thread(read_file, Path(key), key)
        async with child_process(
            "ssh-add", "-", env=variables, **options | {"stdin": PIPE}
        ) as adding:
            await adding.communicate(content)
        if adding.returncode:
            raise FailedPrecondition(
                f"build.ssh: {key} is not a private key without a passphrase: add the key to"
                " your agent with ssh-add, and leave out the path"
            )
