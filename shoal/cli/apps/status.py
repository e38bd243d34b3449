"""`shoal status`: the cluster's problems and each app's state. Exits 1 if something is down."""

import argparse
from collections.abc import Iterator, Sequence

from shoal.cli.apps.app_selection import add_app_argument, app_flag, current_app
from shoal.cli.apps.canaries import print_running_canaries, short_state
from shoal.cli.apps.last_rollout import print_last_rollout
from shoal.cli.apps.listings import print_apps, print_services, with_lag
from shoal.cli.apps.scaling_report import print_scaling
from shoal.cli.apps.targets import app_status, qualified_name, reads_of_target, target_name
from shoal.cli.client.api import Client, Query
from shoal.cli.client.command import check_manager
from shoal.cli.client.host_info import swarm_state
from shoal.cli.subcommands import set_action
from shoal.cli.tables import add_json_argument, print_json
from shoal.common.error_text import printable
from shoal.model.api.apps.status import AppStatus
from shoal.model.api.host_problems import BOOTED_ALONE, advice_of
from shoal.model.api.host_usage import HostUsage
from shoal.model.api.node_dependencies import NodeDependency
from shoal.model.api.problems import NO_QUORUM, ON_ONE_NODE, Problem, ProblemKind, Severity
from shoal.model.api.quorum import RECOVER_COMMAND
from shoal.model.api.routes.shoal_routes import (
    API_VERSIONS,
    APP_LIST,
    APP_ROLLOUT,
    HOST_USAGE,
    NODE_DEPENDENCIES,
    PROBLEMS,
)
from shoal.model.apps.names import service_name
from shoal.model.errors import (
    ClusterError,
    ErrorCode,
    InvalidArgument,
    Unavailable,
)
from shoal.model.formats.json_names import FullJSON
from shoal.model.formats.wording import first_names

_LOG_LINES = 5
_NAMED = 5
_NOTES = {"notes": "1"}
_AT_REST = ("running", "completed", "scheduled")
_WITHOUT_MANAGER = (
    "Running tasks keep running, and nodes restart most crashed containers of apps. About 30 s"
    " after a boot, a node starts those of its tasks that have no data and may run twice."
)
_WAY_OUT = (
    "Start the managers, or repair the network to them. If half or more are lost for good, run"
    f" `{RECOVER_COMMAND}` for the others. If none is left, run `shoal restore` with a backup."
    " Either way, changes that only the lost managers have are lost."
)


class Status(FullJSON, frozen=True, kw_only=True):
    """The output of `--json`. Without a quorum, `apps` is empty.

    `node_dependencies` is None without a quorum.
    """

    down: bool
    problems: Sequence[Problem]
    apps: Sequence[AppStatus]
    node_dependencies: Sequence[NodeDependency] | None


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "target",
        nargs="?",
        type=target_name,
        metavar="APP",
        help="like --app: report only on this app",
    )
    parser.add_argument(
        "--node-loss",
        action="store_true",
        help="list all that the loss of one node would stop, with the fixes",
    )
    add_json_argument(parser, "print one JSON object")
    add_app_argument(parser)
    set_action(parser, _check_and_show, needs_manager=False)


async def _check_and_show(client: Client, arguments: argparse.Namespace) -> int:
    """If this node has no manager, add to the error what that means for its tasks."""
    client.read_ahead(
        API_VERSIONS.path(), (PROBLEMS.path(), _NOTES), *_reads_of_apps(arguments)
    )
    try:
        await check_manager(client)
        return await _show(client, arguments)
    except Unavailable as error:
        if not (lack := await _lack_of_manager(client, error)):
            raise
        raise Unavailable(lack).with_code(error.code) from error


def _reads_of_apps(arguments: argparse.Namespace) -> Iterator[str | tuple[str, Query]]:
    """Yield what `_show` reads with a quorum, if a name turns out to be that of an app."""
    if app := (arguments.target or app_flag(arguments)).partition("/")[0]:
        yield from reads_of_target(arguments, arguments.target)
    else:
        yield APP_LIST.path()
    yield NODE_DEPENDENCIES.path()
    if not arguments.json and (app := app or _app_of_directory(arguments)):
        yield APP_ROLLOUT.path(app=app)


async def _lack_of_manager(client: Client, error: Unavailable) -> str:
    """Return why the node has no manager, what its tasks do, and the way out; or ""."""
    try:
        state = await swarm_state(client)
    except ClusterError:  # the node itself does not answer, which the first error says
        return ""
    if not state.node_id or not state.error or state.local_node_state == "error":
        return ""
    tasks = await _tasks_after_boot(client) or [_WITHOUT_MANAGER]
    if error.code != ErrorCode.NOT_A_MANAGER:  # a manager's own error has the way out
        return "\n".join((str(error), *tasks))
    return "\n".join((f"this worker reaches no manager: {state.error}", *tasks, _WAY_OUT))


async def _tasks_after_boot(client: Client) -> list[str]:
    """Return what runs and what waits, if the node has had no manager since its boot."""
    try:
        problems = (await client.get(HOST_USAGE.path(), HostUsage)).problems
    except ClusterError:  # the general rule is printed instead
        return []
    return [
        line
        for problem in problems
        if problem.id == BOOTED_ALONE
        for line in (
            f"{problem.title}.",
            problem.reason,
            *(advice_of([remedy]) for remedy in problem.remedies),
        )
    ]


async def _show(client: Client, arguments: argparse.Namespace) -> int:
    problems = await client.get(PROBLEMS.path(), list[Problem], query=_NOTES)
    apps = list[AppStatus]()
    has_quorum = all(problem.id != NO_QUORUM for problem in problems)
    is_named = bool(arguments.target or app_flag(arguments))
    if has_quorum and is_named:
        name = await qualified_name(client, arguments, arguments.target)
        apps = [await app_status(client, name.partition("/")[0])]
        problems = problems_of(apps[0], problems)
    elif has_quorum:
        apps = await client.get(APP_LIST.path(), list[AppStatus])
    status = Status(
        down=not has_quorum or is_down(problems, apps, of_cluster=not is_named),
        problems=problems,
        apps=apps,
        node_dependencies=await _node_dependencies(client, apps) if has_quorum else None,
    )
    if arguments.json:
        print_json(status)
        return int(status.down)
    print_problems(problems, apps)
    if has_quorum:
        await _print_apps(
            client, apps, apps[0].name if is_named else _app_of_directory(arguments)
        )
    else:
        print(f"\nThis manager does not know the state of the apps. {_WITHOUT_MANAGER}")
    if (dependencies := status.node_dependencies) is not None:
        if len(dependencies) > 1 and not arguments.node_loss:
            print("", _dependency_summary(dependencies), sep="\n")
        else:
            print_dependencies(dependencies, problems, has_apps=bool(apps))
    return int(status.down)


def _dependency_summary(dependencies: Sequence[NodeDependency]) -> str:
    apps = list(dict.fromkeys(entry.app for entry in dependencies if entry.app))
    affected = [f"the app{'s' * (len(apps) > 1)} {first_names(apps, _NAMED)}"] if apps else []
    if not all(entry.app for entry in dependencies):
        affected.append("the cluster itself")
    return printable(
        f"The loss of one node can affect {' and '.join(affected)}."
        " `shoal status --node-loss` has the details."
    )


def print_dependencies(
    dependencies: Sequence[NodeDependency], problems: Sequence[Problem], *, has_apps: bool
) -> None:
    """Print the dependencies, except those that a problem has named."""
    named = {(*p.services, *p.hosts) for p in problems if p.id.startswith(ON_ONE_NODE)}
    others = [
        entry
        for entry in dependencies
        if not entry.services
        or any((service_name(entry.app, s), entry.node) not in named for s in entry.services)
    ]
    if others or (has_apps and not named):
        print("", *dependency_lines(others), sep="\n")


async def _node_dependencies(client: Client, apps: Sequence[AppStatus]) -> list[NodeDependency]:
    found = await client.get(NODE_DEPENDENCIES.path(), list[NodeDependency])
    shown = {"", *(app.name for app in apps)}
    return [entry for entry in found if entry.app in shown]


def dependency_lines(dependencies: Sequence[NodeDependency]) -> list[str]:
    """Say what the loss of one node would take down."""
    if not dependencies:
        return ["No running service depends on a single node."]
    if len(dependencies) == 1 and not (only := dependencies[0]).app:
        return [printable(f"If a node is lost: {only.effect}. Fix: {only.fix}.")]
    lines = ["If a node is lost:"]
    for entry in dependencies:
        effect = printable(f"{entry.app or 'cluster'}: {entry.effect}")
        lines += [f"  {effect}", f"    Fix: {printable(entry.fix)}"]
    return lines


def problems_of(app: AppStatus, problems: Sequence[Problem]) -> list[Problem]:
    """Return the problems that affect the app or its services, or the whole cluster."""
    names = {service_name(app.name, service.name) for service in app.services}
    return [
        problem
        for problem in problems
        if app.name in problem.apps
        or names.intersection(problem.services)
        or not (problem.services or problem.apps)
    ]


def is_down(
    problems: Sequence[Problem], apps: Sequence[AppStatus], *, of_cluster: bool
) -> bool:
    """Whether there is an outage. For the cluster, a node that is lost unplanned is one."""
    names = {service_name(app.name, s.name) for app in apps for s in app.services}
    if not of_cluster:  # another app's outage may be only a risk for this one
        problems = [p for p in problems if not p.services or names.intersection(p.services)]
    return any(service.down for app in apps for service in app.services) or any(
        problem.severity is Severity.CRITICAL
        or (
            (of_cluster and problem.kind is ProblemKind.HOST_LOST)
            and problem.severity is Severity.ERROR
        )
        for problem in problems
    )


def app_state(app: AppStatus) -> str:
    """Sum up the services: `running`, `stopped`, `down: web`, `updating: web`."""
    return with_lag(_state_of_services(app), app)


def _state_of_services(app: AppStatus) -> str:
    if down := [service.name for service in app.services if service.down]:
        return f"down: {', '.join(down)}"
    names: dict[str, list[str]] = {}
    for service in app.services:
        names.setdefault(short_state(service), []).append(service.name)
    if len(names) == 1:
        return next(iter(names))
    unusual = (
        f"{state}: {', '.join(names[state])}" for state in names if state not in _AT_REST
    )
    return "; ".join(unusual) or next((s for s in _AT_REST if s in names), "no services")


def _app_of_directory(arguments: argparse.Namespace) -> str:
    try:
        return current_app(arguments)
    except InvalidArgument:  # a broken Compose file must not hide an outage
        return ""


def print_problems(problems: Sequence[Problem], apps: Sequence[AppStatus]) -> None:
    """Print the problems. A service is down for some seconds before it has one."""
    down = [service_name(app.name, s.name) for app in apps for s in app.services if s.down]
    if down and not problems:
        print(printable(f"Not running yet, with no error so far: {', '.join(down)}."))
    elif not problems:
        print("No problems.")
    for problem in problems:
        print(printable(f"{problem.severity}: {problem.title}"))
        print(f"  {printable(problem.reason)}")
        for line in problem.logs[-_LOG_LINES:]:
            print(f"    | {printable(line)}")
        for action in problem.actions:
            for position, line in enumerate(action.lines):
                print(f"{'    ' if position else '  '}{printable(line)}")


async def _print_apps(client: Client, apps: Sequence[AppStatus], selected: str) -> None:
    print()
    if not apps:
        print("No apps. Deploy one with `shoal deploy`.")
        return
    print_apps(apps, app_state)
    for app in apps:
        if app.name == selected:
            print()
            print_services(app.services)
            print_scaling(app.services, changes=1)
            await print_last_rollout(client, app.name)
            await print_running_canaries(client, app.name, app.services)
