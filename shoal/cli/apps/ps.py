"""`shoal ps`: all apps, or the services and tasks of one."""

import argparse
import sys
from collections import defaultdict
from collections.abc import Sequence
from contextlib import redirect_stdout

from shoal.cli.apps.app_selection import add_app_argument, app_flag, current_app
from shoal.cli.apps.canaries import print_running_canaries, short_state
from shoal.cli.apps.last_rollout import print_last_rollout
from shoal.cli.apps.listings import print_apps, print_services, with_lag
from shoal.cli.apps.progress.display import say
from shoal.cli.apps.scaling_report import print_scaling
from shoal.cli.apps.targets import (
    Replica,
    Target,
    find_target,
    list_replicas,
    qualified_name,
    reads_of_target,
    target_name,
)
from shoal.cli.client.api import Client
from shoal.cli.subcommands import Subcommands, add_command, set_action
from shoal.cli.tables import add_json_argument, print_json, print_table
from shoal.common.clock import SystemClock
from shoal.common.error_text import printable
from shoal.model.api.apps.status import JOB_STATES, AppStatus, ServiceStatus
from shoal.model.api.routes.shoal_routes import APP_LIST
from shoal.model.errors import InvalidArgument
from shoal.model.formats.wording import ago, first_names, utc_text

_NAMED = 2


def add_commands(commands: Subcommands) -> None:
    meaning = "list apps and review apps, like `shoal ps`"
    add_arguments(listing := add_command(commands, "ls", meaning))
    listing.set_defaults(shows_project=False)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "target",
        nargs="?",
        type=target_name,
        metavar="APP[/SERVICE]",
        help="without it or --app, all apps are listed, and then the tasks of this project",
    )
    parser.add_argument(
        "-a",
        "--all",
        action="store_true",
        help="include exited tasks and apps without services",
    )
    add_json_argument(parser, "print the apps or services as JSON")
    add_app_argument(parser, short=False, text="show this app's services and tasks")
    set_action(parser, _show)
    parser.set_defaults(shows_project=True)


async def _show(client: Client, arguments: argparse.Namespace) -> int:
    show = _show_app if arguments.target or app_flag(arguments) else _list_apps
    return await show(client, arguments)


async def _list_apps(client: Client, arguments: argparse.Namespace) -> int:
    query = {"all": str(int(arguments.all)), "settings": str(int(not arguments.json))}
    apps = await client.get(APP_LIST.path(), list[AppStatus], query=query)
    if arguments.json:
        print_json(apps)
    else:
        print_apps([app for app in apps if not app.has_only_settings], _states)
        if arguments.shows_project:
            await _print_project_tasks(client, arguments, apps)
    if names := [app.name for app in apps if app.has_only_settings]:
        sys.stdout.flush()
        say(
            f"Not deployed, but with stored variables or secrets: {', '.join(names)}."
            " `shoal env ls --app APP` and `shoal secret ls --app APP` list them."
        )
    return 0


async def _print_project_tasks(
    client: Client, arguments: argparse.Namespace, apps: Sequence[AppStatus]
) -> None:
    """Print to standard error, because scripts read one line for each app."""
    sys.stdout.flush()
    try:
        name = current_app(arguments) if apps else ""
    except InvalidArgument as error:  # the list of apps is what the user has asked for
        say(f"No tasks are shown: {error}")
        return
    if project := next((app for app in apps if app.name == name and app.services), None):
        replicas = await list_replicas(client, Target(project.services))
        with redirect_stdout(sys.stderr):
            print(f"\nTasks of {project.name}:")
            _print_tasks(replicas, with_ended=arguments.all)


def state_summary(services: Sequence[ServiceStatus]) -> str:
    """Return an app's state: the services that need attention by name, failing ones first."""
    names = defaultdict[str, list[str]](list)
    for service in sorted(services, key=lambda service: service.state != "failing"):
        names[short_state(service)].append(service.name)
    lasting = [state for state in names if state not in JOB_STATES]
    if len(names) == 1 or lasting in ([], ["running"], ["stopped"]):
        return ", ".join(lasting or sorted(names))
    parts = [f"{s} ({first_names(names[s], _NAMED)})" for s in lasting if s != "running"]
    running = [f"{len(names['running'])} running"] if "running" in lasting else []
    return ", ".join((*parts, *running))


def _states(app: AppStatus) -> str:
    states = state_summary(app.services)
    if runs := [service.next_run for service in app.services if service.next_run]:
        states += f"; next run at {utc_text(min(runs))}"
    return with_lag(states or "no services", app)


def _message(service: ServiceStatus) -> str:
    run = f"next run at {utc_text(service.next_run)}" if service.next_run else ""
    if service.run_started:
        run = (
            f"running since {utc_text(service.run_started)}; next run at the first scheduled"
            " time after this one ends"
        )
    return "; ".join(filter(None, (service.message, run)))


async def _show_app(client: Client, arguments: argparse.Namespace) -> int:
    client.read_ahead(*reads_of_target(arguments, arguments.target))
    name = await qualified_name(client, arguments, arguments.target)
    target = await find_target(client, name)
    if arguments.json:
        print_json(target.services)
        return 0
    replicas = await list_replicas(client, target)
    print_services(target.services)
    for service in target.services:
        if message := _message(service):
            print(printable(f"{service.name}: {message}"))
    print_scaling(target.services)
    app, _, part = name.partition("/")
    await print_last_rollout(client, app, part and target.services[0].name)
    await print_running_canaries(client, app, target.services)
    print()
    _print_tasks(replicas, with_ended=arguments.all)
    return 0


def _print_tasks(replicas: Sequence[Replica], *, with_ended: bool) -> None:
    now = SystemClock().now()
    print_table(
        ("TASK", "NODE", "STATE", "SINCE", "ERROR"),
        (
            (replica.name, replica.host, replica.state, ago(replica.since, now), replica.error)
            for replica in replicas
            if (replica.is_wanted and replica.state != "complete")
            or replica.state == "running"
            or with_ended
        ),
    )
