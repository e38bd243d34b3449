"""Runs a manager on a real host: builds `manager.daemon.wiring`'s parts and its servers.

Built by `manager.__main__` once the host has joined the store.
"""

import asyncio
import shutil
from functools import partial
from pathlib import Path

from manager.agents import agent_http
from manager.agents.connections import AgentConnections
from manager.agents.git_jobs import run_git_job
from manager.backup.cluster.backups import Backups
from manager.ca.service import ACCESS as CA_ACCESS
from manager.ca.service import CertificateService
from manager.cluster_objects.operations import RandomSources
from manager.daemon.accept_watch import watch_accepting
from manager.daemon.controller_table import CONTROLLERS
from manager.daemon.wiring import Blueprint, Environment, Host, ManagerParts
from manager.dispatcher.service import ACCESS as DISPATCHER_ACCESS
from manager.images.locations import ACCESS as IMAGES_ACCESS
from manager.images.locations import ImageLocations
from manager.ingress.certificates.challenge_check import ChallengeCheck
from manager.ingress.dns.outside import DnsOutside
from manager.ingress.dns_lookup import resolve_addresses
from manager.ingress.probes.service_probes import probe_service
from manager.ingress.traffic.agent_stream import follow_agent
from manager.monitoring.alerts.delivery import deliver
from manager.nodes.membership.integrity.copy_checks import CopyChecks
from manager.nodes.membership.join_listener import JoiningListener
from manager.nodes.membership.members_service import ACCESS as MEMBERS_ACCESS
from manager.nodes.membership.members_service import MembersService
from manager.nodes.membership.node_registrar import NodeRegistrar
from manager.nodes.membership.port_probe import is_host_up, is_listening
from manager.nodes.mesh.reachability import ask_ingress
from manager.store.election import Candidate
from manager.store.encryption import Sealer
from manager.store.memory import Memory
from proto.ca_pb2_grpc import add_CAServicer_to_server
from proto.dispatcher_pb2_grpc import add_DispatcherServicer_to_server
from proto.images_pb2_grpc import add_ImagesServicer_to_server
from proto.members_pb2_grpc import add_MembersServicer_to_server
from shoal.common.aio.concurrent import alongside
from shoal.common.cluster.certificate_renewal import follow_identity
from shoal.common.cluster.grpc_watch import watch_grpc
from shoal.common.cluster.rpc import Access, bind, server
from shoal.common.host.config import HostConfig
from shoal.common.pki.certificates import Peer, Role
from shoal.model.errors import PermissionDenied
from shoal.model.formats.addresses import host_and_port
from shoal.model.ids import NodeID
from shoal.model.states import NodeRole

ACCESS: Access = {**CA_ACCESS, **DISPATCHER_ACCESS, **IMAGES_ACCESS, **MEMBERS_ACCESS}
STOP_SECONDS = 1.0


class ActiveManager:
    """The services of one manager, built but not started."""

    def __init__(self, host: Host, random: RandomSources, copies: CopyChecks) -> None:
        self._host = host
        config, identity, memory = host.config, host.identity.get(), Memory()
        self._config = config
        data_key = host.files.data_key()
        sealer = Sealer(data_key)
        agents = AgentConnections(memory, host.identity, config)
        environment = Environment(
            config=config,
            kv=host.kv,
            clock=host.clock,
            random=random,
            agents=agents,
            ask_agent=partial(agent_http.get, agents),
            is_listening=is_listening,
            is_host_up=lambda address: is_host_up(f"{address}:{config.agent_port}"),
            is_host_up_at=is_host_up,
            backups=Backups(
                config,
                memory,
                host.kv,
                data_key,
                identity.cluster_id,
                host.clock,
                copies.confirm,
            ),
            deliver_alert=partial(deliver, sealer),
            alert_copy=host.alert_copy,
            challenge_check=ChallengeCheck(memory),
            ask_ingress=ask_ingress,
            dns=DnsOutside(),
            resolve=resolve_addresses,
            probe_service=partial(probe_service, memory, host.clock),
            free_disk=lambda: shutil.disk_usage(config.state).free,
            follow_traffic=partial(follow_agent, agents),
            run_git_job=partial(run_git_job, agents, memory, NodeID(identity.node_id)),
            host=host,
        )
        me = Candidate(identity.node_id, config.manager_address)
        blueprint = Blueprint(controllers=CONTROLLERS)
        self.parts = parts = ManagerParts(me, memory, sealer, environment, blueprint)
        self._certificates = CertificateService(
            parts.authorities, memory, parts.barrier, host.clock
        )
        self._admission = MembersService(
            parts.members, parts.managers, memory, parts.barrier, data_key, host.kv, copies
        )
        registrar = NodeRegistrar(
            parts.authorities,
            memory,
            parts.commit,
            parts.barrier,
            host.clock,
            random.ids,
            config.manager_address,
            parts.operations.clock_reports,
        )
        self._join_listener = JoiningListener(
            registrar, host.identity, agent_port=config.agent_port
        )

    async def load(self, group: asyncio.TaskGroup) -> None:
        """Start watching the identity file and the store; return once it has loaded."""
        follow = partial(follow_identity, self._host.identity_store, self._host.identity)
        group.create_task(self.parts.keep_running("identity on disk", follow), name="identity")
        await self.parts.load(group)

    def start(self, group: asyncio.TaskGroup) -> None:
        """Start the manager's components, gRPC server and join listener; after `load`."""
        self.parts.start(group)
        for name, serve in (
            ("agents", self._serve_grpc),
            ("join listener", self._serve_joining),
        ):
            group.create_task(self.parts.keep_running(name, serve), name=name)

    async def _serve_grpc(self) -> None:
        parts, identity = self.parts, self._host.identity
        grpc_server = server(identity, ACCESS, parts.clock, self._admit)
        add_DispatcherServicer_to_server(parts.dispatcher, grpc_server)
        add_CAServicer_to_server(self._certificates, grpc_server)
        add_MembersServicer_to_server(self._admission, grpc_server)
        images = ImageLocations(parts.image_hosts, identity, parts.barrier.wait)
        add_ImagesServicer_to_server(images, grpc_server)
        listen_address = self._listen_address()
        port = bind(grpc_server, host_and_port(listen_address, self._config.port), identity)
        await grpc_server.start()
        try:
            async with alongside(watch_grpc()):
                await watch_accepting(port)
        finally:
            await grpc_server.stop(STOP_SECONDS)

    async def _serve_joining(self) -> None:
        await self._join_listener.run(self._listen_address(), self._config.join_port)

    def _listen_address(self) -> str:
        any_address = "::" if ":" in self._config.address else "0.0.0.0"  # noqa: S104 - mTLS
        return self._config.listen_address or any_address

    def _admit(self, peer: Peer) -> None:
        """Reject a manager certificate if its node has been demoted.

        This makes a demotion effective immediately; removing the etcd member takes seconds.
        """
        node = self.parts.memory.node(NodeID(peer.node_id))
        if peer.role is not Role.MANAGER or node is None:
            return
        if node.spec.role != NodeRole.MANAGER.value:
            raise PermissionDenied(f"node {peer.node_id} is no longer a manager")


def private_socket(config: HostConfig) -> Path:
    """Return the socket where the manager's REST API listens for the agent of its host."""
    return Path(config.run) / "manager.sock"
