"""`shoal app rm`, and its short form `shoal rm`."""

import argparse
import asyncio
import shlex
import sys
from collections.abc import Iterator
from functools import partial

from shoal.cli.apps.app_selection import add_app_argument
from shoal.cli.apps.progress.display import say
from shoal.cli.apps.targets import named_app, qualified_name, target_name
from shoal.cli.client.api import Client
from shoal.cli.client.waiting import APP_QUIET_SECONDS
from shoal.cli.confirmation import add_yes_argument, confirm, has_terminal
from shoal.cli.consent import asking_again, confirming
from shoal.cli.subcommands import Subcommands, add_command, set_action
from shoal.common.aio.concurrent import alongside
from shoal.common.error_text import printable
from shoal.model.api.apps.deploys import AppRemoval, RemovalWait
from shoal.model.api.apps.review_apps import ReviewStatus
from shoal.model.api.routes.git_routes import REVIEW_LIST
from shoal.model.api.routes.shoal_routes import APP_PLAN_REMOVAL, APP_REMOVAL_WAIT, APP_REMOVE
from shoal.model.errors import (
    ClusterError,
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    Unavailable,
)
from shoal.model.formats.wording import counted


def add_commands(commands: Subcommands) -> None:
    meaning = "remove an app and its history; keeps its volumes unless --volumes"
    add_arguments(add_command(commands, "rm", meaning))


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.description = (
        "remove an app, and delete its history; its volumes stay unless you give --volumes"
    )
    parser.add_argument(
        "app", nargs="?", type=target_name, metavar="APP", help="default: the selected app"
    )
    parser.add_argument(
        "--volumes",
        action="store_true",
        help="delete its volumes on all nodes, except external ones and those that others use",
    )
    parser.add_argument(
        "--review",
        metavar="NAME",
        help="remove this review app of APP instead, and delete its data",
    )
    add_app_argument(parser)
    add_yes_argument(parser)
    set_action(parser, _remove)


async def _remove(client: Client, arguments: argparse.Namespace) -> int:
    app = await _app_to_remove(client, arguments)
    removal = await asking_again(partial(_ask_and_remove, client, app, arguments))
    print(f"Removed app {app}:")
    for line in _summary(removal, "removed", "kept"):
        print(printable(line))
    if removal.unconfirmed:
        raise Unavailable(f"app {app} is removed, but {removal.unconfirmed}")
    if removal.is_stopping and removal.is_review:
        print(
            "The cluster is still deleting its data, and waits for nodes that are down."
            " `shoal app ls` lists it until then."
        )
    elif removal.is_stopping:
        print("Some of its tasks are still stopping.")
    return int(removal.is_incomplete)


async def _ask_and_remove(
    client: Client, app: str, arguments: argparse.Namespace
) -> AppRemoval:
    query = [("volumes", "1")] if arguments.volumes else []
    plan = await client.get(APP_PLAN_REMOVAL.path(app=app), AppRemoval, query=query)
    for warning in plan.warnings:
        print(printable(f"warning: {warning}"), file=sys.stderr, flush=True)
    if not arguments.yes:
        await _ask(app, plan)
        query = [*query, *confirming(plan.confirmations)]
    async with alongside(_explain(client, app)):
        return await client.call("DELETE", APP_REMOVE.path(app=app), AppRemoval, query=query)


async def _explain(client: Client, app: str) -> None:
    """Say what the removal waits for, once it takes a while."""
    await asyncio.sleep(APP_QUIET_SECONDS)
    try:
        wait = await client.get(APP_REMOVAL_WAIT.path(app=app), RemovalWait)
    except ClusterError:
        # The removal meets the same error, and reports it.
        wait = RemovalWait(reason="waiting for its tasks to stop")
    say(f"Still removing {app}: {wait.reason or 'deleting its objects and volumes'}")
    if wait.advice:
        say(wait.advice)


async def _app_to_remove(client: Client, arguments: argparse.Namespace) -> str:
    if arguments.review is not None:
        app = await named_app(client, arguments, arguments.app)
        for review in await client.get(REVIEW_LIST.path(app=app), list[ReviewStatus]):
            if review.name == arguments.review:
                return review.app
        raise NotFound(f"app {app} has no review app {arguments.review!r}: see `shoal app ls`")
    found = await qualified_name(client, arguments, arguments.app, may_be_gone=True)
    app, _, service = found.partition("/")
    if service:
        name = shlex.quote(f"{app}/{service}")
        raise InvalidArgument(
            f"{arguments.app} names a service of app {app}, and this command removes only"
            f" whole apps. To stop the service, run `shoal app stop {name}`; to remove it,"
            " delete it from the Compose file and run `shoal deploy --remove-orphans`"
        )
    return app


async def _ask(app: str, plan: AppRemoval) -> None:
    has_data = bool(plan.volumes)
    if not has_terminal():
        what = "services, history and data" if has_data else "services and history"
        raise FailedPrecondition(
            f"removing app {app} deletes its {what}: there is no terminal for a prompt, so"
            " confirm with --yes"
        )
    question = f"Remove {app}" + (", and delete this data for good?" if has_data else "?")
    await confirm([f"App {app}:", *_summary(plan, "remove", "keep")], question)


def _summary(removal: AppRemoval, remove: str, keep: str) -> Iterator[str]:
    for service in removal.services:
        yield f"- {remove} service {service}"
    for item in removal.objects:
        yield f"- {remove} {item}"
    if removal.versions:
        yield f"- {remove} its history of {counted(removal.versions, 'version')}"
    for volume in removal.volumes:
        fate = removal.outside_files.get(volume)
        yield f"- {remove} volume {volume}" + (f"; {fate}" if fate else " with its data")
    yield from _kept(removal, keep)


def _kept(removal: AppRemoval, keep: str) -> Iterator[str]:
    if removal.source_note:
        yield f"- {keep} {removal.source_note}"
    for item in removal.kept_objects:
        yield f"- {keep} {item}, which is in use outside the app"
    for volume in removal.kept_volumes:
        note = removal.volume_notes.get(volume)
        yield f"- {keep} volume {volume} with its data" + (f": {note}" if note else "")
    for item in removal.kept_settings:
        yield f"- {keep} {item}, which its data may need"
    for item in removal.kept_others:
        yield f"- {keep} {item}"
    for app in removal.kept_reviews:
        yield (
            f"- {keep} review app {app} until it expires, or until `shoal app rm {app}`"
            " deletes it"
        )
