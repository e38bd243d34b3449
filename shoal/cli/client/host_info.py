"""What a host says about itself and its cluster in `docker info`."""

import asyncio
from datetime import datetime

from shoal.cli.client.api import Client
from shoal.model.api.docker_routes import INFO
from shoal.model.errors import Unavailable
from shoal.model.formats.json_names import SwarmJSON

_ANSWER_SECONDS = 60


class ClusterIdentity(SwarmJSON, frozen=True, kw_only=True):
    """`id` is empty on a worker, and on a manager that has no quorum."""

    id: str = ""


class SwarmState(SwarmJSON, frozen=True, kw_only=True):
    """The host's membership. `node_id` is empty outside a cluster."""

    node_id: str = ""
    node_addr: str = ""
    local_node_state: str = "inactive"
    control_available: bool = False
    error: str = ""
    cluster: ClusterIdentity = ClusterIdentity()


class HostInfo(SwarmJSON, frozen=True, kw_only=True):
    """`name` is the hostname that the host's node has or will have."""

    name: str = ""
    system_time: datetime | None = None
    swarm: SwarmState = SwarmState()


async def host_info(client: Client) -> HostInfo:
    try:
        async with asyncio.timeout(_ANSWER_SECONDS):
            return await client.get(INFO.path(), HostInfo)
    except TimeoutError as error:
        raise Unavailable(f"{client.url} has not responded for {_ANSWER_SECONDS} s") from error
