"""The manager process: starts it and connects its parts.

On a host that is a manager it joins the store and serves the cluster
(`manager.daemon.active_manager`). On a host that is in no cluster it waits for `swarm init` on
`founding.sock`, a socket that only root can open, creates the cluster and becomes its first
manager. `shoal.supervisor` starts and restarts it.
"""

import asyncio
import random
import signal
from functools import partial
from pathlib import Path

import structlog
from aiohttp import web

from manager.api.app import cluster_api
from manager.api.gateway.listener import listen_when_wanted
from manager.backup.storage.directory_watch import watch_backup_directory
from manager.cluster_objects.operations import RandomSources
from manager.daemon.active_manager import ActiveManager, private_socket
from manager.daemon.controller_table import STARTUP_ALERTS
from manager.daemon.wiring import Host
from manager.nodes.membership.autolock import wait_for_unlock
from manager.nodes.membership.cluster_init import ClusterInitializer
from manager.nodes.membership.etcd_join import (
    MemberRemoved,
    RemoteMemberAPI,
    join_store,
    watch_for_removal,
)
from manager.nodes.membership.etcd_member import EtcdMember, StoreDamaged
from manager.nodes.membership.force_new_cluster import force_new_cluster
from manager.nodes.membership.intact_files import require_right_data_key, wait_for_intact_files
from manager.nodes.membership.integrity.comparison import Copies
from manager.nodes.membership.integrity.copy_checks import CopyChecks
from manager.nodes.membership.integrity.digests import serving_digests
from manager.nodes.membership.integrity.etcd_watch import EtcdWatch
from manager.nodes.membership.integrity.origin import Origin
from manager.nodes.membership.integrity.peer_digests import PeerDigests
from manager.nodes.membership.integrity.repair import Repair
from manager.nodes.membership.secret_files import ManagerFiles
from manager.orchestration.controller_runner import ControllerRunner
from manager.store.etcd import EtcdKV, connect
from manager.store.kv import KV
from manager.store.lease import RENEW_SECONDS
from manager.store.memory import Memory
from shoal.common.aio.concurrent import alongside
from shoal.common.aio.dedicated_thread import resolve_names_in_dedicated_threads
from shoal.common.aio.late_imports import import_in_thread
from shoal.common.aio.stalls import watching_stalls
from shoal.common.clock import SystemClock
from shoal.common.cluster.advertise import with_advertised_addresses
from shoal.common.cluster.daemon_process import set_up_daemon
from shoal.common.cluster.known_managers import load_managers
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.callers import forwarded_caller
from shoal.common.engine_http.router import Router
from shoal.common.engine_http.server import EngineServer
from shoal.common.host.config import HostConfig
from shoal.common.host.force_new_cluster_request import (
    clear_force_new_cluster_request,
    is_force_new_cluster_requested,
)
from shoal.common.host.host_problems import HostProblems
from shoal.common.host.restore_request import take_restore_request, unfinished_restore_path
from shoal.common.host.supervisor_client import SupervisorClient
from shoal.common.linux.background_work import ranking_work_below
from shoal.common.linux.process_memory import STARTUP_SECONDS, StartupMemory
from shoal.common.pki.identity import CurrentIdentity, Identity, IdentityStore
from shoal.common.random_values import SystemIds, random_bytes
from shoal.model.api.routes import docker_routes
from shoal.model.cluster_backups import HostState
from shoal.model.errors import NotFound, Unavailable, first_of
from shoal.model.spec.cluster import InitRequest

_log = structlog.get_logger("manager")


def main(config: HostConfig, control_fd: int) -> None:
    """Run until SIGTERM."""
    set_up_daemon("manager")
    startup = StartupMemory()
    with asyncio.Runner() as runner, ranking_work_below(config.cgroup_parent):
        resolve_names_in_dedicated_threads(runner.get_loop())
        runner.run(_run_until_sigterm(config, control_fd, startup))


async def _run_until_sigterm(
    config: HostConfig, control_fd: int, startup: StartupMemory
) -> None:
    loop = asyncio.get_running_loop()
    main_task = asyncio.current_task()
    assert main_task is not None  # noqa: S101 - a coroutine run by asyncio.run is a task
    loop.add_signal_handler(signal.SIGTERM, main_task.cancel)
    host = SupervisorClient(control_fd)
    try:
        await wait_for_intact_files(config)
    except asyncio.CancelledError:
        return
    manager = Manager(config, host)
    stopping = asyncio.Event()
    loop.add_signal_handler(signal.SIGTERM, stopping.set)

    async def stop_when_told() -> None:
        await stopping.wait()
        try:
            await manager.announce_stop()
        finally:
            main_task.cancel()

    def end_startup() -> None:
        """End the startup memory phase once the store has been loaded.

        Objects that become garbage only after that phase would stay in memory.
        """
        if manager.is_loading:
            loop.call_later(STARTUP_SECONDS, end_startup)
        else:
            startup.release()

    loop.call_later(STARTUP_SECONDS, end_startup)
    try:
        with watching_stalls(RENEW_SECONDS):  # it wakes then anyway, for its leases
            async with alongside(stop_when_told()):
                await manager.run()
    except asyncio.CancelledError:
        _log.info("manager stopped")
    finally:
        host.close()


class Manager:
    """This host's manager, before or after it is in a cluster."""

    def __init__(self, config: HostConfig, host: SupervisorClient) -> None:
        self._config = with_advertised_addresses(config)
        self._host = host
        self._clock = SystemClock()
        self._ids = SystemIds()
        self._rng = random.Random()  # noqa: S311 - spreads delays, guards nothing
        self._store = IdentityStore(Path(config.state) / "identity")
        self._ready = asyncio.Event()
        self._manager: ActiveManager | None = None

    @property
    def is_loading(self) -> bool:
        """Whether the first load of the store is still in progress."""
        return self._manager is not None and not self._manager.parts.memory.revision

    async def announce_stop(self) -> None:
        """Tell the cluster that this node's daemons restart, if this manager serves."""
        if self._manager is not None and self._ready.is_set():
            parts = self._manager.parts
            await parts.restarts.before_stop(parts.node)

    async def run(self) -> None:
        """Serve until cancelled."""
        private_socket(self._config).unlink(missing_ok=True)
        (Path(self._config.state) / "etcd").mkdir(mode=0o700, parents=True, exist_ok=True)
        async with (
            connect(Path(self._config.state) / "etcd") as kv,
            serving_digests(self._config, kv),
        ):
            if (own := take_restore_request(self._config)) is not None:
                await self._restore_and_serve(kv, own)
                return
            try:
                identity = self._store.load()
            except NotFound:
                await self._create_cluster_and_serve(kv)
            else:
                if unfinished_restore_path(self._config).exists():
                    _log.error("a restore was interrupted: repeat `shoal restore --force`")
                    await asyncio.Event().wait()
                await wait_for_unlock(self._config, ManagerFiles(self._config))
                await self._be_manager(identity, kv, entered=False)

    async def _create_cluster_and_serve(self, kv: EtcdKV) -> None:
        founded: asyncio.Future[Identity] = asyncio.get_running_loop().create_future()

        async def init(call: Call) -> web.StreamResponse:
            request = await call.body(InitRequest)
            if founded.done():
                raise Unavailable("this host is already creating a cluster")
            initializer = ClusterInitializer(self._config, self._host, self._clock, self._ids)
            routes = call.texts("route")
            identity = await initializer.create_cluster(request, kv, self._store, routes)
            founded.set_result(identity)
            await self._ready.wait()
            return call.json(identity.node_id)

        router = Router()
        router.bind(docker_routes.SWARM_INIT, init)
        async with EngineServer(router) as server:
            await server.serve_unix(Path(self._config.run) / "founding.sock", mode=0o600)
            await self._be_manager(await founded, kv, entered=True)

    async def _restore_and_serve(self, kv: EtcdKV, own: HostState) -> None:
        await import_in_thread(
            "manager.backup.cluster_restore.restorer", "manager.backup.cluster_restore.server"
        )
        from manager.backup.cluster_restore.restorer import Restorer
        from manager.backup.cluster_restore.server import restore_and_serve

        async def ready() -> Memory:
            await self._ready.wait()
            assert self._manager is not None  # noqa: S101 - it is made before it is ready
            return self._manager.parts.memory

        async def be_manager(identity: Identity) -> None:
            self._config = with_advertised_addresses(self._config)  # now the backup's ports
            await self._be_manager(identity, kv, entered=False)

        restorer = Restorer(
            self._config, self._host, kv, self._store, self._clock, self._ids, self._rng
        )
        await restore_and_serve(restorer, own, be_manager, ready)

    async def _be_manager(self, identity: Identity, kv: EtcdKV, *, entered: bool) -> None:
        """Run as a manager until cancelled, removed from etcd's members, or found damaged.

        This then deletes the data or takes it out of use, and returns. The host starts a new
        process, which rejoins.
        """
        files = ManagerFiles(self._config)
        member = EtcdMember(
            self._config, identity.node_id, identity.cluster_id, files.tls, self._host, kv
        )
        host = Host(
            config=self._config,
            identity=CurrentIdentity(identity),
            identity_store=self._store,
            files=files,
            member=member,
            kv=kv,
            clock=self._clock,
        )
        member_api = RemoteMemberAPI(
            self._config, identity, partial(load_managers, self._config.state), files
        )
        repair = Repair(self._config, member, member_api.discard, member_api.has_peers)
        ask = PeerDigests(self._config, host.identity).ask
        reports = HostProblems(self._config.run)
        copies = Copies(kv, identity.node_id, ask, Origin(self._config.state))
        checks = CopyChecks(kv, copies, reports, self._config.hostname)
        watch = EtcdWatch(
            member,
            kv,
            member_api,
            reports,
            is_healthy=self._in_store,
            has_peers=member_api.has_peers,
            unreadable=lambda: self._manager.parts.memory.unreadable if self._manager else "",
        )
        try:
            async with asyncio.TaskGroup() as group:
                runner = ControllerRunner(host, kv, Memory(), self._ids, self._rng)
                alerts = group.create_task(runner.run([STARTUP_ALERTS]), name="startup alerts")
                await repair.resume()
                group.create_task(
                    watch_for_removal(member, member_api, self._in_store), name="membership"
                )
                group.create_task(watch.run(), name="etcd watch")
                if not entered:
                    await self._enter(identity, kv, member, member_api, repair)
                await checks.at_start()
                group.create_task(checks.run(), name="copies of the store")
                await self._serve(host, alerts, checks)
        except* StoreDamaged as damaged:
            damage = first_of(damaged)
            assert isinstance(damage, StoreDamaged)  # noqa: S101 - `except*` has chosen it
            await repair.begin(damage)
        except* MemberRemoved as removed:
            _log.warning("rejoining the cluster", reason=str(removed.exceptions[0]))
            await member.stop(purge_state=True)

    def _in_store(self) -> bool:
        return self._manager is not None and self._manager.parts.lease.lease is not None

    async def _enter(
        self,
        identity: Identity,
        kv: KV,
        member: EtcdMember,
        member_api: RemoteMemberAPI,
        repair: Repair,
    ) -> None:
        """Run this host's etcd as a voting member, or alone after `--force-new-cluster`."""
        if is_force_new_cluster_requested(self._config.state):
            await force_new_cluster(
                member,
                self._config,
                identity.node_id,
                kv,
                self._clock,
                self._ids,
                self._rng,
            )
            clear_force_new_cluster_request(self._config.state)
            return

        def report(sentence: str) -> None:
            _log.info("waiting to join the store", reason=sentence)
            repair.waits(sentence)

        await join_store(member, member_api, ManagerFiles(self._config), report)

    async def _serve(
        self, host: Host, startup_alerts: asyncio.Task[None], checks: CopyChecks
    ) -> None:
        self._manager = manager = ActiveManager(
            host, RandomSources(self._ids, random_bytes, self._rng), checks
        )
        parts = manager.parts
        async with asyncio.TaskGroup() as group:
            await manager.load(group)
            await require_right_data_key(self._config, parts.authorities)
            startup_alerts.cancel()  # first: a controller takes over its file
            await asyncio.wait([startup_alerts])
            manager.start(group)
            watch = partial(watch_backup_directory, parts.memory, self._config.run)
            group.create_task(parts.keep_running("backup directory", watch), name="shares")
            backend = parts.backend
            async with EngineServer(cluster_api(backend), identify=forwarded_caller) as server:
                await server.serve_unix(private_socket(self._config), mode=0o600)
                self._ready.set()
                _log.info("manager ready", node=parts.node)
                listen = partial(listen_when_wanted, backend, self._config)
                await parts.keep_running("dashboard", listen)
