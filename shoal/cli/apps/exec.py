"""`shoal exec`: runs a command in a task of a service, on any node."""

import argparse
import asyncio
import contextlib
import os
import select
import shlex
import signal
import sys
import termios
import tty
from collections.abc import Iterator, Sequence

from msgspec import Struct

from shoal.cli.apps.targets import find_target, list_replicas, target_name
from shoal.cli.client.api import Client
from shoal.cli.client.command import add_connection_arguments, run_with_client
from shoal.common.aio.waiting import wait_until_readable
from shoal.common.engine_http.frames import STDOUT
from shoal.common.engine_http.log_lines import LineSplitter
from shoal.model.errors import ClusterError, FailedPrecondition, InvalidArgument, Unavailable

_CHUNK = 1 << 16
_STDIN = 0


class _Created(Struct, frozen=True, rename="pascal"):
    id: str


class _Ended(Struct, frozen=True, rename="pascal"):
    exit_code: int | None = None


def add_arguments(parser: argparse.ArgumentParser) -> None:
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
    add_connection_arguments(parser)
    add("target", type=target_name, metavar="APP/SERVICE[.REPLICA]")
    add(
        "program", nargs=argparse.REMAINDER, metavar="COMMAND", help="default: sh"
    ).required = False


def run(arguments: argparse.Namespace) -> int:
    is_terminal = os.isatty(_STDIN) and sys.stdout.isatty()
    if arguments.tty and not is_terminal:
        raise InvalidArgument("input or output is not a terminal: leave out -t")
    if arguments.tty is None:
        arguments.tty = is_terminal and arguments.interactive
    return run_with_client(arguments, _execute)


async def _execute(client: Client, arguments: argparse.Namespace) -> int:
    container = await _find_container(client, arguments.target)
    config = {
        "Cmd": arguments.program or ["sh"],
        "Env": [
            variable if "=" in variable else f"{variable}={os.environ[variable]}"
            for variable in arguments.env
            if "=" in variable or variable in os.environ
        ],
        "User": arguments.user,
        "WorkingDir": arguments.workdir,
        "Tty": arguments.tty,
        "AttachStdin": arguments.interactive,
        "AttachStdout": True,
        "AttachStderr": True,
    }
    created = await client.call("POST", f"/containers/{container}/exec", _Created, body=config)
    path = f"/exec/{created.id}"
    start = {"Tty": arguments.tty, "ConsoleSize": _window() if arguments.tty else None}
    async with (
        client.hijack(f"{path}/start", body=start) as (reader, writer),
        asyncio.TaskGroup() as group,
    ):
        with contextlib.ExitStack() as stack:
            if arguments.tty:
                stack.callback(group.create_task(_follow_window(client, path)).cancel)
            if arguments.interactive:
                stack.callback(group.create_task(_send_input(writer)).cancel)
            if arguments.tty and arguments.interactive:
                stack.enter_context(_raw_terminal())
            await _print_output(reader, None if arguments.tty else LineSplitter(terminal=False))
    return await _exit_code(client, path)


async def run_in_container(client: Client, container: str, command: Sequence[str]) -> int:
    """Run a command without input; all its output goes to stderr. Return its exit status."""
    config = {"Cmd": command, "AttachStdout": True, "AttachStderr": True}
    created = await client.call("POST", f"/containers/{container}/exec", _Created, body=config)
    async with client.hijack(f"/exec/{created.id}/start", body={}) as (reader, _):
        with contextlib.redirect_stdout(sys.stderr):
            await _print_output(reader, LineSplitter(terminal=False))
    return await _exit_code(client, f"/exec/{created.id}")


async def _exit_code(client: Client, path: str) -> int:
    code = (await client.get(f"{path}/json", _Ended)).exit_code
    if code is None:
        raise Unavailable("the connection was closed; the command may still be running")
    return code


async def _find_container(client: Client, name: str) -> str:
    target = await find_target(client, name)
    if len(target.services) > 1:
        choices = ", ".join(f"{name.rstrip('/')}/{service.name}" for service in target.services)
        raise InvalidArgument(f"specify which service: {choices}")
    live = [replica for replica in await list_replicas(client, target) if replica.is_live]
    if not live:
        raise FailedPrecondition(
            f"no task of {name} is running: see shoal ps --all {shlex.quote(name)}"
        )
    return max(live, key=lambda each: (each.is_wanted, each.state == "running")).container_id


async def _print_output(reader: asyncio.StreamReader, frames: LineSplitter | None) -> None:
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
            while data := await _read_input():
                await loop.sock_sendall(connection, data)
        finally:
            writer.write_eof()


async def _read_input() -> bytes:
    """Read standard input without making it non-blocking, which the shell would inherit."""
    # always true for files, which the loop cannot watch
    if select.select([_STDIN], [], [], 0)[0]:
        await asyncio.sleep(0)
    else:
        await wait_until_readable(_STDIN)
    return os.read(_STDIN, _CHUNK)


def _window() -> tuple[int, int]:
    size = os.get_terminal_size()
    return size.lines, size.columns


async def _follow_window(client: Client, path: str) -> None:
    resized = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGWINCH, resized.set)
    with contextlib.suppress(ClusterError):  # the command has just exited
        while await resized.wait():
            resized.clear()
            height, width = map(str, _window())
            await client.send("POST", f"{path}/resize", query={"h": height, "w": width})


@contextlib.contextmanager
def _raw_terminal() -> Iterator[None]:
    before = termios.tcgetattr(_STDIN)
    tty.setraw(_STDIN, termios.TCSADRAIN)
    try:
        yield
    finally:
        termios.tcsetattr(_STDIN, termios.TCSADRAIN, before)
