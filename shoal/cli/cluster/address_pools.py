"""`shoal cluster create --default-addr-pool`: the ranges for the subnets of app networks."""

import argparse
from collections.abc import Sequence

from shoal.cli.client.api import Client
from shoal.model.api.routes.docker_routes import SWARM_INSPECT
from shoal.model.errors import FailedPrecondition, InvalidArgument
from shoal.model.formats.addresses import network_of
from shoal.model.formats.json_names import SwarmJSON
from shoal.model.subnet_conflicts import APP_POOLS, APP_SUBNET_SIZE
from shoal.model.validate.cluster import check_pools
from shoal.model.validate.spec_errors import without_field

_FLAG = "--default-addr-pool"


class _Swarm(SwarmJSON, frozen=True, kw_only=True):
    default_addr_pool: tuple[str, ...] = ()


def add_pool_argument(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        _FLAG,
        dest="pools",
        action="append",
        default=[],
        metavar="CIDR",
        help="the IP range for the subnets of app networks; can be repeated (default:"
        f" {' and '.join(APP_POOLS)})",
    )


def given_pools(arguments: argparse.Namespace) -> tuple[str, ...]:
    """Return the flag's ranges. As in Docker, one value can have several, with commas."""
    pools = [pool.strip() for value in arguments.pools for pool in value.split(",")]
    if pools and arguments.file is not None:
        raise InvalidArgument(f"a restored cluster keeps its IP ranges: leave out {_FLAG}")
    try:
        check_pools(pools, APP_SUBNET_SIZE)
    except InvalidArgument as error:
        raise InvalidArgument(
            f"{_FLAG}: {without_field(error)[1]}. Give IPv4 ranges of at least"
            f" /{APP_SUBNET_SIZE}, such as {APP_POOLS[0]}"
        ) from error
    return tuple(str(network_of(pool)) for pool in pools)


async def require_pools(manager: Client, pools: Sequence[str]) -> None:
    """Refuse to continue a cluster that was created with other ranges."""
    swarm = await manager.get(SWARM_INSPECT.path(), _Swarm)
    if set(swarm.default_addr_pool) != set(pools):
        raise FailedPrecondition(
            f"the cluster exists, and keeps its IP ranges {', '.join(swarm.default_addr_pool)}:"
            f" leave out {_FLAG}. No host was changed."
        )
