"""`shoal import swarm`: shows the plan and applies it after confirmation."""

import argparse
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from msgspec.structs import replace

from shoal.cli.client.api import Client
from shoal.cli.client.command import add_connection_arguments
from shoal.cli.migrate import plan_text, room
from shoal.cli.migrate.connections import connect_clusters
from shoal.cli.migrate.findings import replaceable_secrets, spare_objects
from shoal.cli.migrate.groups import Group, Needs, groups_of
from shoal.cli.migrate.move import Mover, WentBack
from shoal.cli.migrate.plan_text import section
from shoal.cli.migrate.rollback import Return, finished_in_shoal, go_back, plan_return
from shoal.cli.migrate.secrets_file import ask_secrets
from shoal.cli.migrate.services import wait_until_running
from shoal.cli.migrate.survey import Clusters, Survey
from shoal.cli.subcommands import add_command, set_action
from shoal.common.aio.waiting import wait_until_readable
from shoal.common.error_text import printable
from shoal.model.errors import FailedPrecondition, InvalidArgument
from shoal.model.formats.units import parse_duration
from shoal.model.volumes.room import Fit

_DOCKER = "unix:///var/run/docker.sock"
_SWITCHES = {
    ("-y", "--yes"): "apply the plan without prompting",
    ("--dry-run",): "only show the plan",
    ("--force",): "overwrite volumes that already exist in Shoal",
    ("--stay",): "do not roll back to the Swarm if services fail to start",
    ("--back",): "move services back to the Swarm, with their current volume data",
    (
        "--discard",
    ): "with --back: use the Swarm's old volume data, discarding changes made in Shoal",
}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add_connection_arguments(parser)
    text = "migrate the services of a Docker Swarm, with networks, configs and volumes"
    sources = parser.add_subparsers(metavar="SOURCE", required=True)
    swarm = add_command(sources, "swarm", text)
    set_action(swarm, _run, prepare=_check_flags)
    add = swarm.add_argument
    add("names", nargs="*", metavar="NAME", help="stacks or services (default: all)")
    add(
        "--from",
        dest="urls",
        action="append",
        metavar="ADDRESS",
        help=f"Docker on a Swarm manager (default: {_DOCKER}); repeat for each other node"
        " with volumes",
    )
    add(
        "--node",
        action="append",
        type=_host_pair,
        default=[],
        metavar="OLD=NEW",
        help="map a Swarm node to a Shoal node (default: match by name or IP address)",
    )
    add(
        "--secrets",
        type=Path,
        default=Path("swarm-secrets.env"),
        metavar="FILE",
        help="file with the secret values (default: %(default)s)",
    )
    add(
        "--timeout",
        type=_seconds,
        default="5m",
        metavar="TIME",
        help="how long to wait for services to start (default: %(default)s)",
    )
    for flags, meaning in _SWITCHES.items():
        add(*flags, action="store_true", help=meaning)


def _host_pair(text: str) -> tuple[str, str]:
    old, _, new = text.partition("=")
    if not old or not new:
        raise argparse.ArgumentTypeError(f"{text!r} is not OLD=NEW, the names of two nodes")
    return old, new


def _seconds(text: str) -> float:
    with suppress(ValueError):
        if (nanoseconds := parse_duration(f"{text}s" if text.isdecimal() else text)) > 0:
            return nanoseconds / 1e9
    raise argparse.ArgumentTypeError(f"{text!r} is not a duration, such as 90s or 10m")


def _check_flags(arguments: argparse.Namespace) -> None:
    if arguments.discard and not arguments.back:
        raise InvalidArgument("--discard requires --back")
    if arguments.back and (arguments.force or arguments.stay):
        raise InvalidArgument("--force and --stay cannot be used with --back")


async def _run(shoal: Client, arguments: argparse.Namespace) -> int:
    async with connect_clusters(
        shoal, arguments.urls or [_DOCKER], dict(arguments.node)
    ) as clusters:
        survey = await clusters.survey()
        direction = _move_back if arguments.back else _move_in
        await direction(clusters, survey, groups_of(survey, arguments.names), arguments)
    return 0


async def _move_in(
    clusters: Clusters, survey: Survey, groups: Sequence[Group], arguments: argparse.Namespace
) -> None:
    needs = Group([member for group in groups for member in group.members]).needs
    unknown = {
        name
        for name in (needs.secrets if arguments.names else survey.swarm.secrets)
        if name not in survey.shoal.secrets and not survey.swarm.secrets[name].spec.driver
    }
    secrets = ask_secrets(arguments.secrets, unknown, replaceable_secrets(survey, needs))
    unfilled = unknown - secrets.keys()
    spare, left = (Needs(), []) if arguments.names else spare_objects(survey, needs, unfilled)
    copies = [copy for group in groups for copy in group.uncopied]
    mover = Mover(
        clusters=clusters,
        secrets=secrets,
        seconds=arguments.timeout,
        force=arguments.force,
        stay=arguments.stay,
        sizes=await room.sizes_in_swarm(clusters, copies),
    )
    plans = [await mover.plan(survey, group) for group in groups]
    text = section("Hosts", plan_text.host_rows(survey))
    for number, plan in enumerate(plans, 1):
        for name in sorted(unfilled.intersection(plan.group.needs.secrets)):
            plan.obstacles.append(f"secret {name} cannot be read: fill in {arguments.secrets}")
        state = "stops and moves together" if plan.group.pending else "has moved"
        text += section(
            f"Group {number} {state}", plan_text.move_rows(survey, plan, secrets.keys())
        )
    disks = await room.comparisons(clusters, survey, copies, mover.sizes)
    obstacles = [obstacle for plan in plans for obstacle in plan.obstacles]
    full = [f"{disk.text}. {room.WAY}" for disk in disks if disk.fit is Fit.IMPOSSIBLE]
    rows = [("disk", disk.text) for disk in disks if disk.fit is not Fit.IMPOSSIBLE]
    text += section("Disk space", [*rows, *(("PROBLEM", problem) for problem in full)])
    text += section("Also copied", plan_text.object_rows(survey, spare))
    text += section("Left in the Swarm", (("unused", reason) for reason in left))
    print(text, end="", flush=True)
    plans = [plan for plan in plans if plan.group.pending or plan.obstacles]
    if not plans and spare == Needs():
        print("Nothing is left to move.")
    elif await _agreed(arguments, [*obstacles, *full]):
        await mover.create_objects(needs)
        await mover.create_objects(spare)
        with _advising("Repeat the command to continue, or add --back to return to the Swarm."):
            for plan in plans:
                await mover.move(plan)
        print("The Swarm keeps its stopped services and their volumes. To return, add --back.")


async def _move_back(
    clusters: Clusters, survey: Survey, groups: Sequence[Group], arguments: argparse.Namespace
) -> None:
    plans = [
        await _plan_back(clusters, survey, group, discard=arguments.discard)
        for group in groups
        if group.begun
    ]
    for number, plan in enumerate(plans, 1):
        title = f"Group {number} is removed from Shoal and starts in the Swarm"
        print(section(title, plan_text.return_rows(plan)), end="", flush=True)
    if not plans:
        print("Nothing has moved, so there is nothing to move back.")
    elif await _agreed(arguments, [obstacle for plan in plans for obstacle in plan.obstacles]):
        with _advising("Repeat the command to continue."):
            for plan in plans:
                await go_back(clusters, plan, arguments.timeout)
        members = [member for plan in plans for member in plan.group.begun]
        finished = {name for plan in plans for name in plan.finished}
        started = [member for member in members if member.name not in finished]
        await wait_until_running(clusters.swarm, started, arguments.timeout)
        print(f"Back in the Swarm: {', '.join(member.name for member in members)}")


async def _plan_back(
    clusters: Clusters, survey: Survey, group: Group, *, discard: bool
) -> Return:
    """Unlike after a failed import, an exit with 0 in Shoal counts as finished work."""
    plan = await plan_return(clusters, survey, group, discard=discard)
    return replace(
        plan,
        finished=finished_in_shoal(survey, group, discard=discard),
        sizes={} if plan.obstacles else await room.sizes_in_shoal(plan.sources),
    )


async def _agreed(arguments: argparse.Namespace, obstacles: Sequence[str]) -> bool:
    is_wanted = arguments.yes and not arguments.dry_run
    if obstacles:
        if is_wanted:
            raise FailedPrecondition(f"nothing was changed: {printable(obstacles[0])}")
        print("Nothing was changed. Fix each PROBLEM, then run the command again.")
        return False
    if is_wanted or (not arguments.dry_run and sys.stdin.isatty() and await _asked()):
        return True
    print("Nothing was changed. Add --yes to apply the plan.")
    return False


async def _asked() -> bool:
    """Prompt for confirmation. `input` would block the event loop and Ctrl-C."""
    print("Continue? [y/N] ", end="", flush=True)
    await wait_until_readable(sys.stdin.fileno())
    return sys.stdin.buffer.readline().strip().lower() in (b"y", b"yes")


@contextmanager
def _advising(advice: str) -> Iterator[None]:
    try:
        yield
    except WentBack:
        raise
    except BaseException:
        print(f"Services may be stopped now. {advice}", file=sys.stderr)
        raise
