"""Controls this host's manager process: create a cluster, start, force a new cluster, stop.

`shoal.supervisor` runs the process. This module makes the calls that a starting manager needs;
`agent.api.cluster` forwards all others to it. Used by `agent.cluster.join_and_leave`.
"""

import asyncio
import math
from collections.abc import Sequence
from pathlib import Path

import msgspec
import structlog

from agent.disk.tree_removal import remove_path, remove_tree
from shoal.common.aio.unix_connections import open_unix_streams
from shoal.common.cluster import advertise
from shoal.common.cluster.known_managers import save_managers
from shoal.common.engine_http.callers import caller_headers
from shoal.common.engine_http.client_request import JSON_CONTENT, Request, build_target
from shoal.common.engine_http.error_statuses import error_from_response
from shoal.common.engine_http.unix_client import LOCAL_MANAGER, UnixClient
from shoal.common.host.config import HostConfig
from shoal.common.host.damaged_files import DamagedFiles
from shoal.common.host.data_key_files import LOCKED_MESSAGE, is_locked, remove_unlocked_key
from shoal.common.host.force_new_cluster_request import (
    clear_force_new_cluster_request,
    request_force_new_cluster,
)
from shoal.common.host.host_problems import HostProblems
from shoal.common.host.ports import AGENT_PORT, MANAGER_PORTS, check_free
from shoal.common.host.restore_request import request_restore, unfinished_restore_path
from shoal.common.host.supervisor_client import SupervisorClient
from shoal.common.linux.listings import matching
from shoal.common.pki.certificates import Role
from shoal.model.api.host_problems import HostProblem, Remedy
from shoal.model.api.problems import ProblemKind, Severity
from shoal.model.api.routes.shoal_routes import MANAGER_INFO
from shoal.model.cluster_backups import HostState
from shoal.model.defaults import spec_of_init, with_cluster_defaults, with_init_settings
from shoal.model.errors import (
    ClusterError,
    ErrorCode,
    FailedPrecondition,
    InvalidArgument,
    Unavailable,
    not_a_manager,
)
from shoal.model.formats.json_names import SwarmJSON
from shoal.model.spec.cluster import ClusterSpec, InitRequest
from shoal.model.store_health import OF_STORE
from shoal.model.validate.cluster import check_cluster

_log = structlog.get_logger(__name__)

CREATE_SECONDS = 60.0
RESTORE_SECONDS = 600.0
_POLL_SECONDS = 0.02
_OK, _SERVER_ERROR = 200, 500
JOIN_TIMEOUT = (
    "Timeout was reached before node joined. The attempt to join the swarm will continue in "
    'the background. Use the "docker info" command to see the current swarm status of your '
    "node."
)
WORKER_CANNOT_FORCE = (
    "This node is not a swarm manager: only a manager has the state that a new cluster can be "
    "made of."
)
_HELD = HostProblem(
    id="admission/waiting",
    kind=ProblemKind.QUORUM_AT_RISK,
    severity=Severity.WARNING,
    title="The manager waits until the other managers admit this machine",
    reason="This disk may be a copy: it has booted with a new hostname or IP address, or was"
    " refused before. If the other managers cannot answer, this one may start without them.",
    remedies=(
        Remedy(label="See what the managers answer", command="docker info"),
        Remedy(label="If this is a copy and its original still runs, turn this machine off"),
    ),
)


class _Version(SwarmJSON, frozen=True, kw_only=True):
    index: int


class _Settings(SwarmJSON, frozen=True, kw_only=True):
    """The needed part of the response to `GET /swarm`."""

    version: _Version
    spec: ClusterSpec


class LocalManager:
    """Starts and stops this host's manager process, and sends it setup requests."""

    def __init__(self, config: HostConfig, control: SupervisorClient | None) -> None:
        self._config = config
        self._control = control
        self._saved_managers: list[str] = []
        self._is_off = False
        self._undoing_restore = asyncio.Lock()

    @property
    def _host(self) -> SupervisorClient:
        if self._control is None:
            raise FailedPrecondition("this agent runs alone: start it under `shoal host`")
        return self._control

    async def create_cluster(self, body: bytes, routes: Sequence[str]) -> tuple[int, bytes]:
        """Start the manager and have it create a cluster; return its response.

        The cluster's hosts get subnets that do not overlap `routes`, this host's own.
        """
        query = [("route", route) for route in routes if ":" not in route]
        target = build_target("/swarm/init", query=query)
        await self._host.start_manager()
        try:
            async with asyncio.timeout(CREATE_SECONDS):
                return await self._request("founding.sock", "POST", target, body)
        except TimeoutError as error:
            raise Unavailable("creating the cluster took too long, see the log") from error

    async def restore_anew(self, target: str, snapshot: bytes, own: HostState) -> bytes:
        """Restore a backup on a host that has just chosen its addresses; undo on failure."""
        config = advertise.with_advertised_addresses(self._config)
        try:
            await self.stop_removed()  # an interrupted attempt may still hold the ports
            check_free(config, (*MANAGER_PORTS, AGENT_PORT))
            return await self.send_backup(target, snapshot, own)
        except ClusterError:
            has_begun = unfinished_restore_path(self._config).exists()
            await (self.stop() if has_begun else self.stop_removed())
            advertise.forget_addresses(self._config)
            raise

    async def restore_in_place(
        self, target: str, snapshot: bytes, own: HostState, address: str
    ) -> bytes:
        """Restore a backup on this manager; its store is kept if that is rejected."""
        config = advertise.with_advertised_addresses(self._config)
        if address not in ("", config.address, config.manager_address):
            raise InvalidArgument(f"a manager keeps its address, {config.address}")
        try:
            return await self.send_backup(target, snapshot, own)
        except ClusterError:
            async with self._undoing_restore:
                await self._host.stop_manager()
                await (self._host.hold_etcd() if self._is_off else self._host.start_manager())
            raise

    async def send_backup(self, target: str, snapshot: bytes, own: HostState) -> bytes:
        """Start a manager that restores or verifies a snapshot; return its response."""
        await self._host.stop_manager()
        await asyncio.to_thread(request_restore, self._config, own)
        await self._host.start_manager()
        try:
            async with asyncio.timeout(RESTORE_SECONDS):
                status, answer = await self._request("founding.sock", "POST", target, snapshot)
        except TimeoutError as error:
            raise Unavailable("reading the backup took too long, see the log") from error
        if status != _OK:
            raise error_from_response(status, answer)
        self._saved_managers = []  # the manager has replaced the file
        self._end_hold()
        return answer

    async def stop_process(self) -> None:
        """Stop the manager, and keep all data."""
        await self._host.stop_manager()

    async def force_new_cluster(self, wanted: ClusterSpec) -> None:
        """Restart the manager as the only one after a lost quorum; wait until ready.

        The settings in `wanted` replace the cluster's.
        """
        request_force_new_cluster(self._config.state)
        self._end_hold()
        await self._host.stop_manager()
        await self._host.start_manager()
        try:
            async with asyncio.timeout(CREATE_SECONDS):
                await self._request("manager.sock", "GET", MANAGER_INFO.path())
                if with_cluster_defaults(wanted) != ClusterSpec():
                    await self._update_settings(wanted)
        except TimeoutError as error:
            raise Unavailable(
                "--force-new-cluster is taking long and continues in the background: see"
                " `docker info`, and the host's log for the reason"
            ) from error

    async def _update_settings(self, wanted: ClusterSpec) -> None:
        while True:
            status, body = await self._request("manager.sock", "GET", "/swarm")
            if status == _OK:
                now = msgspec.json.decode(body, type=_Settings)
                spec = msgspec.json.encode(with_init_settings(wanted, now.spec))
                path = f"/swarm/update?version={now.version.index}"
                status, body = await self._request("manager.sock", "POST", path, spec)
            if status == _OK:
                return
            if status < _SERVER_ERROR:
                raise error_from_response(status, body)
            # The manager is not the leader yet, or the settings have just changed.
            await asyncio.sleep(_POLL_SECONDS)

    async def start(self, known: Sequence[str]) -> None:
        """Start the manager; it joins the store through one of the known managers."""
        self._saved_managers = []  # init and join write the file, too
        self.set_managers(known)
        async with self._undoing_restore:
            self._end_hold()
            await self._host.start_manager()

    def hold(self) -> None:
        """Note that the manager is off until this machine is admitted, and report that.

        Not in a thread: there, the report could come after `_end_hold`, and would then stay.
        """
        self._is_off = True
        HostProblems(self._config.run).report(_HELD)

    def _end_hold(self, *, is_off: bool = False) -> None:
        self._is_off = is_off
        HostProblems(self._config.run).end(_HELD.id)

    def set_managers(self, known: Sequence[str]) -> None:
        """Save the addresses that the manager uses to join or rejoin the store."""
        if known and sorted(known) != self._saved_managers:
            try:
                save_managers(self._config.state, sorted(known))
                self._saved_managers = sorted(known)
            except OSError as error:  # a manager that is in the store works without them
                _log.warning("manager addresses not saved", reason=error.strerror)

    async def wait_until_joined(self, seconds: float) -> None:
        try:
            async with asyncio.timeout(seconds):
                while True:
                    if await self._is_ready():
                        return
                    await asyncio.sleep(0.1)  # the manager has no way to notify this process
        except TimeoutError as error:
            raise Unavailable(JOIN_TIMEOUT).with_code(ErrorCode.JOIN_CONTINUES) from error

    async def _is_ready(self) -> bool:
        try:
            _, writer = await open_unix_streams(Path(self._config.run) / "manager.sock")
        except OSError:
            return False
        writer.close()
        return True

    async def stop_removed(self) -> None:
        """Stop manager and etcd of a removed node, keeping etcd's data.

        That data may be the newest copy, if the cluster was restored from an older backup.
        """
        self._end_hold(is_off=True)
        await self._host.stop_manager()
        await self._host.stop_etcd(purge_state=False)
        await asyncio.to_thread(HostProblems(self._config.run).report_all, OF_STORE, ())

    async def stop(self) -> None:
        """Stop manager and etcd permanently, and delete all their data."""
        self._end_hold(is_off=True)
        await self._host.stop_manager()
        await self._host.stop_etcd(purge_state=True)
        await asyncio.to_thread(HostProblems(self._config.run).report_all, OF_STORE, ())
        damaged = DamagedFiles(self._config.state, self._config.run)
        await asyncio.to_thread(damaged.repaired, Path(self._config.state) / "etcd" / "data")
        # would bring the keys back
        for spare in matching(self._config.manager_secrets, "*.spare"):
            await asyncio.to_thread(remove_path, spare)
        await asyncio.to_thread(remove_tree, self._config.manager_secrets)
        remove_unlocked_key(self._config)
        clear_force_new_cluster_request(self._config.state)

    async def _request(
        self, socket: str, method: str, target: str, body: bytes = b""
    ) -> tuple[int, bytes]:
        """Send a request to the starting manager; wait until it listens."""
        path = Path(self._config.run) / socket
        client = UnixClient(
            LOCAL_MANAGER, path, caller_headers, wait_seconds=math.inf, max_idle=0
        )
        return await client.fetch(Request(method, target, [JSON_CONTENT], body))


def check_force_new_cluster(
    request: InitRequest, role: Role, config: HostConfig, removed: str
) -> None:
    """Reject options that `--force-new-cluster` cannot change, such as addresses."""
    check_cluster(with_cluster_defaults(spec_of_init(request)))
    if removed:
        raise Unavailable(
            f"{removed}: leave with `docker swarm leave --force` first, which deletes this"
            " host's tasks, and a manager's copy of the store; volumes and images stay"
        )
    if role is not Role.MANAGER:
        raise not_a_manager(WORKER_CANNOT_FORCE)
    if is_locked(config):
        raise Unavailable(LOCKED_MESSAGE)
    own = (config.address, config.manager_address)
    everywhere = (advertise.DEFAULT_LISTEN, f"0.0.0.0:{config.port}")
    refused = {
        "ListenAddr": request.listen_addr not in ("", *everywhere, own[1]),
        "AdvertiseAddr": request.advertise_addr not in ("", *own),
        "DataPathAddr": request.data_path_addr not in ("", config.data_path_address),
        "DataPathPort": request.data_path_port != 0,
        "DefaultAddrPool": bool(request.default_addr_pool),
        "Availability": request.availability not in ("", "active"),
    }
    for field in (field for field, given in refused.items() if given):
        raise InvalidArgument(
            f"{field}: --force-new-cluster keeps the cluster's addresses and its nodes;"
            " change node settings afterwards with `docker node update`",
            field=field,
        )


def check_restore_in_place(role: Role, removed: str, *, force: bool) -> None:
    """Reject a restore on a cluster node, unless it is a manager and `force` is set."""
    if role is not Role.MANAGER or removed:
        raise FailedPrecondition(
            "this host is in a cluster, and not as a manager: restore on a host outside any"
            " cluster, and this node will reconnect with its containers"
        )
    if not force:
        raise FailedPrecondition(
            "this host is a manager: add --force to replace its cluster's state with the"
            " backup. Everything created or changed since the backup is lost"
        )
