"""Connections to a host's socket: each is a channel of one SSH login, running `dial-stdio`.

A new channel takes two round trips. So the first one, which shows whether the host's Shoal
works, is kept for the requests, and a command can have spare ones opened in the background.
"""

import asyncio
import shlex
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from shoal.cli.client.endpoint import SshEndpoint
from shoal.cli.client.relay import CHUNK, Dial, RemoteConnection
from shoal.cli.client.ssh import (
    OUTPUT_MARK,
    Finished,
    RemoteProcess,
    SshLogin,
    for_any_shell,
    marked,
)
from shoal.cli.client.waiting import answer_within, reminding
from shoal.common.aio.background import TaskOwner
from shoal.common.engine_http.client_request import Request, encode_head
from shoal.common.engine_http.response_parser import parse_head
from shoal.model.errors import FailedPrecondition, Unavailable

_NO_SUCH_COMMAND = 127
_PING = encode_head(Request("HEAD", "/_ping"))
_RESPONSE_START = b"HTTP/1."


@asynccontextmanager
async def ssh_dialer(endpoint: SshEndpoint, directory: Path) -> AsyncIterator[Dial]:
    """Keep an SSH login open during the block. `directory` must be private."""
    async with aclosing(SshLogin(endpoint, directory)) as login, AsyncExitStack() as cleanup:
        _check_finished(endpoint, await login.log_in())
        channels = _Channels(endpoint, login, cleanup)
        await channels.open_first()
        async with channels:
            channels.open_spares()
            yield channels.dial


class _Channel(NamedTuple):
    process: RemoteProcess
    closing: AsyncExitStack


class _Channels(TaskOwner):
    """The channels of one login. `cleanup` closes those that were opened and never used."""

    def __init__(self, endpoint: SshEndpoint, login: SshLogin, cleanup: AsyncExitStack) -> None:
        super().__init__()
        self._endpoint = endpoint
        self._login = login
        self._cleanup = cleanup
        self._is_noisy = False
        self._ready: list[_Channel] = []
        self._spares: list[asyncio.Task[None]] = []

    async def open_first(self) -> None:
        """Open a channel that reaches the host's socket, or else find out why it does not."""
        url = self._endpoint.url
        with reminding(f"Still waiting for {url} to respond"):
            async with answer_within(url):
                # The plain command comes first: an account may be restricted to exactly that.
                self._is_noisy = bool(await self._open())
        if not self._ready:
            await self._check_command()

    def open_spares(self) -> None:
        async def open_spare() -> None:
            with suppress(OSError):  # the connection that needs it tries again, and fails
                await self._open()

        for _ in range(self._endpoint.spare_channels):
            self._spares.append(self._new_task(open_spare(), "spare SSH channel"))

    @asynccontextmanager
    async def dial(self) -> AsyncIterator[RemoteConnection]:
        async with AsyncExitStack() as stack:
            if channel := await self._take_ready():
                stack.push_async_exit(channel.closing)
                process = channel.process
            else:
                process = await self._start(stack, may_log_in=True)
            yield RemoteConnection.of(process.reader, process.writer)

    async def _take_ready(self) -> _Channel | None:
        """Wait for a spare that is being opened: sshd may allow no further session."""
        while True:
            if self._ready:
                channel = self._ready.pop(0)
                if not channel.process.reader.at_eof():
                    return channel
                await channel.closing.aclose()  # it was idle for long, or the agent restarted
            elif opening := [spare for spare in self._spares if not spare.done()]:
                await asyncio.wait(opening, return_when=asyncio.FIRST_COMPLETED)
            else:
                return None

    async def _open(self) -> bytes:
        """Add a channel that stays open after a ping. Return the start of any other output."""
        printed = b""
        async with AsyncExitStack() as stack:
            process = await self._start(stack, may_log_in=False)
            reader = process.reader
            process.writer.write(_PING)
            with suppress(EOFError, asyncio.LimitOverrunError, OSError, ValueError):
                start = await reader.readexactly(len(_RESPONSE_START))
                if start != _RESPONSE_START:
                    printed = start
                elif parse_head(start + await reader.readuntil(b"\r\n\r\n")).keeps_connection:
                    closing = self._cleanup.push_async_exit(stack.pop_all())
                    self._ready.append(_Channel(process, closing))
                    return b""
            await _finish(process)
        return printed

    async def _start(self, stack: AsyncExitStack, *, may_log_in: bool) -> RemoteProcess:
        starting = self._login.start(self._command(), may_log_in=may_log_in)
        process = await stack.enter_async_context(starting)
        if self._is_noisy:
            await process.skip_login_output()
        return process

    def _command(self) -> str:
        endpoint = self._endpoint
        words = ["shoal", "dial-stdio", *([endpoint.path] if endpoint.path else [])]
        if endpoint.is_docker:  # the account's DOCKER_HOST may already point to Shoal
            path = endpoint.path or "/var/run/docker.sock"
            words = ["docker", "-H", f"unix://{path}", "system", "dial-stdio"]
        return for_any_shell(marked(words)) if self._is_noisy else shlex.join(words)

    async def _check_command(self) -> None:
        """Run the command without input, and raise what its status or its output shows."""
        finished = await self._login.log_in(self._command())
        output = finished.output.split(OUTPUT_MARK, 1)[-1]
        _check_finished(self._endpoint, finished._replace(output=output))


async def _finish(process: RemoteProcess) -> None:
    """Let a channel end by itself: until then it counts against sshd's `MaxSessions`."""
    with suppress(OSError):  # it has ended
        process.writer.write_eof()
        while await process.reader.read(CHUNK):
            continue
    await process.wait()


def _check_finished(endpoint: SshEndpoint, finished: Finished) -> None:
    reason = finished.errors.removeprefix("shoal: ")
    is_missing = finished.status == _NO_SUCH_COMMAND and not endpoint.is_docker
    if is_missing or "invalid choice: 'dial-stdio'" in reason:
        raise FailedPrecondition(
            f"{endpoint.host} has no shoal on its PATH, or an older one: run ./scripts/install"
            " of a current Shoal there"
        )
    if finished.status:
        raise Unavailable(f"{endpoint.url}: {reason or f'ssh ended with {finished.status}'}")
    if printed := finished.output[:60].decode(errors="replace"):
        raise FailedPrecondition(
            f"the shell on {endpoint.host} prints {printed!r} at login: make its start-up"
            " files silent when there is no terminal"
        )
