"""Reports this host's manager while its process runs but does not respond.

The other managers replace a leader that hangs, and agents go elsewhere, so nothing else shows
that the cluster has one manager less.
"""

import asyncio
from contextlib import suppress
from typing import NoReturn

from shoal.common.aio.stalls import awake_timeout
from shoal.common.engine_http.client_request import Request
from shoal.common.engine_http.unix_client import LOCAL_MANAGER, UnixClient
from shoal.common.host.config import HostConfig
from shoal.common.host.host_problems import HostProblems
from shoal.common.host.store_socket import store_socket
from shoal.model.api.host_problems import HostProblem, Remedy
from shoal.model.api.problems import ProblemKind, Severity
from shoal.model.api.routes.docker_routes import PING
from shoal.model.errors import ClusterError

_PAUSE_SECONDS = 15.0
_ANSWER_SECONDS = 20.0
_HUNG = HostProblem(
    id="hung/manager",
    kind=ProblemKind.QUORUM_AT_RISK,
    severity=Severity.ERROR,
    title="Shoal's manager does not respond",
    reason=f"Its process has answered no request for over {_ANSWER_SECONDS:.0f} s. It is"
    " stopped, blocked by a disk, or short of memory. It can neither lead nor serve commands.",
    remedies=(
        Remedy(
            label="Restart Shoal; containers keep running", command="systemctl restart shoal"
        ),
    ),
)


async def watch_manager(config: HostConfig) -> NoReturn:
    """Ask at the socket that a manager serves also while it is locked or has no quorum."""
    problems, socket = HostProblems(config.run), store_socket(config)
    manager = UnixClient(LOCAL_MANAGER, socket, wait_seconds=0, max_idle=0)
    while True:
        try:
            async with awake_timeout(_ANSWER_SECONDS):
                await _ask(manager)
        except TimeoutError:
            problems.report(_HUNG)
        else:
            problems.end(_HUNG.id)
            await asyncio.sleep(_PAUSE_SECONDS)


async def _ask(manager: UnixClient) -> None:
    """Return at any response, or if no manager listens. The supervisor reports crashes."""
    with suppress(ClusterError):
        async with manager.send(Request("GET", PING.path())):
            return
