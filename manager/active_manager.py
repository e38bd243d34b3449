"""A manager that has joined the store: builds its services and starts them in order.

Agents are served only after the manager has read the store once: a manager that knows no tasks
would have agents stop theirs. Built by `manager.__main__`.
"""

import asyncio
import random
import shutil
from functools import cached_property, partial
from pathlib import Path

from manager.agents.connections import AgentConnections
from manager.audit.elections import note_election
from manager.backup.backups import Backups
from manager.backup.duty import ScheduledBackups
from manager.backup.returning_managers import ReturningManagers
from manager.ca.root_rotation import RootRotation
from manager.ca.service import ACCESS as CA_ACCESS
from manager.ca.service import CertificateService
from manager.control.attachments import Attachments
from manager.control.credentials import registry_auth_of
from manager.control.secrets_and_configs import secret_bytes
from manager.control.store_writer import StoreWriter
from manager.disk_reserve import keep_disk_reserve
from manager.dispatcher.assignments import DecryptedSecrets
from manager.dispatcher.draining_updates import DrainingUpdates
from manager.dispatcher.manager_lease import ManagerLease
from manager.dispatcher.networks import NetworkAssignments
from manager.dispatcher.service import ACCESS as DISPATCHER_ACCESS
from manager.dispatcher.service import Dispatcher
from manager.dispatcher.session_balancing import SessionBalancer
from manager.dispatcher.sessions import Sessions
from manager.dispatcher.status import StatusWriter
from manager.images.copies import ImageCopies
from manager.images.hosts import ImageHosts
from manager.images.locations import ACCESS as IMAGES_ACCESS
from manager.images.locations import ImageLocations
from manager.ingress.certificates.duty import keep_certificates
from manager.ingress.delivery import IngressDelivery
from manager.ingress.exposed_ports import ExposedPortsFinder
from manager.leader import LeaderDuties, Leadership
from manager.membership.autolock import AutolockFollower
from manager.membership.ca_backends import Authorities, NodeRegistrar, StoreCABackend
from manager.membership.demotion import Demotions
from manager.membership.etcd_member import EtcdMembership
from manager.membership.join_listener import JoiningListener
from manager.membership.leader_failover import LeaderFailover
from manager.membership.manager_addresses import ManagerAddresses, update_own_address
from manager.membership.members_service import ACCESS as MEMBERS_ACCESS
from manager.membership.members_service import ManagerList, MembersService
from manager.membership.own_certificates import OwnCertificates
from manager.membership.port_probe import is_host_up, is_listening
from manager.membership.restart_grace import RestartGrace
from manager.membership.secret_files import ManagerFiles
from manager.membership.upgrade.format_follower import require_known_format
from manager.orchestration.control_loop.loop import ControlLoop
from manager.orchestration.control_loop.statistics import LoopStatistics
from manager.orchestration.control_loop.table import TABLE
from manager.plugins.distribution import PluginDistribution
from manager.store.commit import Commit
from manager.store.election import Candidate
from manager.store.encryption import Sealer
from manager.store.feed import Feed
from manager.store.kv import KV
from manager.store.maintenance import Maintenance
from manager.store.memory import Memory
from manager.store.raft_log import RaftLog
from manager.store.read_barrier import ReadBarrier
from manager.store.sole_writer import SoleWriter
from proto.ca_pb2_grpc import add_CAServicer_to_server
from proto.dispatcher_pb2_grpc import add_DispatcherServicer_to_server
from proto.images_pb2_grpc import add_ImagesServicer_to_server
from proto.members_pb2_grpc import add_MembersServicer_to_server
from shoal.common.aio.background_loops import LoopSupervisor
from shoal.common.clock import Clock
from shoal.common.cluster.certificate_renewal import follow_identity
from shoal.common.cluster.rpc import Access, bind, server
from shoal.common.host.config import HostConfig
from shoal.common.pki.certificates import Peer, Role
from shoal.common.pki.identity import CurrentIdentity, IdentityStore
from shoal.common.random_values import random_bytes
from shoal.model.errors import PermissionDenied
from shoal.model.ids import IdSource, NodeID
from shoal.model.states import NodeRole

ACCESS: Access = {**CA_ACCESS, **DISPATCHER_ACCESS, **IMAGES_ACCESS, **MEMBERS_ACCESS}
STOP_SECONDS = 1.0
OWN_RECORDS_SECONDS = 3600.0


class ActiveManager:
    """The services of one manager, built but not started."""

    def __init__(
        self,
        config: HostConfig,
        current: CurrentIdentity,
        store: IdentityStore,
        kv: KV,
        clock: Clock,
        ids: IdSource,
        rng: random.Random,
    ) -> None:
        self._config = config
        self.current = current
        self._store = store
        self._clock = clock
        self._supervisor = LoopSupervisor(clock, rng)
        self._files = ManagerFiles(config)
        data_key = self._files.data_key()
        me = Candidate(current.get().node_id, config.manager_address)
        node = NodeID(me.id)
        self.kv, self.memory = kv, Memory()
        self.barrier = ReadBarrier(kv, self.memory.wait_for, SoleWriter(self.memory, node))
        self.commit = Commit(kv, self.memory, ids)
        self.sealer = Sealer(data_key)
        self.backups = Backups(config, kv, data_key, current.get().cluster_id, clock)
        self.feed = Feed(kv, self.memory, rng)
        self.authorities = Authorities(self.memory, self.sealer)
        self._autolock = AutolockFollower(self.memory, self.authorities, self._files, data_key)
        self.members = EtcdMembership(kv, clock)
        self.managers = ManagerList(self.members, self.memory, self.commit, self.barrier, clock)
        leader_duties = self._leader_duties(node, ids)
        self.leadership = Leadership(kv, me, leader_duties.run, is_listening, rng)
        self._manager_lease = ManagerLease(kv, rng)
        self._sessions = Sessions(
            kv, self.memory, self.barrier, self._manager_lease, node, clock, ids
        )
        self._statuses = StatusWriter(kv, self.memory)
        parts = NetworkAssignments()
        self._draining = DrainingUpdates(
            kv, self.memory, self._sessions, self._manager_lease, parts, node
        )
        self._dispatcher = Dispatcher(
            self.memory,
            self._sessions,
            self._statuses,
            self._decrypted,
            self._draining,
            parts,
            Attachments(StoreWriter(kv, self.memory, self.barrier, ids), self.memory, clock),
        )
        self._dispatcher.ingress = IngressDelivery(self.memory, self.sealer)
        self._balancer = SessionBalancer(self.memory, self._sessions, node, is_listening)
        self._certificates = CertificateService(
            StoreCABackend(self.authorities, self.memory, self.barrier), clock
        )
        self._admission = MembersService(
            self.members, self.managers, self.memory, self.barrier, data_key, kv
        )
        self._join_listener = self._new_join_listener(ids)

    def _new_join_listener(self, ids: IdSource) -> JoiningListener:
        return JoiningListener(
            NodeRegistrar(
                self.authorities, self.memory, self.commit, self.barrier, self._clock, ids
            ),
            self.current,
            self._clock,
            agent_port=self._config.agent_port,
        )

    @property
    def in_store(self) -> bool:
        """Whether the manager holds its lease in the store."""
        return self._manager_lease.lease is not None

    @property
    def _agents(self) -> AgentConnections:
        return AgentConnections(self.memory, self.current, self._config)

    @cached_property
    def loop_statistics(self) -> LoopStatistics:
        return LoopStatistics()

    @cached_property
    def _image_hosts(self) -> ImageHosts:
        return ImageHosts(self.memory, self._agents, self._config.agent_port)

    def _leader_duties(self, me: NodeID, ids: IdSource) -> LeaderDuties:
        return LeaderDuties(
            self.kv,
            self.memory,
            ids,
            lambda commit: ControlLoop(
                TABLE, self.memory, commit, self._clock, ids, self.loop_statistics
            ),
            LeaderFailover(
                self.memory, self._clock, me, is_listening, lambda: self._manager_lease.seconds
            ),
            {
                "certificates": partial(
                    keep_certificates, self.memory, self.sealer, self._clock
                ),
                "backups": ScheduledBackups(self.memory, self.backups.save, self._clock).run,
                "election entry": partial(note_election, self.memory, me, self._clock),
                "demotions": Demotions(self.memory, self.managers).run,
                "manager addresses": ManagerAddresses(self.memory, self._agents).run,
                "returns": ReturningManagers(self.memory, self._agents, self._clock).run,
                "image copies": ImageCopies(self.memory, self._image_hosts, self._agents).run,
                "exposed ports": ExposedPortsFinder(self.memory, self._agents).run,
                "plugins": PluginDistribution(self.memory, self._agents, self.sealer).run,
                "restart grace": RestartGrace(self.memory, self._clock, self._answers).run,
                "CA rotation": RootRotation(
                    self.memory, self.sealer, self._clock, random_bytes
                ).run,
            },
            self._supervisor,
        )

    async def _update_own_records(self) -> None:
        """Renew own certificates and address, which may be outdated after the host was off."""
        me = self.current.get().node_id
        own = OwnCertificates(
            self.authorities,
            self.memory,
            self.current,
            self._store,
            self._files,
            self._config.address,
            self._clock,
        )
        while True:
            await own.renew_if_needed()
            await update_own_address(self._config, me, self.kv, self.members, self.managers)
            await asyncio.sleep(OWN_RECORDS_SECONDS)

    async def _follow_identity(self) -> None:
        await follow_identity(self._store, self.current)

    async def _maintain_store(self) -> None:
        """Keep this host's etcd member in order."""
        me, state = self.current.get().node_id, self._config.state
        await Maintenance(
            self.kv,
            self.memory,
            me,
            lambda: self._manager_lease.lease,
            lambda: shutil.disk_usage(state).free,
        ).run()

    async def _keep_disk_reserve(self) -> None:
        await keep_disk_reserve(Path(self._config.state) / "etcd")

    async def _answers(self, host: str) -> bool:
        return await is_host_up(f"{host}:{self._config.agent_port}")

    async def run(self, ready: asyncio.Event) -> None:
        """Serve until cancelled; `ready` is set once this manager can answer requests."""
        keep = self._supervisor.keep_running
        async with asyncio.TaskGroup() as group:
            group.create_task(keep("feed", self.feed.run), name="feed")
            group.create_task(
                keep("identity on disk", self._follow_identity), name="identity on disk"
            )
            await self.feed.ready()
            require_known_format(self.memory)
            group.create_task(keep("own records", self._update_own_records), name="own records")
            group.create_task(keep("autolock", self._autolock.run), name="autolock")
            group.create_task(
                keep("disk reserve", self._keep_disk_reserve), name="disk reserve"
            )
            group.create_task(
                keep("manager lease", self._manager_lease.run), name="manager lease"
            )
            group.create_task(keep("maintenance", self._maintain_store), name="maintenance")
            group.create_task(keep("raft log", RaftLog(self.kv).run), name="raft log")
            group.create_task(keep("sessions", self._sessions.run), name="sessions")
            group.create_task(keep("statuses", self._statuses.run), name="statuses")
            group.create_task(keep("draining", self._draining.run), name="draining")
            group.create_task(
                keep("session balancing", self._balancer.run), name="session balancing"
            )
            group.create_task(keep("leadership", self.leadership.run), name="leadership")
            group.create_task(keep("agents", self._serve_grpc), name="agents")
            group.create_task(keep("join listener", self._serve_joining), name="join listener")
            ready.set()

    async def _serve_grpc(self) -> None:
        grpc_server = server(self.current, ACCESS, self._clock, self._admit)
        add_DispatcherServicer_to_server(self._dispatcher, grpc_server)
        add_CAServicer_to_server(self._certificates, grpc_server)
        add_MembersServicer_to_server(self._admission, grpc_server)
        images = ImageLocations(self._image_hosts, self.current, self._clock, self.barrier.wait)
        add_ImagesServicer_to_server(images, grpc_server)
        listen_address = self._listen_address()
        bind(
            grpc_server,
            f"[{listen_address}]:{self._config.port}"
            if ":" in listen_address
            else f"{listen_address}:{self._config.port}",
            self.current,
        )
        await grpc_server.start()
        try:
            await grpc_server.wait_for_termination()
        finally:
            await grpc_server.stop(STOP_SECONDS)

    async def _serve_joining(self) -> None:
        await self._join_listener.run(self._listen_address(), self._config.join_port)

    def _listen_address(self) -> str:
        any_address = "::" if ":" in self._config.address else "0.0.0.0"  # noqa: S104 - mTLS
        return self._config.listen_address or any_address

    def _admit(self, peer: Peer) -> None:
        """Refuse a manager's certificate if its node is no longer wanted as a manager.

        So a demotion works at once; removing the node's etcd member takes seconds.
        """
        node = self.memory.node(NodeID(peer.node_id))
        if peer.role is not Role.MANAGER or node is None:
            return
        if node.spec.role != NodeRole.MANAGER.value:
            raise PermissionDenied(f"node {peer.node_id} is not a manager any more")

    def _decrypted(self) -> DecryptedSecrets:
        """Return the services' decrypted registry credentials, and how to open secrets."""
        return DecryptedSecrets(
            {
                service.id: registry_auth_of(self.sealer, service)
                for service in self.memory.services()
                if service.registry_auth
            },
            lambda secret: secret_bytes(self.sealer, secret),
        )


def private_socket(config: HostConfig) -> Path:
    """Return the socket where the manager's REST API listens for the agent of its host."""
    return Path(config.run) / "manager.sock"
