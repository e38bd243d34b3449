"""`shoal upgrade`: shows node versions, checks compatibility, raises the store format."""

import argparse
import asyncio
import sys
from contextlib import aclosing

from shoal import __version__
from shoal.cli.client.api import Client
from shoal.cli.client.command import add_connection_arguments, run_with_client
from shoal.cli.client.selection import has_connection_flag
from shoal.cli.client.store_format import finish_upgrade
from shoal.cli.subcommands import add_command
from shoal.cli.tables import add_json_argument, print_json, print_table
from shoal.common.cluster.release_check import check_release
from shoal.common.host.config import HostConfig
from shoal.common.host.release_files import REFUSED_STATUS, load_last_start
from shoal.common.host.service.systemd_unit import require_root, unit_config
from shoal.common.this_release import THIS_RELEASE
from shoal.model import releases
from shoal.model.api.routes.shoal_routes import HOST_RELEASE, UPGRADE_STATUS
from shoal.model.errors import ClusterError, FailedPrecondition, InvalidArgument
from shoal.model.releases import Format, HostRelease, NodeRelease, Release, UpgradeStatus

_ASK_SECONDS = 30.0


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add_connection_arguments(parser)
    actions = parser.add_subparsers(dest="action", metavar="ACTION")
    for name, text in (
        ("status", "show each node's version and the store format (default)"),
        (
            "finish",
            "raise the store format to the newest that all managers support; irreversible",
        ),
    ):
        action = add_command(actions, name, text)
        if name == "status":
            add_json_argument(action)
        add_connection_arguments(action)
    check = add_command(actions, "check", "check whether this host can install a version")
    check.add_argument("version", metavar="VERSION", help="such as 0.9.0")
    check.add_argument("--format", type=int, default=releases.STATE_FORMAT, metavar="NUMBER",
                       help="the newest store format that the version reads")  # fmt: skip
    check.add_argument("--etcd", metavar="VERSION", help="the etcd version that it ships with")
    check.add_argument(
        "--oldest",
        default="",
        metavar="VERSION",
        help="the oldest version that it upgrades from (default for a newer version: the"
        " minor version before it)",
    )


def run(arguments: argparse.Namespace) -> int:
    if arguments.action == "check":
        return _check(arguments)
    return run_with_client(arguments, _finish if arguments.action == "finish" else _status)


def check_host(
    config: HostConfig, release: Release = THIS_RELEASE, newest: Format | None = None
) -> None:
    """Raise FailedPrecondition if a version is incompatible with data or peers."""
    check_release(config, release, newest)
    last = load_last_start(config)
    if last is not None and releases.series(last.version) != releases.series(release.version):
        for peer, peer_version in asyncio.run(_peer_versions(config)).items():
            if peer_version:
                releases.check_peer(last.release, release, peer, peer_version)


async def _peer_versions(config: HostConfig) -> dict[str, str]:
    """Return peer versions: all nodes on a manager, its manager on a worker."""
    socket = f"{config.run}/docker.sock"
    found: dict[str, str] = {}
    try:
        async with aclosing(Client(socket, socket)) as client, asyncio.timeout(_ASK_SECONDS):
            host = await client.get(HOST_RELEASE.path(), HostRelease)
            found["its manager"] = host.manager_version
            status = await client.get(UPGRADE_STATUS.path(), UpgradeStatus)
    except ClusterError, TimeoutError:
        return found
    return {node.hostname: node.version for node in status.nodes}


def _check(arguments: argparse.Namespace) -> int:
    if has_connection_flag(arguments):
        raise FailedPrecondition("`shoal upgrade check` reads a host's files: run it there")
    require_root()
    is_own = releases.series(arguments.version) == releases.series(__version__)
    oldest = arguments.oldest or (THIS_RELEASE.oldest if is_own else "")
    wanted = Release(arguments.version, oldest)
    if releases.series(wanted.version) < releases.series(wanted.oldest or wanted.version):
        raise InvalidArgument(f"--oldest {wanted.oldest} is newer than {wanted.version}")
    etcd = releases.series(arguments.etcd) if arguments.etcd else ()
    try:
        check_host(unit_config(), wanted, Format(arguments.format, etcd))
    except FailedPrecondition as error:
        print(f"shoal: {error}", file=sys.stderr)
        return REFUSED_STATUS
    print(f"This host may install Shoal {arguments.version}.")
    return 0


async def _status(client: Client, arguments: argparse.Namespace) -> int:
    status = await client.get(UPGRADE_STATUS.path(), UpgradeStatus)
    if vars(arguments).get("json"):
        print_json(status)
        return 0
    print_table(("HOSTNAME", "ROLE", "VERSION", "FORMAT", "NEWEST"), map(_row, status.nodes))
    print(f"\nThe cluster has format {status.format.text}.")
    for obstacle in status.obstacles:
        print(f"  {obstacle}")
    if status.rises_to is not None:
        print(
            f"`shoal upgrade finish` raises it to {status.rises_to.text}; after that,"
            " managers cannot be downgraded."
        )
    return 0


def _row(node: NodeRelease) -> tuple[str, ...]:
    member = node.member
    formats = (member.current.text, member.newest.text) if member else ("", "")
    role = "manager" if node.is_manager else "worker"
    return node.hostname, role, node.version or "no answer", *formats


async def _finish(client: Client, _: argparse.Namespace) -> int:
    await finish_upgrade(client)
    return 0
