"""The dependencies of the API handlers: the parts of a manager that they may use."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING

from manager.access.control import AccessControl
from manager.admission.deployer_write_checks import StoreLimits
from manager.admission.host_resources import HostResources
from manager.agents.connector import AgentConnector
from manager.agents.git_jobs import RunGitJob
from manager.agents.node_queries import AskAgent
from manager.backup.cluster.backups import Backups
from manager.cluster_objects.operations import ClusterOperations
from manager.images.hosts import ImageHosts
from manager.ingress.dns.outside import DnsOutside
from manager.ingress.dns_lookup import Resolve
from manager.ingress.traffic.watch import TrafficWatch
from manager.orchestration.control_loop.statistics import LoopStatistics
from shoal.common.clock import Clock
from shoal.common.engine_http.call import Call
from shoal.common.host.running_copies import RunningCopies
from shoal.model.errors import Unavailable
from shoal.model.ids import NodeID

if TYPE_CHECKING:
    from manager.automation.git.controller import Sources

LOCAL_READ = "X-Shoal-Read"
"""Request header; `local` reads this manager's state without waiting for it to sync."""


@dataclass(kw_only=True, eq=False)
class Backend:
    """Everything that the handlers use. `manager.daemon.wiring` builds it."""

    operations: ClusterOperations
    access: AccessControl
    checks: StoreLimits
    host_resources: HostResources
    image_hosts: ImageHosts
    traffic: TrafficWatch
    loop_statistics: LoopStatistics
    clock: Clock
    agents: AgentConnector
    ask_agent: AskAgent
    backups: Backups
    copies: RunningCopies
    dns: DnsOutside
    resolve: Resolve
    run_git_job: RunGitJob
    leader: Callable[[], NodeID | None]
    """Returns the current leader, as far as this manager knows."""
    git_sources: Callable[[], Sources | None]

    async def catch_up(self, call: Call) -> bool:
        """Wait until this manager's state is current; False if there is no quorum."""
        try:
            await self.read(call)
        except Unavailable:
            return False
        return True

    async def read_status(self, call: Call) -> ClusterOperations:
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

    async def read(self, call: Call) -> ClusterOperations:
        """Return the cluster operations once state is current, unless the read is local."""
        if call.request.headers.get(LOCAL_READ, "").lower() != "local":
            await self.operations.barrier.wait()
        return self.operations
