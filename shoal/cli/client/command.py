"""Shared setup for commands that call a host: connection flags and a client."""

import argparse
import asyncio
import io
import os
import signal
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Container, Iterator, Sequence
from contextlib import (
    AsyncExitStack,
    aclosing,
    asynccontextmanager,
    contextmanager,
)
from pathlib import Path
from tempfile import TemporaryDirectory

from msgspec.structs import replace

from shoal.cli.client.api import Client
from shoal.cli.client.dial_stdio import open_socket
from shoal.cli.client.earlier_state import check_not_refused
from shoal.cli.client.endpoint import (
    Endpoint,
    SshEndpoint,
    TokenEndpoint,
    UnixEndpoint,
)
from shoal.cli.client.failover import connect_to_manager
from shoal.cli.client.host_info import swarm_state
from shoal.cli.client.learning import learn_managers
from shoal.cli.client.near_names import suggest_arguments
from shoal.cli.client.relay import relay
from shoal.cli.client.revocation import check_not_revoked
from shoal.cli.client.saved_clusters import SavedCluster
from shoal.cli.client.selection import name_cluster, select
from shoal.cli.client.ssh_dialer import ssh_dialer
from shoal.cli.client.version_check import check_version
from shoal.common.aio.concurrent import first_error
from shoal.common.error_text import printable
from shoal.model.api.routes.docker_routes import INFO
from shoal.model.api.routes.shoal_routes import API_VERSIONS
from shoal.model.errors import ClusterError, ErrorCode, FailedPrecondition, Unavailable
lazy from shoal.cli.client.tls import tls_dialer
lazy from shoal.cli.client.token_connection import token_dialer

_MAX_PARENT_BYTES = 64  # a socket's path has 103 on macOS, and ssh appends 17 to its name


def add_connection_arguments(parser: argparse.ArgumentParser) -> None:
    """Add `--cluster`, `-H` and `--context`. Commands may also add them to subcommands."""
    parser.set_defaults(command_word=parser.prog.rpartition(" ")[2])
    group = parser.add_mutually_exclusive_group()
    group.add_argument(
        "--cluster",
        dest="cluster_flag",
        metavar="NAME",
        default=argparse.SUPPRESS,
        help="a saved cluster, as in `shoal cluster ls`",
    )
    group.add_argument(
        "-H",
        dest="docker_host",
        metavar="ADDRESS",
        default=argparse.SUPPRESS,
        help="a manager: ssh://USER@HOST, tcp://HOST or unix:///PATH. Without -H, --cluster or"
        " --context, the first that is set decides: SHOAL_CLUSTER or SHOAL_TOKEN, DOCKER_HOST,"
        " DOCKER_CONTEXT, the default cluster, the current docker context, this host",
    )
    group.add_argument(
        "--context",
        dest="docker_context",
        metavar="NAME",
        default=argparse.SUPPRESS,
        help="a docker context that points to a manager",
    )


def expect_connections(parser: argparse.ArgumentParser, count: int) -> None:
    """Declare how many connections a command uses, so that SSH opens them in advance.

    A hijacked connection is not used again. sshd allows ten at a time by default.
    """
    parser.set_defaults(spare_channels=count - 1)


def run_with_client(
    arguments: argparse.Namespace,
    verb: Callable[[Client, argparse.Namespace], Awaitable[int]],
    *,
    needs_manager: bool = True,
    uses_default_cluster: bool = True,
) -> int:
    """Connect, check the version, and run the command. Ctrl-C and SIGTERM cancel it."""

    async def main() -> int:
        first = [API_VERSIONS.path()] if needs_manager else []
        async with connect_as_asked(
            arguments, uses_default=uses_default_cluster, first_reads=first
        ) as client:
            if needs_manager:
                await check_manager(client)
            if check := getattr(arguments, "check_arguments", None):
                await check(client, arguments)
            try:
                with first_error():
                    return await verb(client, arguments)
            except ClusterError as error:
                await suggest_arguments(client, error, arguments)
                raise

    return run_command(main)


async def check_manager(client: Client) -> None:
    """Check the manager's version. On a worker, say so if the managers refuse that node."""
    try:
        await check_version(client)
    except Unavailable as error:
        if error.code == ErrorCode.NOT_A_MANAGER:
            check_not_refused(await swarm_state(client))
        raise


def run_command(command: Callable[[], Awaitable[int]]) -> int:
    """Run a command in an event loop. Ctrl-C and SIGTERM cancel it."""
    if isinstance(sys.stdout, io.TextIOWrapper):  # the locale may not encode every character
        sys.stdout.reconfigure(errors="backslashreplace")

    async def main() -> int:
        if task := asyncio.current_task():
            asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
        try:
            with first_error():
                return await command()
        except asyncio.CancelledError as cancelled:
            for hint in getattr(cancelled, "__notes__", ())[-1:]:  # from `on_interrupt`
                print(f"\n{printable(hint)}", file=sys.stderr)
            raise

    try:
        return asyncio.run(main())
    except KeyboardInterrupt:
        return 128 + signal.SIGINT
    except asyncio.CancelledError:
        return 128 + signal.SIGTERM


@asynccontextmanager
async def connect_as_asked(
    arguments: argparse.Namespace,
    *,
    uses_default: bool = True,
    avoid: Container[str] = (),
    first_reads: Sequence[str] = (),
) -> AsyncIterator[Client]:
    """Connect to what flags or variables name, or else to the default cluster, and name it.

    Of a saved cluster's managers, those whose node IDs are in `avoid` are not used. The paths
    in `first_reads` are read ahead with the request that identifies a manager.
    """

    @asynccontextmanager
    async def connect_to(endpoint: Endpoint) -> AsyncIterator[Client]:
        if isinstance(endpoint, SshEndpoint):
            endpoint = replace(
                endpoint,
                identity_file=vars(arguments).get("identity_file"),
                spare_channels=vars(arguments).get("spare_channels", 0),
            )
        async with connect(endpoint) as client:
            if first_reads:
                client.read_ahead(INFO.path(), *first_reads)
            yield client

    target = select(arguments, uses_default=uses_default)
    cluster: SavedCluster | None
    if isinstance(target, SavedCluster):
        cluster, connection = target, connect_to_manager(target, connect_to, avoid)
    else:
        cluster = target.saved if isinstance(target, TokenEndpoint) else None
        connection = connect_to(target)
    async with connection as client:
        if cluster is not None and cluster.login is not None:
            await learn_managers(client, cluster)
        await name_cluster(client, arguments, cluster)
        yield client


@asynccontextmanager
async def connect(endpoint: Endpoint) -> AsyncIterator[Client]:
    with first_error():
        async with (
            _local_socket(endpoint) as socket,
            aclosing(Client(endpoint.url, socket)) as client,
        ):
            try:
                with first_error():
                    yield client
            except Unavailable as error:
                await check_not_revoked(client, endpoint, error)
                raise


@contextmanager
def socket_directory() -> Iterator[Path]:
    """Yield a private directory for sockets. /tmp comes first, because its path is short."""
    reasons = []
    parents = "/tmp", os.environ.get("TMPDIR"), os.environ.get("XDG_RUNTIME_DIR")  # noqa: S108
    for parent in dict.fromkeys(Path(name).absolute() for name in parents if name):
        if len(bytes(parent)) > _MAX_PARENT_BYTES:
            reasons.append(f"{parent}: too long")
            continue
        try:
            made = TemporaryDirectory(prefix="shoal-", dir=parent)
        except OSError as error:
            reasons.append(f"{parent}: {error.strerror}")
            continue
        with made as directory:
            yield Path(directory)
        return
    raise FailedPrecondition(
        f"cannot create a directory for sockets ({'; '.join(reasons)}). Set TMPDIR to a"
        f" writable directory whose path has at most {_MAX_PARENT_BYTES} bytes."
    )


@asynccontextmanager
async def _local_socket(endpoint: Endpoint) -> AsyncIterator[str]:
    if isinstance(endpoint, UnixEndpoint):
        open_socket(endpoint.path).close()
        yield endpoint.path
        return
    async with AsyncExitStack() as stack:
        directory = stack.enter_context(socket_directory())
        if isinstance(endpoint, SshEndpoint):
            dial = await stack.enter_async_context(ssh_dialer(endpoint, directory))
        elif isinstance(endpoint, TokenEndpoint):
            dial = await token_dialer(endpoint, directory)
        else:
            dial = await tls_dialer(endpoint)
        async with relay(directory / "api", dial):
            yield str(directory / "api")
