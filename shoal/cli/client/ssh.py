"""Runs commands on a host through the user's `ssh`.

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
from pathlib import Path
from shutil import which
from tempfile import TemporaryFile
from typing import IO, NamedTuple

from shoal.cli.client.endpoint import SshEndpoint
from shoal.cli.client.ssh_keys import key_options, save_key, saved_key
from shoal.common.aio.child_processes import child_process
from shoal.model.errors import FailedPrecondition

_OPTIONS = (
    "ControlMaster=auto",
    "ControlPersist=1h",  # ends the login of a command that was killed
    "ServerAliveInterval=15",
    "RequestTTY=no",
    "RemoteCommand=none",
    "ClearAllForwardings=yes",
)
_NO_NEW_LOGIN = "-oProxyCommand=false"
"""If sshd refuses a session (`MaxSessions`), ssh would connect and log in once more."""
SSH_FAILED = 255
"""The exit status of ssh for its own errors."""
_AUTHENTICATED = re.compile(
    r"^Authenticated to (\S+) \((?:\[(.+)\]:\d+|via proxy)\)", re.MULTILINE
)
_NO_ERROR = re.compile(
    r"^(Authenticated |Transferred: |Bytes per second: ).*\n?"
    r"|^Permission denied, please try again.*\n?"
    r"|^\*\* WARNING: .* post-quantum .*\n(\*\* .*\n?)*",  # since OpenSSH 10.1
    re.MULTILINE,
)
_REFUSED = re.compile(r": Permission denied \(|: Too many authentication failures")
_KEY_ADVICE = (
    "Load your key with `ssh-add KEY`, or give its file with `-i KEY` to `shoal cluster"
    " create`, `cluster connect` or `node add`. Without a terminal, a key with a passphrase"
    " needs `ssh-add`."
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
        self._endpoint = endpoint
        self._host = endpoint.host
        self._is_logged_in = False
        self._ssh = ["ssh", "-S", str(directory / "ssh"), *(f"-o{name}" for name in _OPTIONS)]
        self._ssh += [f"-oConnectTimeout={endpoint.connect_seconds}"]
        self._ssh += ["-l", endpoint.user] if endpoint.user else []
        self._ssh += ["-p", str(endpoint.port)] if endpoint.port else []

    async def log_in(self, command: str = "") -> Finished:
        """Log in from the terminal's session, so that ssh can prompt, and run any command.

        It tries the given key, the saved one, and then the user's own configuration and agent.
        """
        if self._is_logged_in:
            return await self._run(command)
        keys = [*filter(None, (self._endpoint.identity_file, saved_key(self._endpoint)))]
        refusals = []
        for key in dict.fromkeys([*keys, ""]):
            if key and not await asyncio.to_thread(os.path.exists, key):
                refusals.append(f"The saved key {key} no longer exists.")
                continue
            # A password prompt must wait until all keys have been tried.
            options = [*key_options(key), "-oPasswordAuthentication=no"] if key else []
            finished = await self._run(command, options)
            if finished.status != SSH_FAILED:
                self._is_logged_in = True
                self._ssh += options
                if keys:
                    save_key(self._endpoint, key)
                return finished
            if not _REFUSED.search(finished.errors):
                return finished
            refusals.append(
                f"With the key {key}: {finished.errors}" if key else finished.errors
            )
        # One line, because the error of a saved cluster lists each host on its own.
        lines = "\n".join([*refusals, _KEY_ADVICE]).splitlines()
        return Finished(SSH_FAILED, b"", " ".join(lines))

    async def _run(self, command: str, options: Sequence[str] = ()) -> Finished:
        rest = ("--", self._host, command) if command else ("-fN", "--", self._host)
        words = *self._ssh, *options, "-oLogLevel=VERBOSE", *rest
        with TemporaryFile() as errors:  # no pipe: a jump host's process would keep it open
            process = await asyncio.create_subprocess_exec(
                *words, stdin=DEVNULL, stdout=PIPE if command else DEVNULL, stderr=errors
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
        return Finished(await process.wait(), output or b"", _NO_ERROR.sub("", log).strip())

    async def aclose(self) -> None:
        log_out = [*self._ssh, "-O", "exit", "--", self._host]
        async with child_process(*log_out, stdin=DEVNULL, stderr=DEVNULL) as process:
            await process.wait()

    @asynccontextmanager
    async def start(
        self, command: str, errors: IO[bytes] | int = DEVNULL, *, may_log_in: bool = True
    ) -> AsyncIterator[RemoteProcess]:
        """Run a command during the block."""
        # No pipes: the shared login keeps them open, and asyncio would wait for that to end.
        # Two sockets, or a failed write would discard output that has not been read.
        async with contextlib.AsyncExitStack() as stack:
            to_input, stdin = map(stack.enter_context, socket.socketpair())
            from_output, stdout = map(stack.enter_context, socket.socketpair())
            options = () if may_log_in else (_NO_NEW_LOGIN,)
            words = *self._ssh, *options, "--", self._host, command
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
