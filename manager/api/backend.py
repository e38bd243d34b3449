"""The dependencies of the API handlers: cluster operations, agents and the leader.

`manager.__main__` builds the `Backend`. The operations themselves are in `manager.control`.
"""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Protocol

from manager.access.control import AccessControl
from manager.agents import agent_http
from manager.agents.connector import AgentConnector
from manager.agents.git_jobs import RunGitJob, run_git_job
from manager.backup.cluster.operations import Backups
from manager.control.operations import Operations
from manager.images.hosts import ImageHosts
from manager.ingress.dns.outside import DnsOutside
from manager.ingress.dns_lookup import Resolve, resolve_addresses
from manager.orchestration.control_loop.statistics import LoopStatistics
from manager.traffic.agent_stream import follow_agent
from manager.traffic.watch import TrafficWatch
from shoal.common.clock import Clock
from shoal.common.engine_http.call import Call
from shoal.model.errors import Unavailable
from shoal.model.ids import NodeID

if TYPE_CHECKING:
    from manager.git.controller import Sources

LOCAL_READ = "X-Shoal-Read"
"""Request header; `local` reads this manager's state without waiting for it to sync."""


class Membership(Protocol):
    """This host's membership in the cluster."""

    async def leave(self, *, force: bool) -> None:
        """Make this host leave; return once the decision would survive a crash.

        Without `force` a manager raises `Unavailable`, explaining the effect on the quorum.
        """
        ...


class Backend:
    """Everything that the handlers use.

    Args:
        operations: reads and writes of the cluster's objects.
        leader: returns the current leader as far as this manager knows, or None.
        agents: connects to the agents of other hosts.
        membership: lets this host leave the cluster.
    """

    def __init__(
        self,
        operations: Operations,
        leader: Callable[[], NodeID | None],
        agents: AgentConnector,
        membership: Membership,
        clock: Clock,
        loop_statistics: LoopStatistics | None = None,
    ) -> None:
        self.operations = operations
        self.access = AccessControl(operations, clock, partial(agent_http.get, agents))
        self.leader = leader
        self.agents = agents
        self.membership = membership
        self.clock = clock
        self.loop_statistics = loop_statistics or LoopStatistics()
        self.resolve: Resolve = resolve_addresses
        self.dns = DnsOutside()
        self.run_git_job: RunGitJob = partial(
            run_git_job, agents, operations.memory, operations.me
        )
        self.git_sources: Callable[[], Sources | None] = lambda: None
        self.backups: Backups | None = None
        self.image_hosts: ImageHosts | None = None
        self.traffic = TrafficWatch(operations.memory, partial(follow_agent, agents))

    async def catch_up(self, call: Call) -> bool:
        """Wait until this manager's state is current; False if there is no quorum."""
        try:
            await self.read(call)
        except Unavailable:
            return False
        return True

    async def read_status(self, call: Call) -> Operations:
        """Like `read`, but the answer to a write that is stored needs no quorum."""
        try:
            await self.read(call)
        except Unavailable as error:
            if call.request.method == "GET":
                raise
            if not self.operations.writer.are_writes_visible:
                reason = "the change is stored, but this manager cannot show it yet"
                raise Unavailable(reason, retry_after=error.retry_after) from error
        return self.operations

    async def read(self, call: Call) -> Operations:
        """Return the cluster operations once state is current, unless the read is local."""
        if call.request.headers.get(LOCAL_READ, "").lower() != "local":
            await self.operations.barrier.wait()
        return self.operations
