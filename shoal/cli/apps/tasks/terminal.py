"""Connects this process's standard streams to a command, for `shoal exec` and `shoal run`."""

import argparse
import asyncio
import contextlib
import os
import select
import signal
import sys
import termios
import tty
from collections.abc import Iterator

from shoal.cli.client.api import Client
from shoal.common.aio.waiting import wait_until_readable
from shoal.common.engine_http.client import Streams
from shoal.common.engine_http.frames import STDOUT
from shoal.common.engine_http.log_lines import LineSplitter
from shoal.model.errors import ClusterError, InvalidArgument

_CHUNK = 1 << 16
_STDIN = 0


def add_process_arguments(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument
    add("-e", "--env", action="append", default=[], metavar="NAME[=VALUE]", help="a variable")
    add("-u", "--user", default="", help="run as this user")
    add("-w", "--workdir", default="", metavar="PATH", help="run in this directory")
    add(
        "-i",
        "--interactive",
        action=argparse.BooleanOptionalAction,
        default=True,
        help="attach standard input (default)",
    )
    add(
        "-t",
        "--tty",
        action="store_true",
        default=None,
        help="allocate a TTY (default in a terminal)",
    )
    add("-T", "--no-tty", dest="tty", action="store_false", help="do not allocate a TTY")
    add("--no-TTY", dest="tty", action="store_false", help=argparse.SUPPRESS)  # as in Compose
    add("-d", "--detach", action="store_true", help="start the command, and do not wait for it")


def choose_tty(arguments: argparse.Namespace) -> None:
    """Set `arguments.tty` if no flag has."""
    if arguments.detach:
        arguments.tty = bool(arguments.tty)
        return
    is_terminal = os.isatty(_STDIN) and sys.stdout.isatty()
    if arguments.tty and not is_terminal:
        raise InvalidArgument("input or output is not a terminal: leave out -t")
    if arguments.tty is None:
        arguments.tty = is_terminal and arguments.interactive


def variables(arguments: argparse.Namespace) -> list[str]:
    """Return the variables of `--env`; a name alone takes its value from this environment."""
    return [
        variable if "=" in variable else f"{variable}={os.environ[variable]}"
        for variable in arguments.env
        if "=" in variable or variable in os.environ
    ]


async def copy_streams(
    client: Client,
    path: str,
    streams: Streams,
    arguments: argparse.Namespace,
    has_started: asyncio.Event | None = None,
) -> None:
    """Copy input and output until the output ends. `path` is that of an exec or a container.

    A container's terminal gets its size only after `has_started`.
    """
    reader, writer = streams
    async with asyncio.TaskGroup() as group:
        with contextlib.ExitStack() as stack:
            if arguments.tty:
                resizing = _follow_window(client, path, has_started)
                stack.callback(group.create_task(resizing).cancel)
            if arguments.interactive:
                stack.callback(group.create_task(_send_input(writer)).cancel)
            if arguments.tty and arguments.interactive:
                stack.enter_context(_raw_terminal())
            await print_output(reader, None if arguments.tty else LineSplitter(terminal=False))


async def print_output(reader: asyncio.StreamReader, frames: LineSplitter | None) -> None:
    while data := await _receive(reader):
        for stream, payload in frames.feed(data) if frames else [(STDOUT, data)]:
            output = sys.stdout if stream == STDOUT else sys.stderr
            output.buffer.write(payload)
            output.buffer.flush()


async def _receive(reader: asyncio.StreamReader) -> bytes:
    try:
        return await reader.read(_CHUNK)
    except ConnectionError:  # the command exited with unread input
        return b""


async def _send_input(writer: asyncio.StreamWriter) -> None:
    # Bypass the writer: when a write fails, asyncio drops unread output.
    loop = asyncio.get_running_loop()
    with writer.get_extra_info("socket").dup() as connection, contextlib.suppress(OSError):
        try:
            while data := await read_input():
                await loop.sock_sendall(connection, data)
        finally:
            writer.write_eof()


async def read_input() -> bytes:
    """Read standard input without making it non-blocking, which the shell would inherit."""
    # always true for files, which the loop cannot watch
    if select.select([_STDIN], [], [], 0)[0]:
        await asyncio.sleep(0)
    else:
        await wait_until_readable(_STDIN)
    return os.read(_STDIN, _CHUNK)


def window() -> tuple[int, int]:
    size = os.get_terminal_size()
    return size.lines, size.columns


async def _follow_window(client: Client, path: str, has_started: asyncio.Event | None) -> None:
    resized = asyncio.Event()
    if has_started is not None:
        await has_started.wait()
        resized.set()
    asyncio.get_running_loop().add_signal_handler(signal.SIGWINCH, resized.set)
    with contextlib.suppress(ClusterError):  # the command has just exited
        while await resized.wait():
            resized.clear()
            height, width = map(str, window())
            await client.send("POST", f"{path}/resize", query={"h": height, "w": width})


@contextlib.contextmanager
def _raw_terminal() -> Iterator[None]:
    before = termios.tcgetattr(_STDIN)
    tty.setraw(_STDIN, termios.TCSADRAIN)
    try:
        yield
    finally:
        termios.tcsetattr(_STDIN, termios.TCSADRAIN, before)
