"""`shoal node reboot`: has the leader reboot nodes one at a time, now or on a schedule."""

import argparse
import sys
from functools import partial

from shoal.cli.client.api import Client
from shoal.cli.client.command import add_connection_arguments, connect_as_asked, run_with_client
from shoal.cli.confirmation import confirm, has_terminal
from shoal.cli.consent import (
    Confirmed,
    accepted,
    add_consent_arguments,
    asking_again,
    confirming,
    consent_of,
)
from shoal.cli.node.reboot_progress import RebootProgress, has_order
from shoal.cli.subcommands import Subcommands, add_command
from shoal.cli.tables import print_table
from shoal.common.error_text import printable
from shoal.model.api.reboots import (
    PlannedReboot,
    RebootPlan,
    RebootRequest,
    RebootStatus,
    ScheduledReboots,
)
from shoal.model.api.routes import shoal_routes
from shoal.model.errors import FailedPrecondition, InvalidArgument
from shoal.model.formats.wording import utc_text
from shoal.model.nodes.reboots import QueueState, Selection

_OFF = "off"
_DRY_RUN = "This was a dry run: nothing was changed."


def add_commands(commands: Subcommands) -> None:
    parser = add_command(
        commands, "reboot", "reboot nodes one at a time, after their tasks have moved"
    )
    parser.add_argument("nodes", nargs="*", metavar="NODE", help="node name or ID")
    for flag, text in (
        ("--all", "reboot every node"),
        ("--needed", "reboot the nodes that need it, as after a kernel update"),
        ("--dry-run", "show the order, and the services that will stop"),
        ("--detach", "do not wait for the reboots"),
        ("--status", "show the running or last reboot, and the schedule"),
        ("--cancel", "reboot no further node, or dismiss a reboot that has stopped"),
    ):
        parser.add_argument(flag, action="store_true", help=text)
    parser.add_argument(
        "--schedule",
        metavar="CRON",
        type=lambda text: _OFF if text.strip().lower() in (_OFF, "none") else text,
        help="reboot at these times instead of now, such as '0 4 * * SUN' (UTC); or off",
    )
    add_consent_arguments(parser)
    add_connection_arguments(parser)
    parser.set_defaults(action=_run)


def _run(arguments: argparse.Namespace) -> int:
    choices = {"NODE": arguments.nodes, "--all": arguments.all, "--needed": arguments.needed}
    others = {
        "--status": arguments.status,
        "--cancel": arguments.cancel,
        "--schedule off": arguments.schedule == _OFF,
    }
    given = [name for name, is_set in (choices | others).items() if is_set]
    if others["--schedule off"]:  # users repeat the command that has set the schedule
        given = [name for name in given if name in others]
    if not given:
        raise InvalidArgument("name the nodes to reboot, or give --all or --needed")
    if given[0] in others:
        given += ["--dry-run"] * arguments.dry_run + ["--detach"] * arguments.detach
        given += ["--schedule"] * (arguments.schedule not in (None, _OFF))
    elif arguments.schedule is not None and not arguments.schedule.strip():
        raise InvalidArgument("--schedule is empty: give times such as '0 4 * * SUN', or off")
    if len(given) > 1:
        raise InvalidArgument(f"{given[0]} and {given[1]} cannot be combined")
    verbs = {"--status": _show, "--cancel": _cancel, "--schedule off": _remove_schedule}
    return run_with_client(arguments, verbs.get(given[0], _reboot))


async def _reboot(client: Client, arguments: argparse.Namespace) -> int:
    request = RebootRequest(
        nodes=tuple(arguments.nodes),
        all=arguments.all,
        needed=arguments.needed,
        cron=arguments.schedule or "",
    )
    return await asking_again(partial(_ask_and_reboot, client, arguments, request))


async def _ask_and_reboot(
    client: Client, arguments: argparse.Namespace, request: RebootRequest
) -> int:
    plan = await client.call("POST", shoal_routes.REBOOT_PLAN.path(), RebootPlan, body=request)
    _print_plan(plan)
    if arguments.dry_run:
        _warn([*_quorum_warnings(plan), *plan.warnings, *(r.message for r in plan.risks)])
        if plan.waits_for:
            print(printable(f"At present, it would wait for {plan.waits_for}."))
        print(_DRY_RUN)
        return 0
    confirmed = await _confirm(plan, arguments)
    if request.cron:
        path = shoal_routes.REBOOT_SCHEDULE_SET.path()
        _print_schedule((await client.call("POST", path, RebootStatus, body=request)).schedule)
        return 0
    if not plan.nodes:
        return 0
    path = shoal_routes.REBOOT_START.path()
    status = await client.call("POST", path, RebootStatus, body=request, query=confirmed)
    print("The cluster carries this out, also without this command.", flush=True)
    if status.queue is not None and not arguments.detach:
        reconnect = partial(connect_as_asked, arguments)
        await RebootProgress(status.queue).follow(client, reconnect)
    return 0


def _print_plan(plan: RebootPlan) -> None:
    if not plan.nodes:
        print("No node needs a reboot.")
        return
    print_table(("NODE", "ROLE", "REBOOT NEEDED", "EFFECT"), map(_plan_row, plan.nodes))
    sys.stdout.flush()


def _plan_row(node: PlannedReboot) -> tuple[str, ...]:
    effects = [f"stops {', '.join(node.stops)} until it is back"] if node.stops else []
    effects += [f"restarts {', '.join(node.restarts)} elsewhere"] if node.restarts else []
    return node.name, node.role, node.needed or "no", "; ".join(effects) or "no service stops"


def _quorum_warnings(plan: RebootPlan) -> list[str]:
    if not (names := [node.name for node in plan.nodes if node.loses_quorum]):
        return []
    cause = "one manager" if plan.managers == 1 else "two managers, and its quorum needs both"
    return [
        (
            f"the cluster has {cause}: while {' or '.join(names)} reboots, nothing can be"
            " changed and no task is replaced"
        )
    ]


async def _confirm(plan: RebootPlan, arguments: argparse.Namespace) -> Confirmed:
    """Ask about the risks, and about a loss of the quorum that a third manager avoids."""
    of_quorum = _quorum_warnings(plan)
    _warn([*of_quorum, *plan.warnings])
    if of_quorum and plan.managers > 1 and not arguments.yes:
        if not has_terminal():
            raise FailedPrecondition(
                "nothing was changed: first add a third manager with `shoal node promote NODE`,"
                " or add --yes to reboot anyway"
            )
        await confirm(())
    # A scheduled reboot waits instead.
    of_risks = await accepted(() if arguments.schedule else plan.risks, consent_of(arguments))
    return [*of_risks, *confirming(() if arguments.yes else plan.confirmations)]


def _warn(warnings: list[str]) -> None:
    for text in warnings:
        print(printable(f"warning: {text}"), file=sys.stderr)


async def _show(client: Client, _: argparse.Namespace) -> int:
    status = await client.get(shoal_routes.REBOOT_STATUS.path(), RebootStatus)
    if (queue := status.queue) is None:
        print("No rolling reboot has run.")
    else:
        print(f"The rolling reboot of {utc_text(queue.started_at)} is {queue.state}.")
        print_table(("NODE", "PHASE"), ((node.name, node.phase) for node in queue.nodes))
        if queue.message and queue.deadline is not None:
            until = utc_text(queue.deadline)
            print(printable(f"It waits for {queue.message}. It stops at {until}."))
        elif queue.message:
            print(printable(f"Cause: {queue.message}."))
    _print_schedule(status.schedule)
    return 0


def _print_schedule(schedule: ScheduledReboots | None) -> None:
    if schedule is None:
        print("No reboots are scheduled.")
        return
    kinds: dict[str, str] = {
        Selection.ALL: "all nodes",
        Selection.NEEDED: "the nodes that need one",
    }
    nodes = kinds.get(schedule.selection, ", ".join(schedule.nodes))
    then = (
        f"Paused: {schedule.paused}"
        if schedule.paused
        else f"Next: {utc_text(schedule.due_at)}"
    )
    print(printable(f"Scheduled a reboot of {nodes} at '{schedule.cron}'. {then}."))


async def _cancel(client: Client, _: argparse.Namespace) -> int:
    before = (await client.get(shoal_routes.REBOOT_STATUS.path(), RebootStatus)).queue
    status = await client.call("POST", shoal_routes.REBOOT_CANCEL.path(), RebootStatus)
    if status.queue is None or (before and before.updated_at == status.queue.updated_at):
        print("No rolling reboot is running.")
    elif status.queue.state == QueueState.CANCELLED:
        print("Cancelled the rolling reboot.")
        for node in filter(has_order, status.queue.nodes):
            print(printable(f"{node.name} may have begun its reboot, which cannot be undone."))
    else:
        print("The rolling reboot has just finished.")
    if status.schedule is not None:
        _print_schedule(status.schedule)
    return 0


async def _remove_schedule(client: Client, _: argparse.Namespace) -> int:
    status = await client.call(
        "DELETE", shoal_routes.REBOOT_SCHEDULE_REMOVE.path(), RebootStatus
    )
    _print_schedule(status.schedule)
    if status.queue is not None and status.queue.state == QueueState.RUNNING:
        print("A rolling reboot is still running: `shoal node reboot --cancel` ends it.")
    return 0
