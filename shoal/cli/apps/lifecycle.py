"""`shoal app stop|start|restart`."""

import argparse
from functools import partial

from shoal.cli.apps.app_selection import add_app_argument, app_flag
from shoal.cli.apps.report import roll_out
from shoal.cli.apps.rollout import RolloutClient, add_progress_arguments
from shoal.cli.apps.targets import find_target, qualified_name, reads_of_target, target_name
from shoal.cli.apps.tasks.run_removal import find_run, remove_run, runs_read
from shoal.cli.client.api import Client
from shoal.cli.consent import NO_CONSENT, add_consent_arguments, consent_of
from shoal.cli.subcommands import Subcommands, add_command, set_action
from shoal.model.api.apps.lifecycle import LifecycleRequest
from shoal.model.api.routes.route import Route
from shoal.model.api.routes.shoal_routes import APP_RESTART, APP_START, APP_STOP
from shoal.model.errors import InvalidArgument

_COMMANDS = (
    ("stop", APP_STOP, "Stopping", "stop an app or some services; keeps settings and volumes"),
    ("start", APP_START, "Starting", "start what is stopped or has ended, in dependency order"),
    ("restart", APP_RESTART, "Restarting", "replace the tasks, as a rolling update does"),
)


def add_commands(commands: Subcommands) -> None:
    for name, route, title, meaning in _COMMANDS:
        parser = add_command(commands, name, meaning)
        add_targets_argument(parser)
        if route is APP_STOP:
            parser.epilog = (
                "It also ends a one-off task, by the name that 'shoal run -d' prints."
            )
        if route is not APP_START:
            add_consent_arguments(parser)
        add_progress_arguments(parser)
        set_action(parser, partial(_main, route, title))


def add_targets_argument(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "targets",
        nargs="*",
        type=target_name,
        metavar="APP[/SERVICE]",
        help="an app, or services of one app (default: the whole selected app)",
    )
    add_app_argument(parser)


async def _main(route: Route, title: str, client: Client, arguments: argparse.Namespace) -> int:
    if route is APP_STOP and len(arguments.targets) == 1:
        (name,) = arguments.targets
        client.read_ahead(runs_read(name), *reads_of_target(arguments, name))
        run = await find_run(client, name, app_flag(arguments))
        if run is not None:
            return await remove_run(client, run, arguments.timeout)
    app, services = await selected_services(client, arguments)
    rollout = RolloutClient(
        client, app, NO_CONSENT if route is APP_START else consent_of(arguments)
    )
    request = LifecycleRequest(services=services, timeout=arguments.timeout)
    return await roll_out(rollout, route, request, f"{title} {app}", arguments.progress)


async def selected_services(
    client: Client, arguments: argparse.Namespace
) -> tuple[str, tuple[str, ...]]:
    """Return the app and the named services; none stand for all."""
    names = [
        await qualified_name(client, arguments, text) for text in arguments.targets or [""]
    ]
    apps = sorted({name.partition("/")[0] for name in names})
    services = []
    for name in names:
        target = await find_target(client, name)
        if target.replica:
            raise InvalidArgument(f"{name} is a task: name a service or an app")
        services.append(target.services[0].name if name.partition("/")[2] else "")
    if len(apps) > 1:
        raise InvalidArgument(f"name one app at a time, not {' and '.join(apps)}")
    return apps[0], tuple(dict.fromkeys(services)) if all(services) else ()
