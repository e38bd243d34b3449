"""Connections to a host's socket through the user's `ssh`, which runs `shoal dial-stdio` there.

Keys, agents, jump hosts and `~/.ssh/config` therefore work as usual. A command's connections
share one login, so ssh prompts for a password or key touch only once.
"""

import asyncio
import contextlib
import shlex
import socket
from asyncio.subprocess import DEVNULL, PIPE
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from shutil import which
from tempfile import TemporaryFile

from shoal.cli.client.endpoint import SshEndpoint
from shoal.cli.client.relay import Dial, RemoteConnection
from shoal.common.aio.child_processes import child_process
from shoal.model.errors import FailedPrecondition, Unavailable

_OPTIONS = (
    "ControlMaster=auto",
    "ControlPersist=1h",  # ends the login of a command that was killed
    "ConnectTimeout=30",
    "ServerAliveInterval=15",
    "RequestTTY=no",
    "RemoteCommand=none",
    "ClearAllForwardings=yes",
)
_NO_SUCH_COMMAND = 127


@asynccontextmanager
async def ssh_dialer(endpoint: SshEndpoint, directory: Path) -> AsyncIterator[Dial]:
    """Keep an SSH login open during the block. `directory` must be private."""
    if which("ssh") is None:
        raise FailedPrecondition(f"{endpoint.url} needs the program ssh: install OpenSSH")
    ssh = ["ssh", "-S", str(directory / "ssh"), *(f"-o{option}" for option in _OPTIONS)]
    ssh += ["-l", endpoint.user] if endpoint.user else []
    ssh += ["-p", str(endpoint.port)] if endpoint.port else []
    command = [*ssh, "--", endpoint.host, shlex.join(_remote_command(endpoint))]
    try:
        await _log_in(endpoint, command)
        yield partial(_dial, command)
    finally:
        log_out = [*ssh, "-O", "exit", "--", endpoint.host]
        async with child_process(*log_out, stdin=DEVNULL, stderr=DEVNULL) as process:
            await process.wait()


def _remote_command(endpoint: SshEndpoint) -> list[str]:
    if endpoint.is_docker:  # the account's DOCKER_HOST may already point to Shoal
        path = endpoint.path or "/var/run/docker.sock"
        return ["docker", "-H", f"unix://{path}", "system", "dial-stdio"]
    return ["shoal", "dial-stdio", *([endpoint.path] if endpoint.path else [])]


async def _log_in(endpoint: SshEndpoint, command: Sequence[str]) -> None:
    """Log in once from the terminal's session, so that ssh can prompt the user."""
    with TemporaryFile() as errors:  # no pipe: a jump host's process would keep it open
        process = await asyncio.create_subprocess_exec(
            *command, stdin=DEVNULL, stdout=PIPE, stderr=errors
        )
        try:
            output, _ = await process.communicate()
        finally:
            if process.returncode is None:
                process.terminate()
                await process.wait()
        errors.seek(0)
        reason = errors.read().decode(errors="replace").strip().removeprefix("shoal: ")
    is_missing = process.returncode == _NO_SUCH_COMMAND and not endpoint.is_docker
    if is_missing or "invalid choice: 'dial-stdio'" in reason:
        raise FailedPrecondition(
            f"{endpoint.host} has no shoal on its PATH, or an older one: run ./scripts/install"
            " of a current Shoal there"
        )
    if process.returncode:
        raise Unavailable(f"{endpoint.url}: {reason or f'ssh ended with {process.returncode}'}")
    if output:
        raise FailedPrecondition(
            f"the shell on {endpoint.host} prints {output[:60].decode(errors='replace')!r} at"
            " login: make its start-up files silent when there is no terminal"
        )


@asynccontextmanager
async def _dial(command: Sequence[str]) -> AsyncIterator[RemoteConnection]:
    # No pipes: the shared login keeps them open, and asyncio would wait for that to end.
    ours, theirs = socket.socketpair()
    with ours, theirs:
        async with child_process(*command, stdin=theirs, stdout=theirs, stderr=DEVNULL):
            theirs.close()
            reader, writer = await asyncio.open_unix_connection(sock=ours.dup())
            with contextlib.closing(writer):
                yield RemoteConnection.of(reader, writer)
