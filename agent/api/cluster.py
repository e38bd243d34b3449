"""Forwards requests about the cluster to the manager on this host.

On a non-manager, these requests fail with Docker's errors. `swarm init`, `join` and `leave` are
handled here, because they work without a manager. All others are forwarded unparsed, including
streams and upgraded connections. `ClusterGateway` is the interface for the rest of the API.

aiohttp parses the head of every request first. A relay before it would speed up lists, but
needs a second parser on the root socket, a second list of routes, and a cached caller.
"""

import asyncio
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, Protocol

import msgspec
import structlog
from aiohttp import web

from agent.cluster.join_and_leave import JoinRequest
from agent.cluster.node_facts import NodeFacts
from agent.cluster.tasks.image_fetching import NodeImages
from shoal.common.cluster.advertise import is_beside_swarm
from shoal.common.engine_http import reverse_proxy
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.callers import caller_headers
from shoal.common.engine_http.client_request import JSON_CONTENT, Request, build_target
from shoal.common.engine_http.hop import HOP
from shoal.common.engine_http.router import Router, handles
from shoal.common.engine_http.unix_client import LOCAL_MANAGER, NoAnswer, UnixClient, no_answer
from shoal.common.host.daemon_problems import crashing_daemons
from shoal.common.host.data_key_files import LOCKED_MESSAGE
from shoal.common.host.host_problems import HostProblems
from shoal.common.host.swarm_ports import describe_ports
from shoal.model.api.host_problems import OF_DISK
from shoal.model.api.routes import docker_routes, shoal_routes
from shoal.model.assignment import Assignments
from shoal.model.errors import ClusterError, Unavailable, not_a_manager
from shoal.model.spec.cluster import RemoteManager, RemoteManagers
from shoal.model.stored_causes import COPIES, parse_cause
from shoal.model.subnet_conflicts import RouteConflicts

ROOTS = ("swarm", "nodes", "services", "tasks", "secrets", "configs", "shoal")

NOT_IN_SWARM = (
    'This node is not a swarm manager. Use "docker swarm init" or "docker swarm join" to'
    " connect this node to swarm and try again."
)
WORKER = (
    "This node is not a swarm manager. Worker nodes can't be used to view or modify cluster"
    " state. Please run this command on a manager node or promote the current node to a"
    " manager."
)
LAST_MANAGER = (
    "You are attempting to leave the swarm on a node that is participating as a manager."
    " Removing the last manager erases all current state of the swarm. Use `--force` to ignore"
    " this message."
)
LOCKED_LEAVES = (
    "Swarm is encrypted and locked. Please unlock it first or use `--force` to ignore this"
    " message."
)
_INFO_SECONDS = 5.0
_ASK_SECONDS = 30.0

JSONLines = AsyncIterable[bytes]

log = structlog.get_logger(__name__)


class ClusterInfo(msgspec.Struct, frozen=True):
    """The `Swarm` section of `info`, and the cluster's warnings."""

    swarm: Mapping[str, Any]
    warnings: Sequence[str] = ()


class MembershipCommands(Protocol):
    """How this host joins and leaves a cluster; implemented by `JoinAndLeave`."""

    async def init(self, body: bytes) -> tuple[int, bytes]:
        """Create a cluster; return the response's status and JSON."""
        ...

    async def join(self, request: JoinRequest) -> None: ...

    async def leave(self, *, force: bool) -> None: ...


class Membership(NodeFacts, Protocol):
    """This host's cluster membership state; implemented by `NodeLifecycle`."""

    async def set_managers(self, managers: Sequence[RemoteManager], incarnation: int) -> None:
        """Update the manager list; `incarnation` is the sending manager's, or 0."""
        ...

    @property
    def is_manager(self) -> bool:
        """Whether a manager runs on this host."""
        ...

    async def start_manager(self) -> None: ...

    @property
    def mesh_error(self) -> str: ...

    def swarm_section(self) -> dict[str, Any]:
        """Return the `Swarm` section of `info`, from local state only."""
        ...

    def last_assignments(self) -> Assignments:
        """Return this node's last assignments; empty outside of a cluster."""
        ...

    def routes(self) -> Sequence[str]:
        """Return the subnets in this host's own routing table."""
        ...


class ClusterGateway:
    """Forwards requests to this host's manager, if there is one.

    Attributes:
        why_no_quorum: explains a silent manager, which does not listen until it has had a
            quorum; returns "" if that is not the reason.
    """

    def __init__(
        self,
        socket: Path,
        membership: Membership,
        commands: MembershipCommands,
        why_no_quorum: Callable[[], Awaitable[str]] | None = None,
    ) -> None:
        self._manager = UnixClient(LOCAL_MANAGER, socket, caller_headers)
        self._locked_manager = UnixClient(
            LOCAL_MANAGER, socket.with_name("locked.sock"), caller_headers, max_idle=0
        )
        self._run_directory = socket.parent
        self._membership = membership
        self._commands = commands
        self.why_no_quorum = why_no_quorum

    def node_images(self) -> NodeImages:
        """Return how this node's tasks get their images."""
        agent = self._membership.agent
        if agent is None or agent.images is None:
            raise Unavailable("this node is not part of a cluster")
        return agent.images

    def stop_waiting(self) -> None:
        """Stop waiting for a stopped manager, so requests don't delay a restart."""
        self._manager.stop_waiting()
        self.why_no_quorum = None

    @handles(docker_routes.SWARM_INIT, stream=True)
    async def init(self, call: Call) -> web.StreamResponse:
        status, body = await self._commands.init(await call.json_body())
        return call.json_bytes(body, status)

    @handles(docker_routes.SWARM_JOIN, stream=True)
    async def join(self, call: Call) -> web.StreamResponse:
        await self._commands.join(await call.body(JoinRequest))
        return call.empty(200)

    @handles(docker_routes.SWARM_LEAVE, stream=True)
    async def leave(self, call: Call) -> web.StreamResponse:
        force = call.flag("force")
        if not force and _is_locked(self._membership.swarm_section()):
            raise Unavailable(LOCKED_LEAVES)
        if not force and (await self.info()).swarm.get("Managers") == 1:
            raise Unavailable(LAST_MANAGER)
        await self._commands.leave(force=force)
        return call.empty(200)

    @handles(docker_routes.SWARM_SET_MANAGERS, stream=True)
    async def set_managers(self, call: Call) -> web.StreamResponse:
        managers = await call.body(RemoteManagers)
        incarnation = call.number("incarnation", 0) if HOP in call.request.headers else 0
        await self._membership.set_managers(managers.remote_managers, incarnation)
        return call.empty(204)

    @handles(docker_routes.SWARM_UNLOCK, stream=True)
    async def unlock(self, call: Call) -> web.StreamResponse:
        if _is_locked(self._membership.swarm_section()):
            await self._membership.start_manager()  # it may wait for this machine's admission
            return await reverse_proxy.forward(call, self._locked_manager)
        return await self.serve(call)

    async def serve(self, call: Call) -> web.StreamResponse:
        """Forward a request about the cluster to this host's manager."""
        call.is_forwarded = True
        self._check_is_manager()
        body = None if call.wants_upgrade else await call.raw_body()  # buffered for retries
        try:
            return await reverse_proxy.forward(call, self._manager, body=body)
        except NoAnswer as error:
            raise await self._explained(error) from None

    async def _explained(self, error: ClusterError) -> ClusterError:
        if not isinstance(error, NoAnswer) or (why_no_quorum := self.why_no_quorum) is None:
            return error
        crashing = await asyncio.to_thread(crashing_daemons, self._run_directory)
        reason = crashing.get("manager") or await why_no_quorum() or crashing.get("etcd")
        problems = await asyncio.to_thread(HostProblems(self._run_directory).all)
        disks = (f"{p.title} on this manager. " for p in problems if p.id.startswith(OF_DISK))
        return Unavailable("".join(disks) + (reason or str(error)), retry_after=1)

    async def has_quorum(self) -> bool:
        """Whether this host's manager can read the current state."""
        if not self.is_manager:
            return False
        try:
            return not (await self._manager_info())["Swarm"]["Error"]
        except ClusterError:
            return False

    async def _manager_info(self) -> Any:
        request = Request("GET", shoal_routes.MANAGER_INFO.path())
        try:
            async with asyncio.timeout(_INFO_SECONDS):
                return await self._manager.fetch_json(request)
        except TimeoutError as error:
            raise no_answer(LOCAL_MANAGER) from error

    @property
    def is_manager(self) -> bool:
        """Whether a manager runs on this host."""
        return self._membership.is_manager

    def _check_is_manager(self) -> None:
        if self.is_manager:
            return
        section = self._membership.swarm_section()
        if _is_locked(section):
            raise Unavailable(LOCKED_MESSAGE)
        if section["Error"] and not section["NodeID"]:
            raise Unavailable(section["Error"])
        raise not_a_manager(WORKER if section["NodeID"] else NOT_IN_SWARM)

    async def ask(self, method: str, target: str, body: bytes = b"") -> Any:
        """Send a request to this host's manager; return the decoded response.

        Raises:
            Unavailable: this node is not a manager; with Docker's message.
            ClusterError: the manager's error.
        """
        self._check_is_manager()
        request = Request(method, target, [JSON_CONTENT] if body else [], body)
        try:
            async with asyncio.timeout(_ASK_SECONDS):
                return await self._manager.fetch_json(request)
        except TimeoutError as error:
            raise no_answer(LOCAL_MANAGER) from error

    def assignments(self) -> Assignments:
        """Return this node's last assignments; empty outside of a cluster."""
        return self._membership.last_assignments()

    async def forward(self, call: Call, not_found: ClusterError) -> web.StreamResponse:
        """Forward a request to a manager, which routes it to the object's node.

        Raises `not_found` if this node is not a manager, or the request came from one.
        """
        if not self.is_manager or HOP in call.request.headers:
            raise not_found
        call.is_forwarded = True
        return await reverse_proxy.forward(call, self._manager)

    async def info(self) -> ClusterInfo:
        """Return the cluster's part of `info`."""
        section = self._membership.swarm_section()
        if error := self._membership.mesh_error:  # a manager may be waiting for the mesh
            return ClusterInfo(
                {
                    **section,
                    "Error": section["Error"]
                    if section["LocalNodeState"] == "error"
                    else error,
                }
            )
        if parse_cause(section.get("Error", "")).kind in COPIES:
            return ClusterInfo(section)
        if not section["ControlAvailable"]:
            return ClusterInfo(section, [*self._subnet_warnings(), *self._other_ports()])
        try:
            answer = await self._manager_info()
        except ClusterError as failure:
            reason = str(await self._explained(failure))
            log.info("no cluster info from the manager", reason=reason)
            return ClusterInfo({**section, "Error": reason})
        return ClusterInfo(
            {**section, **answer["Swarm"]}, [*answer["Warnings"], *self._other_ports()]
        )

    def _other_ports(self) -> list[str]:
        config = self._membership.config
        if not is_beside_swarm(config):
            return []
        mesh = self._membership.last_assignments().mesh
        vxlan_port = mesh.port if mesh.subnet else config.vxlan_port
        return [describe_ports(msgspec.structs.replace(config, vxlan_port=vxlan_port))]

    def _subnet_warnings(self) -> list[str]:
        """Return warnings about cluster subnets that overlap with routes of this host."""
        assignments = self._membership.last_assignments()
        subnets = {
            pool.subnet: f"network {network.name}"
            for network in assignments.networks.values()
            if network.driver == "overlay"  # others use subnets outside the cluster
            for pool in network.subnets
        }
        subnets |= {
            peer.subnet: f"the containers of {peer.address}" for peer in assignments.mesh.peers
        }
        if assignments.mesh.subnet:
            subnets[assignments.mesh.subnet] = "this host's containers"
        found = RouteConflicts(subnets).of(self._membership.routes())
        return [f"WARNING: {conflict}" for conflict in found]

    @asynccontextmanager
    async def events(self, query: Mapping[str, str]) -> AsyncIterator[JSONLines | None]:
        """Yield the cluster's events as JSON lines; None on a non-manager.

        On entry the subscription is active: no later event is missed.
        """
        if not self.is_manager:
            yield None
            return
        request = Request("GET", build_target("/events", query=query))
        async with self._manager.send(request) as response:
            yield response.lines()

    def manager_version(self) -> str:
        """Return the version of the manager that has this node's session; "" without one."""
        agent = self._membership.agent
        return agent.state().manager_version if agent is not None else ""

    def ping_state(self) -> str:
        """Return the `Swarm` header of a ping, such as `inactive` or `active/worker`."""
        section = self._membership.swarm_section()
        state = str(section["LocalNodeState"])
        if state != "active":
            return state
        return "active/manager" if section["ControlAvailable"] else "active/worker"


def _is_locked(section: Mapping[str, Any]) -> bool:
    return bool(section["LocalNodeState"] == "locked")


def add_routes(router: Router, cluster: ClusterGateway) -> None:
    """Bind the handlers of `cluster`, and forward all other paths below `ROOTS`."""
    router.bind_all(cluster)
    for root in ROOTS:
        for method in ("GET", "POST", "PUT", "DELETE", "HEAD"):
            router.add(method, f"/{root}", cluster.serve, stream=True)
            router.add(method, f"/{root}/{{rest*}}", cluster.serve, stream=True)
