"""A host that is set up over the user's `ssh` and `sudo`.

Commands run in /bin/sh with an English locale, whatever the account's shell and language. A
password for sudo is asked once, and is the first line of each command's standard input. The
rest follows only when the command has started, because sudo-rs reads beyond that line.
"""

import asyncio
import hashlib
import shlex
import signal
from collections.abc import AsyncIterable, AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, suppress
from pathlib import Path
from tempfile import TemporaryFile
from types import FrameType

from shoal.cli.client.api import Client
from shoal.cli.client.command import socket_directory
from shoal.cli.client.endpoint import SshEndpoint, ssh_endpoint
from shoal.cli.client.relay import CHUNK, RemoteConnection, relay
from shoal.cli.client.ssh import (
    OUTPUT_MARK,
    SSH_FAILED,
    Finished,
    RemoteProcess,
    SshLogin,
    for_any_shell,
    marked,
)
from shoal.cli.confirmation import has_terminal
from shoal.cli.secret_input import read_secret
from shoal.common.aio.concurrent import first_error
from shoal.common.error_text import printable
from shoal.model.errors import (
    ClusterError,
    FailedPrecondition,
    InvalidArgument,
    PermissionDenied,
    Unavailable,
)

_ENVIRONMENT = (
    "export LC_ALL=C.UTF-8 LANGUAGE="
    ' PATH="$PATH:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"; cd /'
)
_WHO = """id -un; if [ "$(id -u)" = 0 ]; then echo root
elif ! command -v sudo >/dev/null; then echo none
elif sudo -k -n /bin/sh -c : 2>/dev/null; then echo sudo
else echo password; fi"""
_PASSWORD_TRIES = 3
_SUDO_SECONDS = 120
_ERROR_LINES = 8

Input = bytes | Path | AsyncIterable[bytes]


class RemoteHost:
    """One SSH login to a host. `open_hosts` makes them.

    Attributes:
        name: the destination as the user wrote it, for messages.
        user: the account that ssh logged in to.
    """

    def __init__(self, name: str, endpoint: SshEndpoint, login: SshLogin) -> None:
        self.name = name
        self.endpoint = endpoint
        self.user = ""
        self.is_root = False
        self._login = login
        self._password = ""

    @property
    def address(self) -> str:
        """The IP address that ssh connected to; behind a jump host, its `HostName`."""
        return self._login.address

    async def run(
        self, argv: Sequence[str], *, stdin: Input = b"", as_root: bool = False
    ) -> str:
        """Run a program in `/` and return its output. Raise with its errors if it fails.

        `stdin` can be a local file or chunks, which are streamed.
        """
        finished = await self.attempt(argv, stdin=stdin, as_root=as_root)
        self.check(argv, finished)
        return finished.output.decode(errors="replace")

    async def attempt(
        self,
        argv: Sequence[str],
        *,
        stdin: Input = b"",
        as_root: bool = False,
        on_line: Callable[[str], None] | None = None,
    ) -> Finished:
        """Like `run`, but return the exit status. Only a lost connection raises.

        `on_line` gets each line of standard output as it arrives.
        """
        output, reported = bytearray(), 0

        def receive(data: bytes) -> None:
            nonlocal reported
            output.extend(data)
            while on_line and (end := output.find(b"\n", reported)) >= 0:
                on_line(output[reported:end].decode(errors="replace"))
                reported = end + 1

        finished = await self._exchange(argv, stdin, receive, as_root=as_root)
        return finished._replace(output=bytes(output))

    async def upload(self, source: Input, path: str, *, as_root: bool = False) -> None:
        """Write a file on the host. It appears at `path` only if its checksum is right."""
        partial, sent = f"{path}.partial", hashlib.sha256()

        async def chunks() -> AsyncIterator[bytes]:
            async for chunk in _chunks(source):
                sent.update(chunk)
                yield chunk

        await self.run(
            ("sh", "-c", 'cat >"$1"', "sh", partial), stdin=chunks(), as_root=as_root
        )
        if await self._checksum(partial, as_root=as_root) != sent.hexdigest():
            await self.run(("rm", "-f", "--", partial), as_root=as_root)
            raise self._damaged(path)
        await self.run(("mv", "-f", "--", partial, path), as_root=as_root)

    async def download(self, path: str, target: Path, *, as_root: bool = False) -> None:
        """Copy a file of the host to this machine."""
        argv = "cat", "--", path
        with target.open("wb") as file:
            self.check(argv, await self._exchange(argv, b"", file.write, as_root=as_root))
        if not await self.has_copy(target, path, as_root=as_root):
            raise self._damaged(path)

    async def has_copy(self, local: Path, path: str, *, as_root: bool = False) -> bool:
        """Whether the host's file at `path` has the checksum of a local file."""
        with local.open("rb") as file:
            own = await asyncio.to_thread(hashlib.file_digest, file, "sha256")
        return await self._checksum(path, as_root=as_root) == own.hexdigest()

    @asynccontextmanager
    async def api(self) -> AsyncIterator[Client]:
        """Yield a client of the host's Shoal, as root."""
        path = self.endpoint.path
        argv = "shoal", "dial-stdio", *([path] if path else [])

        @asynccontextmanager
        async def dial() -> AsyncIterator[RemoteConnection]:
            async with self._login.start(self._command(argv, as_root=True)) as process:
                await self._await_start(process, as_root=True, has_input=True)
                yield RemoteConnection.of(process.reader, process.writer)

        with first_error(), socket_directory() as directory:
            socket = directory / "api"
            async with relay(socket, dial), aclosing(Client(self.name, str(socket))) as client:
                yield client

    async def log_in(self, passwords: list[str]) -> None:
        """Log in and find the way to root. ssh and this method may prompt the user.

        `passwords` holds the password from standard input, which can be read only once.
        """
        login = await self._login.log_in(self._command(("sh", "-c", _WHO), as_root=False))
        if login.status == SSH_FAILED:
            raise Unavailable(
                f"{self.name}: cannot log in: {_last_lines(login.errors)}\n  Check that"
                f" `ssh {self.endpoint.url}` works."
            )
        words = login.output.partition(OUTPUT_MARK)[2].decode(errors="replace").splitlines()
        if login.status or len(words) != 2:
            said = _last_lines(f"{login.output.decode(errors='replace')}\n{login.errors}")
            raise FailedPrecondition(
                f"{self.name}: this account cannot run commands: {said}\n  Name root, or a user"
                " that may use sudo: USER@HOST."
            )
        self.user, way = words
        self.is_root = way == "root"
        if way == "none":
            raise PermissionDenied(
                f"{self.name}: {printable(self.user)} is not root, and sudo is not installed.\n"
                "  Log in as root, or install sudo and add the user to the group sudo."
            )
        if way == "password":
            await self._find_password(passwords)

    async def _find_password(self, passwords: list[str]) -> None:
        # A typed password is not tried on other hosts: they may belong to someone else.
        errors = ""
        for _ in range(_PASSWORD_TRIES if has_terminal() else 1):
            if has_terminal() or not passwords:
                passwords[:] = [await self._ask_password()]
            self._password = passwords[0]
            tried = await self.attempt(("true",), as_root=True)
            if not tried.status:
                return
            errors = tried.errors
            if "sudoers" in errors or "not allowed" in errors:
                break
        raise PermissionDenied(
            f"{self.name}: sudo refused: {_last_lines(errors)}\n  Check the password and"
            f" that {printable(self.user)} may use sudo, or log in as root."
        )

    async def _ask_password(self) -> str:
        handler = signal.getsignal(signal.SIGINT)

        def interrupt(number: int, frame: FrameType | None) -> None:
            if callable(handler):  # asyncio's cancels the command, but does not end the prompt
                handler(number, frame)
            raise KeyboardInterrupt

        signal.signal(signal.SIGINT, interrupt)
        try:
            return read_secret(f"sudo password for {self.name}")
        except InvalidArgument:
            await asyncio.sleep(0)  # raises if the command was cancelled
            raise PermissionDenied(
                f"{self.name}: sudo needs a password.\n  Enter it as one line, at the prompt of"
                " a terminal or on standard input."
            ) from None
        finally:
            signal.signal(signal.SIGINT, handler)

    def _command(self, argv: Sequence[str], *, as_root: bool) -> str:
        script = f"{_ENVIRONMENT}; {marked(argv)}"
        if as_root and not self.is_root:
            # -k: sudo must read the password each time, or the program would get it.
            sudo = "sudo -k -S -p ''" if self._password else "sudo -n"
            script = f"{_ENVIRONMENT}; exec {sudo} /bin/sh -c {shlex.quote(script)}"
        return for_any_shell(script)

    async def _await_start(
        self, process: RemoteProcess, *, as_root: bool, has_input: bool
    ) -> None:
        """Answer sudo, and read up to the command's own output."""
        if needs_password := as_root and bool(self._password):
            process.writer.write(f"{self._password}\n".encode())
        if not has_input:  # then sudo cannot wait for another password
            await _send(b"", process)
        try:
            async with asyncio.timeout(_SUDO_SECONDS if needs_password and has_input else None):
                await process.skip_login_output()
        except TimeoutError:
            raise PermissionDenied(
                f"{self.name}: sudo did not accept the password within {_SUDO_SECONDS} s.\n"
                "  Run the command again to continue."
            ) from None

    async def _checksum(self, path: str, *, as_root: bool) -> str:
        said = await self.run(("sh", "-c", 'sha256sum <"$1"', "sh", path), as_root=as_root)
        return said.partition(" ")[0]

    def _damaged(self, path: str) -> FailedPrecondition:
        return FailedPrecondition(
            f"{self.name}: {path} was damaged in transit: its checksum differs.\n  Run the"
            " command again. If that fails too, log in as root, without sudo."
        )

    async def _exchange(
        self,
        argv: Sequence[str],
        stdin: Input,
        receive: Callable[[bytes], object],
        *,
        as_root: bool,
    ) -> Finished:
        with first_error(), TemporaryFile() as errors:
            async with (
                self._login.start(self._command(argv, as_root=as_root), errors) as process,
                asyncio.TaskGroup() as group,
            ):
                await self._await_start(process, as_root=as_root, has_input=stdin != b"")
                sending = group.create_task(_send(stdin, process), name="remote input")
                while data := await process.reader.read(CHUNK):
                    receive(data)
                status = await process.wait()
                sending.cancel()
            errors.seek(0)
            text = errors.read().decode(errors="replace").strip()
        if status == SSH_FAILED:
            raise Unavailable(
                f"{self.name}: the SSH connection was lost: {_last_lines(text)}\n  Run the"
                " command again to continue."
            )
        return Finished(status, b"", text)

    def check(self, argv: Sequence[str], finished: Finished) -> None:
        """Raise with the errors of a program if it has failed."""
        if finished.status:
            said = _last_lines(finished.errors or finished.output.decode(errors="replace"))
            what = "a script" if argv[0] == "sh" else f"`{printable(shlex.join(argv))}`"
            raise FailedPrecondition(
                f"{self.name}: {what} failed with status {finished.status}: {said}"
            )


@asynccontextmanager
async def open_hosts(
    destinations: Sequence[str], identity_file: str | None = None
) -> AsyncIterator[list[RemoteHost]]:
    """Log in to the hosts one at a time, since each may prompt. Report all that fail.

    Call it before a progress display is opened, or while that is paused.
    """
    endpoints = [ssh_endpoint(destination, identity_file) for destination in destinations]
    hosts, errors = [], []
    passwords: list[str] = []
    async with AsyncExitStack() as stack:
        for destination, endpoint in zip(destinations, endpoints, strict=True):
            login = SshLogin(endpoint, stack.enter_context(socket_directory()))
            stack.push_async_callback(login.aclose)
            hosts.append(RemoteHost(destination.strip(), endpoint, login))
            try:
                await hosts[-1].log_in(passwords)
            except ClusterError as error:
                errors.append(str(error))
        if errors:
            raise FailedPrecondition("\n".join(errors))
        yield hosts


async def _send(source: Input, process: RemoteProcess) -> None:
    with suppress(ConnectionError):  # the program has ended; its exit status says why
        async for chunk in _chunks(source):
            process.writer.write(chunk)
            await process.writer.drain()
    with suppress(OSError):
        process.writer.write_eof()


async def _chunks(source: Input) -> AsyncIterator[bytes]:
    if isinstance(source, bytes):
        if source:
            yield source
    elif isinstance(source, Path):
        with source.open("rb") as file:
            while chunk := file.read(CHUNK):
                yield chunk
    else:
        async for chunk in source:
            yield chunk


def _last_lines(text: str) -> str:
    lines = [printable(line) for line in text.splitlines() if line.strip()]
    return "\n  ".join(lines[-_ERROR_LINES:]) or "no message"
