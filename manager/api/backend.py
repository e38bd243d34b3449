"""The dependencies of the API handlers: the parts of a manager that they may use."""

from functools import cached_property
from typing import TYPE_CHECKING

from manager.control.operations import Operations
from manager.wiring import ManagerParts
from shoal.common.engine_http.call import Call
from shoal.model.errors import Unavailable
from shoal.model.ids import NodeID

if TYPE_CHECKING:
    from manager.git.controller import Sources

LOCAL_READ = "X-Shoal-Read"
"""Request header; `local` reads this manager's state without waiting for it to sync."""


class Backend:
    """Everything that the handlers use."""

    def __init__(self, parts: ManagerParts) -> None:
        self._parts, env = parts, parts.env
        self.operations = parts.operations
        self.access = parts.access
        self.checks = parts.checks
        self.host_resources = parts.host_resources
        self.image_hosts = parts.image_hosts
        self.traffic = parts.traffic
        self.loop_statistics = parts.loop_statistics
        self.clock = env.clock
        self.agents = env.agents
        self.ask_agent = env.ask_agent
        self.backups = env.backups
        self.dns = env.dns
        self.resolve = env.resolve
        self.run_git_job = env.run_git_job

    def leader(self) -> NodeID | None:
        """Return the current leader, as far as this manager knows."""
        return self._parts.memory.leader

    def git_sources(self) -> "Sources | None":
        return self._parts.git_sources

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


class ManagerWithApi(ManagerParts):
    """The parts of a manager that serves the API."""

    @cached_property
    def backend(self) -> Backend:
        return Backend(self)
