"""`shoal exec`: runs a command in a task of a service, on any node."""

import argparse
import contextlib
import sys
from collections.abc import Sequence

from msgspec import Struct

from shoal.cli.apps.app_selection import add_app_argument
from shoal.cli.apps.targets import (
    find_service,
    qualified_service,
    target_name,
)
from shoal.cli.apps.tasks.live_replicas import best_replica, service_replicas
from shoal.cli.apps.tasks.terminal import (
    add_process_arguments,
    choose_tty,
    copy_streams,
    print_output,
    variables,
    window,
)
from shoal.cli.client.api import Client
from shoal.cli.client.command import expect_connections
from shoal.cli.subcommands import set_action
from shoal.common.engine_http.log_lines import LineSplitter
from shoal.model.errors import Unavailable
from shoal.model.formats.numbers import parse_integer_in_range


class _Created(Struct, frozen=True, rename="pascal"):
    id: str


class _Ended(Struct, frozen=True, rename="pascal"):
    exit_code: int | None = None


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument
    add_process_arguments(parser)
    add("--index", type=_slot, default=0, metavar="N", help="the replica, like SERVICE.N")
    add("--privileged", action="store_true", help="give the command all capabilities")
    add_app_argument(parser)
    set_action(parser, _execute, prepare=choose_tty)
    expect_connections(parser, 2)  # the process's streams, then its exit status
    add("target", type=target_name, metavar="[APP/]SERVICE[.REPLICA]")
    add(
        "program", nargs=argparse.REMAINDER, metavar="COMMAND", help="default: sh"
    ).required = False


def _slot(text: str) -> int:
    if (slot := parse_integer_in_range(text, 1, (1 << 31) - 1)) is None:
        raise argparse.ArgumentTypeError(f"{text!r} is not a replica's number, such as 2")
    return slot


async def _execute(client: Client, arguments: argparse.Namespace) -> int:
    if arguments.index:
        app, service = await find_service(client, arguments, arguments.target)
        name = f"{app}/{service.name}.{arguments.index}"
    else:
        name = await qualified_service(client, arguments, arguments.target)
    container = best_replica(await service_replicas(client, name)).container_id
    config = {
        "Cmd": arguments.program or ["sh"],
        "Env": variables(arguments),
        "User": arguments.user,
        "WorkingDir": arguments.workdir,
        "Tty": arguments.tty,
        "Privileged": arguments.privileged,
        "AttachStdin": arguments.interactive and not arguments.detach,
        "AttachStdout": not arguments.detach,
        "AttachStderr": not arguments.detach,
    }
    created = await client.call("POST", f"/containers/{container}/exec", _Created, body=config)
    path = f"/exec/{created.id}"
    if arguments.detach:
        await client.send("POST", f"{path}/start", body={"Detach": True, "Tty": arguments.tty})
        return 0
    start = {"Tty": arguments.tty, "ConsoleSize": window() if arguments.tty else None}
    async with client.hijack(f"{path}/start", body=start) as streams:
        await copy_streams(client, path, streams, arguments)
    return await _exit_code(client, path)


async def run_in_container(client: Client, container: str, command: Sequence[str]) -> int:
    """Run a command without input; all its output goes to stderr. Return its exit status."""
    config = {"Cmd": command, "AttachStdout": True, "AttachStderr": True}
    created = await client.call("POST", f"/containers/{container}/exec", _Created, body=config)
    async with client.hijack(f"/exec/{created.id}/start", body={}) as (reader, _):
        with contextlib.redirect_stdout(sys.stderr):
            await print_output(reader, LineSplitter(terminal=False))
    return await _exit_code(client, f"/exec/{created.id}")


async def _exit_code(client: Client, path: str) -> int:
    code = (await client.get(f"{path}/json", _Ended)).exit_code
    if code is None:
        raise Unavailable("the connection was closed; the command may still be running")
    return code
