"""`shoal run`: runs a command in a one-off task of a service, and returns its exit status."""

import argparse
import asyncio
import select
import shlex
import sys
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager, suppress
from typing import Any

from shoal.cli.apps.app_selection import add_app_argument
from shoal.cli.apps.targets import find_service, target_name
from shoal.cli.apps.tasks.detached_run import run_detached
from shoal.cli.apps.tasks.run_events import until_created
from shoal.cli.apps.tasks.run_result import add_run_result, current_run
from shoal.cli.apps.tasks.terminal import (
    add_process_arguments,
    choose_tty,
    copy_streams,
    variables,
)
from shoal.cli.client.api import Client
from shoal.cli.client.json_lines import json_lines
from shoal.cli.subcommands import set_action
from shoal.common.aio.concurrent import first_error
from shoal.common.error_text import printable
from shoal.model.api.apps.lifecycle import RunEvent, RunRequest
from shoal.model.api.routes.docker_routes import SERVICE_REMOVE
from shoal.model.api.routes.shoal_routes import APP_RUN, APP_RUN_START
from shoal.model.errors import (
    ClusterError,
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    Unavailable,
)
from shoal.model.stored_causes import Why, parse_cause
lazy from shoal.cli.apps.tasks.undeployed_service import explain_if_undeployed

_NO_DETACH_KEYS = {"detachKeys": "ctrl-@,ctrl-^,ctrl-_,ctrl-@"}
"""Nobody types these. Docker's default would hold back Ctrl-P, which shells use."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument
    add_process_arguments(parser)
    add("--entrypoint", metavar="COMMAND", help='replace the entrypoint; "" removes it')
    add("--no-volumes", action="store_true", help="do not mount the service's data")
    # Flags of Compose that ask for what is always the case.
    add("--rm", "--no-deps", "--quiet-pull", action="store_true", help=argparse.SUPPRESS)
    parser.epilog = "To run a command on a schedule, see 'shoal help jobs'."
    add_app_argument(parser)
    set_action(parser, _run, prepare=_choose_tty)
    add_run_result(parser)
    add("target", type=target_name, metavar="SERVICE")
    add(
        "program",
        nargs=argparse.REMAINDER,
        metavar="COMMAND",
        help="default: the service's command",
    ).required = False


def _choose_tty(arguments: argparse.Namespace) -> None:
    if arguments.json:  # a terminal is the default only for a person
        arguments.tty = bool(arguments.tty)
    choose_tty(arguments)


async def _run(client: Client, arguments: argparse.Namespace) -> int:
    try:
        app, service = await find_service(client, arguments, arguments.target)
    except NotFound:
        await explain_if_undeployed(client, arguments)
        raise
    output = current_run()
    output.app, output.service = app, service.name
    request = RunRequest(
        service=service.name,
        command=tuple(arguments.program),
        entrypoint=_entrypoint(arguments.entrypoint),
        env=tuple(variables(arguments)),
        user=arguments.user,
        workdir=arguments.workdir,
        tty=arguments.tty,
        no_volumes=arguments.no_volumes,
        detach=arguments.detach,
        outlives_client=not arguments.tty,
    )
    if arguments.detach:
        return await run_detached(client, app, request)
    return await _run_attached(client, app, request, arguments)


async def _run_attached(
    client: Client, app: str, request: RunRequest, arguments: argparse.Namespace
) -> int:
    async with (
        client.stream("POST", APP_RUN.path(app=app), body=request) as chunks,
        # No timeout: a pager that does not read blocks this process, for any time.
        aclosing(json_lines(chunks, RunEvent, silence=None)) as events,
    ):
        event = await until_created(events, "the command was not run")
        current_run().note(event)
        path = f"/containers/{event.container_id}"
        query = dict.fromkeys(("stream", "stdin", "stdout", "stderr"), "1")
        async with (
            _removed_afterwards(client, request, event),
            client.hijack(f"{path}/attach", query=query | _NO_DETACH_KEYS) as streams,
            asyncio.TaskGroup() as group,
        ):
            await client.send("POST", APP_RUN_START.path(app=app, id=event.id))
            has_started = asyncio.Event()
            ending = group.create_task(
                _until_ended(events, has_started, _outlook(app, request, event))
            )
            if not (arguments.interactive or arguments.tty):
                streams[1].write_eof()
            await copy_streams(client, path, streams, arguments, has_started)
            is_cut_off = not ending.done() and await _is_running(client, path)
            if is_cut_off:
                print("shoal: lost the command's output; waiting for its end", file=sys.stderr)
    event = ending.result()
    current_run().exit_code = event.exit_code
    has_exited = parse_cause(event.message).kind in (Why.EXITED, Why.EXITED_BECAUSE)
    if event.exit_code and not has_exited:  # it never ran
        print(f"shoal: {printable(event.message)}", file=sys.stderr)
    return event.exit_code or int(is_cut_off)


@asynccontextmanager
async def _removed_afterwards(
    client: Client, request: RunRequest, run: RunEvent
) -> AsyncIterator[None]:
    """Remove the run after its end or Ctrl-C. It stays only if a connection is lost."""
    is_connected = True
    try:
        with first_error():
            yield
    except Unavailable:
        is_connected = False
        raise
    except BrokenPipeError:
        is_connected = not _has_lost_session()
        raise
    finally:
        if is_connected and request.outlives_client:
            await _remove(client, run)


def _has_lost_session() -> bool:
    """A lost SSH session closes standard error too. `| head` closes only standard output."""
    poll = select.poll()
    poll.register(sys.stderr, select.POLLERR | select.POLLHUP)
    return bool(poll.poll(0))


async def _remove(client: Client, run: RunEvent) -> None:
    """A failure does not replace the command's exit status."""
    try:
        with suppress(NotFound):
            await client.send("DELETE", SERVICE_REMOVE.path(id=run.id))
    except ClusterError as error:
        print(
            f"shoal: could not remove the one-off task: {printable(str(error))}. If its command"
            f" still runs, `shoal app stop {run.name}` stops it",
            file=sys.stderr,
        )


def _outlook(app: str, request: RunRequest, run: RunEvent) -> str:
    if not request.outlives_client:
        return "if it still runs, it is stopped within two minutes"
    return (
        f"it goes on. `shoal logs {run.name}` shows its output, `shoal history"
        f" {app}/{request.service}` its result, and `shoal app stop {run.name}` stops it"
    )


async def _is_running(client: Client, path: str) -> bool:
    """Whether the command has outlived the connection, as after a restart of its agent."""
    try:
        return bool((await client.get(f"{path}/json", dict[str, Any]))["State"]["Running"])
    except NotFound:  # it has ended, and its task was already removed
        return False
    except ClusterError:
        return True


def _entrypoint(text: str | None) -> tuple[str, ...]:
    try:
        return () if text is None else tuple(shlex.split(text)) or ("",)
    except ValueError as error:
        raise InvalidArgument(f"--entrypoint: {str(error).lower()}") from error


async def _until_ended(
    events: AsyncIterator[RunEvent], has_started: asyncio.Event, outlook: str
) -> RunEvent:
    """Return the event that has the exit code."""
    with suppress(Unavailable):
        async for event in events:
            if event.has_started:
                has_started.set()
            if event.error:
                raise FailedPrecondition(event.error)
            if event.exit_code is not None:
                return event
    raise Unavailable(
        f"lost the connection to the manager, so the command's result is unknown; {outlook}"
    )
