"""Connections to a host's socket through the user's `ssh`, which runs `shoal dial-stdio` there.

Keys, agents, jump hosts and `~/.ssh/config` therefore work as usual. A command's connections
share one login, so ssh prompts for a password or key touch only once.
"""

import asyncio
import contextlib
import os
import re
import shlex
import socket
from asyncio.subprocess import DEVNULL, PIPE
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from shutil import which
from tempfile import TemporaryFile
from typing import IO, NamedTuple

from shoal.cli.client.endpoint import SshEndpoint
from shoal.cli.client.relay import Dial, RemoteConnection
from shoal.common.aio.child_processes import child_process
from shoal.model.errors import FailedPrecondition, Unavailable

_OPTIONS = (
    "ControlMaster=auto",
    "ControlPersist=1h",  # ends the login of a command that was killed
    "ServerAliveInterval=15",
    "RequestTTY=no",
    "RemoteCommand=none",
    "ClearAllForwardings=yes",
)
_NO_SUCH_COMMAND = 127
SSH_FAILED = 255
"""The exit status of ssh for its own errors."""
_AUTHENTICATED = re.compile(
    r"^Authenticated to (\S+) \((?:\[(.+)\]:\d+|via proxy)\)", re.MULTILINE
)
_NO_ERROR = re.compile(
    r"^(Authenticated |Transferred: |Bytes per second: ).*\n?"
    r"|^\*\* WARNING: .* post-quantum .*\n(\*\* .*\n?)*",  # since OpenSSH 10.1
    re.MULTILINE,
)
_SPECIAL = re.compile(rb"[^A-Za-z0-9 _./=:,@+-]")
OUTPUT_MARK = b"-- output of shoal --\n"
"""Printed before a command's own output, to skip what the login shell prints."""


class Finished(NamedTuple):
    """The result of a remote command."""

    status: int
    output: bytes
    errors: str


class SshLogin:
    """One login, shared by all commands that run on the host.

    Attributes:
        address: the IP address that ssh connected to; behind a jump host, its `HostName`.
    """

    def __init__(self, endpoint: SshEndpoint, directory: Path) -> None:
        """`directory` must be private."""
        if which("ssh") is None:
            raise FailedPrecondition(f"{endpoint.url} needs the program ssh: install OpenSSH")
        self.address = ""
        self._host = endpoint.host
        self._ssh = ["ssh", "-S", str(directory / "ssh"), *(f"-o{name}" for name in _OPTIONS)]
        self._ssh += [f"-oConnectTimeout={endpoint.connect_seconds}"]
        self._ssh += ["-l", endpoint.user] if endpoint.user else []
        self._ssh += ["-p", str(endpoint.port)] if endpoint.port else []

    async def log_in(self, command: str) -> Finished:
        """Run the first command from the terminal's session, so that ssh can prompt."""
        words = *self._ssh, "-oLogLevel=VERBOSE", "--", self._host, command
        with TemporaryFile() as errors:  # no pipe: a jump host's process would keep it open
            process = await asyncio.create_subprocess_exec(
                *words, stdin=DEVNULL, stdout=PIPE, stderr=errors
            )
            try:
                output, _ = await process.communicate()
            finally:
                if process.returncode is None:
                    process.terminate()
                    await process.wait()
            errors.seek(0)
            log = errors.read().decode(errors="replace")
        for name, address in _AUTHENTICATED.findall(log):  # jump hosts come first
            self.address = address or name
        return Finished(await process.wait(), output, _NO_ERROR.sub("", log).strip())

    async def aclose(self) -> None:
        log_out = [*self._ssh, "-O", "exit", "--", self._host]
        async with child_process(*log_out, stdin=DEVNULL, stderr=DEVNULL) as process:
            await process.wait()

    @asynccontextmanager
    async def start(
        self, command: str, errors: IO[bytes] | int = DEVNULL
    ) -> AsyncIterator["RemoteProcess"]:
        """Run a command during the block."""
        # No pipes: the shared login keeps them open, and asyncio would wait for that to end.
        # Two sockets, or a failed write would discard output that has not been read.
        async with contextlib.AsyncExitStack() as stack:
            to_input, stdin = map(stack.enter_context, socket.socketpair())
            from_output, stdout = map(stack.enter_context, socket.socketpair())
            words = *self._ssh, "--", self._host, command
            process = await stack.enter_async_context(
                child_process(*words, stdin=stdin, stdout=stdout, stderr=errors)
            )
            stdin.close()
            stdout.close()
            _, writer = await asyncio.open_unix_connection(sock=to_input.dup())
            stack.callback(writer.transport.abort)
            reader, unused = await asyncio.open_unix_connection(sock=from_output.dup())
            stack.callback(unused.close)
            yield RemoteProcess(reader, writer, process.wait)


class RemoteProcess(NamedTuple):
    """A running remote command: its output, its input, and a wait for its exit status."""

    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter
    wait: Callable[[], Awaitable[int]]

    async def skip_login_output(self) -> None:
        """Read up to `OUTPUT_MARK`, or to the end if the command did not start."""
        while True:
            try:
                await self.reader.readuntil(OUTPUT_MARK)
            except asyncio.LimitOverrunError as error:
                await self.reader.readexactly(error.consumed)
                continue
            except asyncio.IncompleteReadError:
                pass
            return


def for_any_shell(script: str) -> str:
    r"""Return a command that runs a POSIX shell script, also if the login shell is fish or csh.

    Those quote differently, so every special character is written as an octal escape.

    >>> print(for_any_shell("echo 'a!'"))
    exec /bin/sh -c 'eval "$(printf "echo \047a\041\047")"'
    """
    escaped = _SPECIAL.sub(lambda found: b"\\%03o" % found[0][0], os.fsencode(script)).decode()
    return f"""exec /bin/sh -c 'eval "$(printf "{escaped}")"'"""


def marked(words: Sequence[str]) -> str:
    """Return a script that prints `OUTPUT_MARK` and runs a program."""
    return f"echo {shlex.quote(OUTPUT_MARK.decode().strip())}; exec {shlex.join(words)}"


@asynccontextmanager
async def ssh_dialer(endpoint: SshEndpoint, directory: Path) -> AsyncIterator[Dial]:
    """Keep an SSH login open during the block. `directory` must be private."""
    words = _remote_command(endpoint)
    async with contextlib.aclosing(SshLogin(endpoint, directory)) as login:
        # The plain command comes first: an account may be restricted to exactly that.
        command = shlex.join(words)
        first = await login.log_in(command)
        if is_noisy := bool(first.output) and not first.status:
            command = for_any_shell(marked(words))
            first = await login.log_in(command)
            first = first._replace(output=first.output.split(OUTPUT_MARK, 1)[-1])
        _check_login(endpoint, first)
        yield partial(_dial, login, command, is_noisy=is_noisy)


def _remote_command(endpoint: SshEndpoint) -> list[str]:
    if endpoint.is_docker:  # the account's DOCKER_HOST may already point to Shoal
        path = endpoint.path or "/var/run/docker.sock"
        return ["docker", "-H", f"unix://{path}", "system", "dial-stdio"]
    return ["shoal", "dial-stdio", *([endpoint.path] if endpoint.path else [])]


def _check_login(endpoint: SshEndpoint, login: Finished) -> None:
    reason = login.errors.removeprefix("shoal: ")
    is_missing = login.status == _NO_SUCH_COMMAND and not endpoint.is_docker
    if is_missing or "invalid choice: 'dial-stdio'" in reason:
        raise FailedPrecondition(
            f"{endpoint.host} has no shoal on its PATH, or an older one: run ./scripts/install"
            " of a current Shoal there"
        )
    if login.status:
        raise Unavailable(f"{endpoint.url}: {reason or f'ssh ended with {login.status}'}")
    if printed := login.output[:60].decode(errors="replace"):
        raise FailedPrecondition(
            f"the shell on {endpoint.host} prints {printed!r} at login: make its start-up"
            " files silent when there is no terminal"
        )


@asynccontextmanager
async def _dial(
    login: SshLogin, command: str, *, is_noisy: bool
) -> AsyncIterator[RemoteConnection]:
    async with login.start(command) as process:
        if is_noisy:
            await process.skip_login_output()
        yield RemoteConnection.of(process.reader, process.writer)
