"""`shoal exec`: runs a command in a task of a service, on any node."""

import argparse
import asyncio
import contextlib
import shlex
import sys
from collections.abc import Sequence
from functools import partial

from msgspec import Struct

from shoal.cli.apps.app_selection import add_app_argument
from shoal.cli.apps.targets import (
    Target,
    find_target,
    list_replicas,
    qualified_name,
    target_name,
)
from shoal.cli.apps.terminal import (
    add_process_arguments,
    choose_tty,
    copy_streams,
    print_output,
    variables,
    window,
)
from shoal.cli.client.api import Client
from shoal.cli.client.follower import Follower
from shoal.cli.subcommands import set_action
from shoal.common.aio.concurrent import first_error
from shoal.common.aio.polling import Pace
from shoal.common.engine_http.log_lines import LineSplitter
from shoal.model.api.app_lifecycle import LifecycleRequest
from shoal.model.api.shoal_routes import APP_START
from shoal.model.errors import FailedPrecondition, InvalidArgument, Unavailable


class _Created(Struct, frozen=True, rename="pascal"):
    id: str


class _Ended(Struct, frozen=True, rename="pascal"):
    exit_code: int | None = None


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument
    add_process_arguments(parser)
    add_app_argument(parser)
    set_action(parser, _execute, prepare=choose_tty)
    add("target", type=target_name, metavar="[APP/]SERVICE[.REPLICA]")
    add(
        "program", nargs=argparse.REMAINDER, metavar="COMMAND", help="default: sh"
    ).required = False


async def _execute(client: Client, arguments: argparse.Namespace) -> int:
    name = await qualified_name(client, arguments, arguments.target)
    container = await _find_container(client, name)
    config = {
        "Cmd": arguments.program or ["sh"],
        "Env": variables(arguments),
        "User": arguments.user,
        "WorkingDir": arguments.workdir,
        "Tty": arguments.tty,
        "AttachStdin": arguments.interactive,
        "AttachStdout": True,
        "AttachStderr": True,
    }
    created = await client.call("POST", f"/containers/{container}/exec", _Created, body=config)
    path = f"/exec/{created.id}"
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


async def _wake(client: Client, app: str, target: Target) -> None:
    """Start a sleeping service; return once a task runs, without waiting for it to settle."""
    from shoal.cli.apps.display import open_display
    from shoal.cli.apps.rollout import RolloutClient

    name = target.services[0].name
    request = LifecycleRequest(services=(name,))
    with open_display(f"Waking {app}/{name}", "auto") as display, first_error():
        async with asyncio.TaskGroup() as group:
            follow = RolloutClient(client, app).follow(APP_START, request, display)
            start = group.create_task(follow, name="start")
            follower = Follower("shoal ps", pace=partial(Pace, longest=0.25))
            while not start.done():
                replicas = await follower.poll(list_replicas, client, Target(target.services))
                if any(one.is_wanted and one.state == "running" for one in replicas):
                    start.cancel()
                    break
    if not start.cancelled() and not (verdict := start.result()).succeeded:
        causes = (failure.message for failure in verdict.failures)
        raise FailedPrecondition(": ".join((verdict.summary, *causes)))


async def _find_container(client: Client, name: str) -> str:
    target = await find_target(client, name)
    if len(target.services) > 1:
        choices = ", ".join(f"{name.rstrip('/')}/{service.name}" for service in target.services)
        raise InvalidArgument(f"specify which service: {choices}")
    if target.services and target.services[0].state == "asleep":
        await _wake(client, name.partition("/")[0], target)
    replicas = await Follower().ask(list_replicas, client, target)
    live = [replica for replica in replicas if replica.is_live]
    if not live:
        raise FailedPrecondition(
            f"no task of {name} is running: see shoal ps --all {shlex.quote(name)}"
        )
    return max(live, key=lambda each: (each.is_wanted, each.state == "running")).container_id
