"""`shoal cluster log-driver`: the log driver of services that set none."""

import argparse

import msgspec

from shoal.cli.client.api import Client
from shoal.cli.cluster.nodes import list_nodes
from shoal.cli.cluster.own_name import Swarm
from shoal.cli.subcommands import Subcommands, add_command, set_action
from shoal.common.error_text import printable
from shoal.model.api.log_driver import LogDriverStatus
from shoal.model.api.routes.docker_routes import SWARM_INSPECT
from shoal.model.api.routes.shoal_routes import LOG_DRIVER_STATUS
from shoal.model.errors import FailedPrecondition, InvalidArgument
from shoal.model.logs.forwarding import FORWARDING_DRIVERS
from shoal.model.logs.options import DRIVERS, is_log_plugin, logging_fault
from shoal.model.nodes.plugins import LOG
from shoal.model.spec.cluster import ClusterSpec, TaskDefaults
from shoal.model.spec.task import LogDriver

_DEFAULTS = {"syslog": {"syslog-format": "rfc5424micro"}}


def add_commands(commands: Subcommands) -> None:
    text = "show or set the log driver of services that have none of their own"
    parser = add_command(commands, "log-driver", text)
    change = parser.add_mutually_exclusive_group()
    change.add_argument(
        "driver",
        nargs="?",
        metavar="DRIVER",
        help=f"{', '.join(DRIVERS)} or a log plugin (default: print the current one)",
    )
    change.add_argument("--reset", action="store_true", help="go back to json-file")
    parser.add_argument(
        "--opt",
        "--log-opt",
        dest="log_opt",
        action="append",
        default=[],
        type=_option,
        metavar="KEY=VALUE",
        help="an option of DRIVER; can be repeated, and replaces all earlier options",
    )
    set_action(parser, _log_driver)


def _option(text: str) -> tuple[str, str]:
    key, equals, value = text.partition("=")
    if not (key and equals):
        raise argparse.ArgumentTypeError("write KEY=VALUE, such as max-size=1g")
    return key, value


async def _log_driver(client: Client, arguments: argparse.Namespace) -> int:
    wanted = None
    if arguments.driver is not None or arguments.log_opt:
        wanted = _with_defaults(arguments.driver or "", dict(arguments.log_opt))
        await _check(client, wanted)
    swarm = await client.get(SWARM_INSPECT.path(), Swarm)
    if wanted is None and not arguments.reset:
        _print(msgspec.convert(swarm.spec, ClusterSpec).task_defaults.log_driver)
    else:
        await swarm.update(client, TaskDefaults=TaskDefaults(log_driver=wanted))
        print(f"New tasks use the log driver {wanted.name if wanted else 'json-file'}.")
    await _print_exceptions(client)
    return 0


def _with_defaults(name: str, options: dict[str, str]) -> LogDriver:
    """Give each line on a log server its service, slot and node."""
    tag = {"tag": "{{.Name}}"} if name in FORWARDING_DRIVERS else {}
    return LogDriver(name=name, options=tag | _DEFAULTS.get(name, {}) | options)


async def _print_exceptions(client: Client) -> None:
    status = await client.get(LOG_DRIVER_STATUS.path(), LogDriverStatus)
    outdated = (
        "These services get it when their tasks are replaced, as by `shoal app restart APP`:"
    )
    own = "These services do not use it, because they have `logging` of their own:"
    for title, names in (
        (outdated, status.outdated),
        (own, status.own if status.driver else ()),
    ):
        if names:
            print(f"\n{title}", *(f"  {printable(name)}" for name in names), sep="\n")


async def _check(client: Client, driver: LogDriver) -> None:
    """Refuse a driver with which tasks could not start: a typo is a valid name of a plugin."""
    if not driver.name:
        raise InvalidArgument(f"name a log driver: {', '.join(DRIVERS)} or a log plugin")
    if fault := logging_fault(driver.name, driver.options):
        raise InvalidArgument(fault.sentence)
    nodes = await list_nodes(client) if is_log_plugin(driver.name) else []
    if lacking := sorted(node.name for node in nodes if not node.has_plugin(LOG, driver.name)):
        raise FailedPrecondition(
            f"there is no log plugin {driver.name!r} on {', '.join(lacking)}: install it on"
            f" every node, or use one of {', '.join(DRIVERS)}"
        )


def _print(driver: LogDriver | None) -> None:
    driver = driver or LogDriver()
    print(printable(driver.name or "json-file"))
    for key, value in sorted(driver.options.items()):
        print(printable(f"{key}={value}"))
