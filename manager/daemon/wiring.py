"""Connects the parts of a manager. The product and all tests use this wiring.

Everything outside the process comes in through `Environment`. `manager.daemon.active_manager`
supplies the real one and adds the gRPC and join servers.
"""

import asyncio
from collections.abc import Callable, Sequence
from datetime import datetime, timedelta
from functools import cached_property, partial
from typing import TYPE_CHECKING

from msgspec import Struct

from manager.access.control import AccessControl
from manager.admission.deployer_write_checks import StoreLimits
from manager.admission.host_resources import HostResources
from manager.agents.connector import AgentConnector
from manager.agents.git_jobs import RunGitJob
from manager.agents.node_queries import AskAgent
from manager.api.backend import Backend
from manager.backup.cluster.backups import Backups
from manager.ca.authorities import Authorities
from manager.cluster_objects.attachments import Attachments
from manager.cluster_objects.credentials import RegistryLogins
from manager.cluster_objects.image_logins import source_login
from manager.cluster_objects.operations import ClusterOperations, OperationTools, RandomSources
from manager.cluster_objects.restart_announcements import RestartAnnouncements
from manager.cluster_objects.secrets_and_configs import secret_bytes
from manager.cluster_objects.store_writer import StoreWriter
from manager.cluster_objects.waking import Waker
from manager.daemon.leader import Leadership
from manager.daemon.overload import Steadiness
from manager.dispatcher.assignment_sender import AssignmentSender
from manager.dispatcher.assignments.builder import DecryptedSecrets
from manager.dispatcher.assignments.network_assignments import NetworkAssignments
from manager.dispatcher.draining_updates import DrainingUpdates
from manager.dispatcher.manager_lease import ManagerLease
from manager.dispatcher.service import Dispatcher
from manager.dispatcher.sessions import Sessions
from manager.dispatcher.status import StatusWriter
from manager.images.hosts import ImageHosts
from manager.ingress.certificates.challenge_check import ChallengeCheck
from manager.ingress.delivery import IngressDelivery
from manager.ingress.dns.outside import DnsOutside
from manager.ingress.dns_lookup import Resolve
from manager.ingress.probes.service_probes import ProbeService
from manager.ingress.traffic.agent_stream import FollowTraffic
from manager.ingress.traffic.watch import TrafficWatch
from manager.monitoring.alerts.local_copy import LocalCopy
from manager.monitoring.alerts.outbox import Deliver
from manager.monitoring.problem_watch import ProblemWatch
from manager.nodes.membership.etcd_member import EtcdMember
from manager.nodes.membership.etcd_membership import EtcdMembership
from manager.nodes.membership.leader_failover import reset_grace
from manager.nodes.membership.members_service import ManagerList
from manager.nodes.membership.port_probe import Probe, TimedProbe
from manager.nodes.membership.secret_files import ManagerFiles
from manager.nodes.membership.upgrade.store_format import require_known_format
from manager.nodes.mesh.reachability import AskIngress
from manager.orchestration.control_loop.loop import ControlLoop, Row
from manager.orchestration.control_loop.statistics import LoopStatistics
from manager.orchestration.control_loop.table import TABLE
from manager.orchestration.controller_runner import (
    Context,
    Controller,
    ControllerRunner,
    Reconcile,
)
from manager.store.commit import Commit
from manager.store.election import Candidate
from manager.store.encryption import Sealer
from manager.store.feed import Feed
from manager.store.keys import LEADER_KEY
from manager.store.kv import KV
from manager.store.memory import Memory
from manager.store.read_barrier import ReadBarrier
from manager.store.single_manager import SingleManager
from shoal.common.aio.background_loops import LoopSupervisor, RestartPolicy
from shoal.common.clock import Clock, monotonic
from shoal.common.host.config import HostConfig
from shoal.common.host.host_problems import HostProblems
from shoal.common.host.running_copies import RunningCopies
from shoal.common.pki.identity import CurrentIdentity, IdentityStore
from shoal.model.errors import Internal
from shoal.model.ids import NodeID

if TYPE_CHECKING:
    from manager.automation.git.controller import Sources

CONTROL_LOOP_RESTARTS = RestartPolicy(give_up_after=5)
"""A leader whose control loop keeps failing resigns: another manager may do better."""


class Host(Struct, frozen=True, kw_only=True):
    """The settings, files and etcd process of a real host."""

    config: HostConfig
    identity: CurrentIdentity
    identity_store: IdentityStore
    files: ManagerFiles
    member: EtcdMember
    kv: KV
    clock: Clock

    def alert_copy(self) -> LocalCopy:
        return LocalCopy(self.files.alert_copy(), self.files.save_alert_copy)


class Environment(Struct, frozen=True, kw_only=True):
    """Everything outside the manager's process.

    Attributes:
        ask_agent: sends a GET request through `agents`.
        is_listening: probes the gRPC address of a manager.
        is_host_up: probes the IP address of a node.
        is_host_up_at: the same for any `host:port`.
        alert_copy: reads the local copy of the alert channels.
        ask_ingress: requests port 80 at an IP address of a node.
        dns: calls the providers of DNS zones.
        resolve: looks up the IP addresses of a domain.
        probe_service: requests a service's URLs and published ports on the nodes.
        free_disk: returns the free bytes on etcd's disk.
        run_git_job: polls or deploys from a repository, on this host.
        host: None in tests.
    """

    config: HostConfig
    kv: KV
    clock: Clock
    random: RandomSources
    agents: AgentConnector
    ask_agent: AskAgent
    is_listening: TimedProbe
    is_host_up: Probe
    is_host_up_at: Probe
    backups: Backups
    deliver_alert: Deliver
    alert_copy: Callable[[], LocalCopy]
    challenge_check: ChallengeCheck
    ask_ingress: AskIngress
    dns: DnsOutside
    resolve: Resolve
    probe_service: ProbeService
    free_disk: Callable[[], int]
    follow_traffic: FollowTraffic
    run_git_job: RunGitJob
    host: Host | None = None


class Blueprint(Struct, frozen=True, kw_only=True):
    """A manager's replaceable components; tests swap some to inject faults."""

    controllers: Sequence[Controller[ManagerParts]]
    deciders: Sequence[Row] = TABLE
    barrier: Callable[..., ReadBarrier] = ReadBarrier
    checks: Callable[..., StoreLimits] = StoreLimits
    sessions: Callable[..., Sessions] = Sessions
    draining: Callable[..., DrainingUpdates] = DrainingUpdates
    sender: Callable[..., AssignmentSender] = AssignmentSender


class ManagerParts:
    """The parts of one manager. Call `load`, then `start`."""

    def __init__(
        self,
        me: Candidate,
        memory: Memory,
        sealer: Sealer,
        env: Environment,
        blueprint: Blueprint,
    ) -> None:
        kv, clock, ids, rng = env.kv, env.clock, env.random.ids, env.random.rng
        self.node = node = NodeID(me.id)
        self.env, self.kv, self.clock = env, kv, clock
        self.memory, self.sealer = memory, sealer
        self._blueprint = blueprint
        self.keep_running = LoopSupervisor(rng).keep_running
        self.feed = Feed(kv, memory, rng)
        self.barrier = barrier = blueprint.barrier(
            kv, memory.wait_for, SingleManager(memory, node)
        )
        self.commit = Commit(kv, memory, ids)
        self.traffic = TrafficWatch(memory, env.follow_traffic)
        tools = OperationTools(
            clock=clock,
            random=env.random,
            checks=lambda: self.checks,
            read_traffic=self.traffic.read,
            probe_service=env.probe_service,
        )
        self.operations = ClusterOperations(node, kv, memory, barrier, sealer, tools)
        self.access = AccessControl(self.operations, clock, env.ask_agent)
        self.host_resources = HostResources(self.access, env.agents, env.config)
        self.checks: StoreLimits = blueprint.checks(self.access, self.host_resources)
        self.authorities = Authorities(memory, sealer)
        self.members = EtcdMembership(kv)
        self.managers = ManagerList(self.members, memory, self.commit, barrier, clock)
        self.image_hosts = ImageHosts(memory, env.agents, env.config.agent_port)
        self.problems = ProblemWatch(self.operations, env.agents, clock)
        reports = HostProblems(env.config.run) if env.host is not None else None
        self.copies = RunningCopies("manager", clock, reports)
        self.steadiness = Steadiness(kv, memory, self.commit, clock, node)
        self.lease = lease = ManagerLease(kv, rng, self.steadiness.session_ttl)
        self.sessions = blueprint.sessions(kv, memory, barrier, lease, node, clock, ids)
        self.statuses = StatusWriter(kv, memory, sealer)
        networks = NetworkAssignments()
        self.draining = blueprint.draining(kv, memory, self.sessions, lease, networks, node)
        unaudited = StoreWriter(kv, memory, barrier, ids)
        self.restarts = RestartAnnouncements(unaudited, memory, clock)
        self.dispatcher = self._build_dispatcher(networks, unaudited)
        self.loop_statistics = LoopStatistics()
        self.git_sources: Sources | None = None
        """The controller of this manager's last term, for the handlers."""
        self._controllers = ControllerRunner(self, kv, memory, ids, rng)
        self._leadership = Leadership(
            kv, me, self._lead, env.is_listening, rng, self.steadiness
        )
        memory.measure_stalls = self._stalled_since

    def _build_dispatcher(
        self, networks: NetworkAssignments, writer: StoreWriter
    ) -> Dispatcher:
        memory, sessions, draining = self.memory, self.sessions, self.draining
        ingress = IngressDelivery(memory, self.sealer)
        privileges = self.checks.known_privileges
        sender = self._blueprint.sender(
            memory, sessions, self.decrypted_secrets, draining, networks, privileges, ingress
        )
        attachments = Attachments(writer, memory, self.clock)
        waker = Waker(writer, memory, self.clock)
        return Dispatcher(
            memory, sessions, self.statuses, sender, draining, attachments, waker, self.restarts
        )

    @cached_property
    def backend(self) -> Backend:
        """The parts that the API's handlers may use."""
        env = self.env
        return Backend(
            operations=self.operations,
            access=self.access,
            checks=self.checks,
            host_resources=self.host_resources,
            image_hosts=self.image_hosts,
            traffic=self.traffic,
            loop_statistics=self.loop_statistics,
            clock=env.clock,
            agents=env.agents,
            ask_agent=env.ask_agent,
            backups=env.backups,
            copies=self.copies,
            dns=env.dns,
            resolve=env.resolve,
            run_git_job=env.run_git_job,
            leader=lambda: self.memory.leader,
            git_sources=lambda: self.git_sources,
        )

    def build_git_sources(self, context: Context) -> Reconcile:
        from manager.automation.git.controller import Sources

        self.git_sources = Sources(self.operations, self.clock, context, self.env.run_git_job)
        return self.git_sources.reconcile

    @property
    def host(self) -> Host:
        if self.env.host is None:
            raise Internal("only controllers with the scope HOST may use the host")
        return self.env.host

    async def load(self, group: asyncio.TaskGroup) -> None:
        """Start following the store, and return once it has been read.

        Serving agents before tasks are loaded would make them stop their containers.
        """
        group.create_task(self.keep_running("feed", self.feed.run), name="feed")
        await self.feed.ready()
        require_known_format(self.memory)

    def start(self, group: asyncio.TaskGroup) -> None:
        """Start the dispatcher's loops, the controllers and the election."""
        group.create_task(
            self._controllers.run(self._blueprint.controllers), name="controllers"
        )
        for name, run in (
            ("steadiness", self.steadiness.run),
            ("manager lease", self.lease.run),
            ("sessions", self.sessions.run),
            ("statuses", self.statuses.run),
            ("draining", self.draining.run),
            ("traffic", self.traffic.run),
            ("leadership", self._leadership.run),
        ):
            group.create_task(self.keep_running(name, run), name=name)

    async def _lead(self, epoch: int, silence: float) -> None:
        """Run the control loop and the leader's controllers. An error ends the leadership."""
        memory, ids = self.memory, self.env.random.ids
        fenced = partial(Commit, self.kv, memory, ids, (LEADER_KEY, epoch))
        await memory.wait_for(epoch)
        await reset_grace(memory, fenced(), self.clock.now(), self.lease.seconds)
        deciders = self._blueprint.deciders
        loop = ControlLoop(deciders, memory, fenced(), self.clock, ids, self.loop_statistics)
        async with asyncio.TaskGroup() as group:
            is_overloaded = self.steadiness.is_overloaded()
            lead = self._controllers.lead(epoch, silence, is_overloaded=is_overloaded)
            group.create_task(lead, name="controllers")
            control = self.keep_running("control loop", loop.run, CONTROL_LOOP_RESTARTS)
            group.create_task(control, name="control loop")

    def _stalled_since(self, since: datetime) -> timedelta:
        if (stalls := self._leadership.election.stalls) is None:
            return timedelta()
        start = monotonic() - (self.clock.now() - since).total_seconds()
        return timedelta(seconds=stalls.since(start))

    def decrypted_secrets(self) -> DecryptedSecrets:
        """Return what decrypts registry credentials and secrets on demand."""
        logins = RegistryLogins(self.memory, self.sealer)
        of_source = partial(source_login, self.memory, self.sealer)
        return DecryptedSecrets(logins, partial(secret_bytes, self.sealer), of_source)
