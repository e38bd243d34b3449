"""Connects to the Docker Engines in `--from` and checks that they form one Swarm."""

import fcntl
import os
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from pathlib import Path
from tempfile import gettempdir
from urllib.parse import quote

from msgspec.structs import replace

from shoal.cli.client.api import Client
from shoal.cli.client.command import connect
from shoal.cli.client.endpoint import SshEndpoint, UnixEndpoint, find_endpoint
from shoal.cli.migrate.inventory import Node, read
from shoal.cli.migrate.survey import Clusters
from shoal.model.errors import Conflict, FailedPrecondition, Unavailable
from shoal.model.formats.json_names import SwarmJSON


class _Swarm(SwarmJSON, frozen=True, kw_only=True):
    node_id: str = ""
    control_available: bool = False


class _Info(SwarmJSON, frozen=True, kw_only=True):
    swarm: _Swarm = _Swarm()


@asynccontextmanager
async def connect_clusters(
    shoal: Client, urls: Sequence[str], renamed: Mapping[str, str]
) -> AsyncIterator[Clusters]:
    async with AsyncExitStack() as stack:
        own = (await read(shoal, "/info", _Info)).swarm
        engines = {}
        managers = []
        for url in urls:
            client = await _connect(stack, url)
            node = (await read(client, "/info", _Info)).swarm
            engines[node.node_id] = client
            if node.control_available:
                managers.append(client)
        if not managers:
            raise FailedPrecondition(
                f"{urls[0]} is not a Swarm manager, or is locked: name a manager with --from"
            )
        nodes = {swarm_node.id for swarm_node in await read(managers[0], "/nodes", list[Node])}
        if own.node_id in nodes:
            raise FailedPrecondition(
                f"{managers[0].url} points to this Shoal cluster itself: --from must name"
                " the Swarm"
            )
        for stranger in engines.keys() - nodes:
            raise FailedPrecondition(
                f"{engines[stranger].url} is not a node of the Swarm of {managers[0].url}"
            )
        with _only_import(min(nodes)):
            yield Clusters(swarm=managers[0], shoal=shoal, engines=engines, renamed=renamed)


async def _connect(stack: AsyncExitStack, url: str) -> Client:
    endpoint = find_endpoint(f"unix://{url}" if url.startswith("/") else url, "", os.environ)
    if isinstance(endpoint, SshEndpoint):
        endpoint = replace(endpoint, is_docker=True)
    try:
        return await stack.enter_async_context(connect(endpoint))
    except Unavailable as error:
        if not isinstance(endpoint, UnixEndpoint):
            raise
        raise Unavailable(  # the usual advice is about Shoal's socket
            f"cannot connect to Docker at {url}: {error.__cause__}. --from names a manager of"
            " the Swarm, also as ssh://USER@HOST"
        ) from error


@contextmanager
def _only_import(swarm: str) -> Iterator[None]:
    """Hold a lock so that only one import of this Swarm runs at a time."""
    path = Path(gettempdir(), f"shoal-import-{os.getuid()}-{quote(swarm, safe='')}.lock")
    with os.fdopen(os.open(path, os.O_CREAT | os.O_NOFOLLOW, 0o600)) as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            raise Conflict(
                "another `shoal import` of this Swarm is running on this machine"
            ) from error
        try:
            yield
        finally:
            path.unlink(missing_ok=True)
