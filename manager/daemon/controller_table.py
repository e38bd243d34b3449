"""The table of all controllers. `manager.orchestration.controller_runner` explains the columns.

No controller's failure ends the leadership: it is logged and retried without limit. Only the
control loop and `reset_grace` make a leader resign (`manager.daemon.wiring`). One row is
`critical` and stops the whole manager.
"""

from collections.abc import Sequence
from functools import partial
from pathlib import Path

from manager.apps.plan.address_survey import AddressFinder, affects_addresses
from manager.audit import stored_log
from manager.audit.elections import note_election
from manager.backup.cluster_restore.returning_managers import ReturningManagers
from manager.ca.root_rotation import RootRotation
from manager.cluster_objects.ingress import floating_ip
from manager.daemon import app_controllers, backup_controllers, ingress_controllers
from manager.daemon.disk_reserve import keep_disk_reserve
from manager.daemon.wiring import Host, ManagerParts
from manager.dispatcher import session_balancing
from manager.images import copies, prefetch, ready_images
from manager.ingress.certificates.schedule import affects_plan
from manager.ingress.dns.events import affects_dns_records, has_dns_records
from manager.monitoring.alerts.delivery import deliver
from manager.monitoring.alerts.notifier import LeaderAlerts, LeaderlessAlerts, StartupAlerts
from manager.monitoring.startup_problems import startup_problems
from manager.nodes.membership import leader_failover, manager_addresses, own_clock
from manager.nodes.membership.answering_hosts import AnsweringHosts, may_start_watch
from manager.nodes.membership.autolock import follow_autolock
from manager.nodes.membership.demotion import Demotions
from manager.nodes.membership.node_copies import NodeCopies
from manager.nodes.membership.own_certificates import OwnCertificates
from manager.nodes.membership.restart_grace import RestartGrace, needs_probe
from manager.nodes.membership.restart_records import RestartRecords, affects_restarts
from manager.nodes.membership.upgrade import stored_promotions
from manager.nodes.membership.upgrade.restart_lock import RebootTurn
from manager.nodes.membership.upgrade.snapshot_interval import SnapshotInterval
from manager.nodes.membership.upgrade.store_format import follow_format
from manager.nodes.mesh import reachability
from manager.nodes.mesh.expiry import MemberExpiry, affects_expiry
from manager.nodes.plugins.distribution import PluginDistribution
from manager.nodes.plugins.plan import affects_plugins
from manager.orchestration.controller_runner import Context, Controller, Reconcile, Scope
from manager.state.view import View, has_mesh
from manager.store import maintenance, raft_log
from manager.store.encryption import Sealer
from shoal.common.aio.backoff import Backoff
from shoal.common.host.host_problems import HostProblems
from shoal.model.access.records import DashboardDomain
from shoal.model.backups.take_over import PendingTakeOver
from shoal.model.canary.records import Canary
from shoal.model.ingress.certificates import Certificate, CertificateOrder, CertificateRenewal
from shoal.model.ingress.dns_records import DnsZone, DnsZoneState
from shoal.model.ingress.floating_ip import FloatingIP
from shoal.model.ingress.settings import IngressSettings
from shoal.model.mesh import MeshMember, MeshSettings, NodeMeshReport
from shoal.model.node_identity import NodeHolder
from shoal.model.nodes.cluster_format import ClusterFormat
from shoal.model.nodes.public_addresses import NodeAddresses
from shoal.model.nodes.reboots import RebootSchedule, RollingReboot
from shoal.model.nodes.restarts import NodeRestart
from shoal.model.objects import Cluster, Node, Service, Task
from shoal.model.problems.alerts import AlertChannel
from shoal.model.replication.records import ReplicatedVolume
from shoal.model.rollouts import AppRollout
from shoal.model.shutdowns import NodeShutdown


def _every(seconds: float) -> Backoff:
    return Backoff(first=seconds, cap=seconds, jitter=0.0)


def _has_ingress_settings(view: View) -> bool:
    return bool(view.all_keyed(IngressSettings))


def _has_reboots(view: View) -> bool:
    return bool(view.all_keyed(RollingReboot) or view.all_keyed(RebootSchedule))


def _rolling_reboots(m: ManagerParts, c: Context) -> Reconcile:
    from manager.reboots.controller import RebootTools, RollingReboots
    from manager.reboots.orders import ask_obstacle, send_order

    tools = RebootTools(
        leader=m.node,
        clock=m.clock,
        ids=m.env.random.ids,
        ask_obstacle=partial(ask_obstacle, m.env.agents),
        awaited_image=partial(ready_images.awaited_image, m.memory, m.image_hosts),
        send_order=partial(send_order, m.env.agents),
        is_serving=m.env.is_listening,
        turn=RebootTurn(m.kv),
    )
    return RollingReboots(m.memory, c.commit, tools).reconcile


def _leaderless_alerts(m: ManagerParts, c: Context) -> Reconcile:
    alerts = LeaderlessAlerts(m.operations, c, m.problems.current, m.env.deliver_alert, m.clock)
    return partial(alerts.reconcile, m.env.alert_copy())


def _node_copies(m: ManagerParts, c: Context) -> Reconcile:
    probes = m.env.is_listening, m.env.is_host_up_at
    return NodeCopies(m.memory, c.commit, m.clock, probes, m.host.config.agent_port).reconcile


def _own_certificates(m: ManagerParts) -> OwnCertificates:
    host, config = m.host, m.host.config
    return OwnCertificates(
        m.authorities,
        m.memory,
        host.identity,
        host.identity_store,
        host.files,
        config.address,
        m.clock,
    )


def _own_clock(m: ManagerParts, _: Context) -> Reconcile:
    config, reports = m.host.config, m.operations.clock_reports
    first, problems = m.host.identity.first, HostProblems(config.run)
    own = own_clock.OwnClock(first, m.memory, m.clock, problems, reports)
    check = partial(own.check, _own_certificates(m))
    return partial(manager_addresses.unless_elsewhere, m.memory, m.node, config.address, check)


def _own_records(m: ManagerParts, _: Context) -> Reconcile:
    config, update = m.host.config, manager_addresses.update_own_records
    certificates = _own_certificates(m)
    own = partial(update, certificates, config, m.node, m.memory, m.kv, m.members, m.managers)
    return partial(manager_addresses.unless_elsewhere, m.memory, m.node, config.address, own)


def _startup_alerts(host: Host, _: Context) -> Reconcile:
    problems = partial(startup_problems, host.config, host.identity, host.kv, host.clock)
    send, me = partial(deliver, Sealer(host.files.data_key())), host.identity.get().node_id
    return StartupAlerts(host.alert_copy(), me, problems, send, host.clock).reconcile


CONTROLLERS: Sequence[Controller[ManagerParts]] = (
    Controller(
        "leader failover",
        Scope.LEADER,
        lambda m, c: (
            leader_failover.LeaderFailover(
                m.memory,
                c.commit,
                m.clock,
                m.node,
                m.env.is_listening,
                m.lease.seconds,
                c.leader_silence,
            ).reconcile
        ),
        retry=_every(leader_failover.RETRY_SECONDS),
    ),
    Controller(
        "restart grace",
        Scope.LEADER,
        lambda m, c: RestartGrace(m.memory, c.commit, m.clock, m.env.is_host_up).reconcile,
        woken_by=(Node,),
        only_if=needs_probe,
        retry=_every(0.1),  # other nodes' grace periods are running out
    ),
    Controller(
        "restart records",
        Scope.LEADER,
        lambda m, c: RestartRecords(m.memory, c.commit, m.clock).reconcile,
        woken_by=(Node, NodeRestart),
        only_if=affects_restarts,
        retry=_every(0.5),
    ),
    Controller(
        "answering hosts",
        Scope.LEADER,
        lambda m, c: AnsweringHosts(m.memory, c.commit, m.clock, m.env.is_host_up).reconcile,
        woken_by=(Node, NodeRestart),
        only_if=may_start_watch,
        retry=_every(0.5),
    ),
    Controller("node copies", Scope.LEADER, _node_copies, woken_by=(NodeHolder,)),
    Controller(
        "election entry",
        Scope.LEADER,
        lambda m, c: partial(note_election, m.memory, m.node, m.clock.now(), c.commit),
    ),
    Controller(
        "demotions",
        Scope.LEADER,
        lambda m, _: Demotions(m.memory, m.managers).reconcile,
        woken_by=(Node,),
    ),
    Controller(
        "manager addresses",
        Scope.LEADER,
        lambda m, _: manager_addresses.ManagerAddresses(m.memory, m.env.agents).reconcile,
        woken_by=(Node,),
        batch_seconds=manager_addresses.SEND_SECONDS,
    ),
    Controller(
        "returning managers",
        Scope.LEADER,
        lambda m, c: ReturningManagers(m.memory, c.commit, m.env.agents, m.clock).reconcile,
        woken_by=(Node,),
    ),
    Controller(
        "mesh member expiry",
        Scope.LEADER,
        lambda m, c: MemberExpiry(m.memory, c.commit).reconcile,
        woken_by=(MeshMember, Node),
        only_if=affects_expiry,
        needed_if=has_mesh,
    ),
    Controller(
        "CA rotation",
        Scope.LEADER,
        lambda m, c: (
            RootRotation(
                m.memory, c.commit, m.sealer, m.clock, m.env.random.random_bytes
            ).reconcile
        ),
        woken_by=(Cluster, Node),
    ),
    Controller("rollouts", Scope.LEADER, app_controllers.rollouts, woken_by=(AppRollout,)),
    app_controllers.OF_COMMANDS,
    *app_controllers.OF_GIT,
    app_controllers.OF_UPDATES,
    app_controllers.FAILED_VERSIONS,
    Controller(
        "withheld settings",
        Scope.LEADER,
        app_controllers.withholding,
        needed_if=app_controllers.has_settings,
        imports=("manager.apps.files.admin_only_rules",),
        can_wait=True,
    ),
    Controller(
        "rolling reboot",
        Scope.LEADER,
        _rolling_reboots,
        woken_by=(RollingReboot, RebootSchedule, NodeShutdown),
        retry=Backoff(first=0.2, cap=2.0),
        needed_if=_has_reboots,
        imports=("manager.reboots.controller",),
    ),
    app_controllers.DAILY_IMAGE_CHECK,
    *backup_controllers.OF_BACKUPS,
    Controller(
        "canaries",
        Scope.LEADER,
        app_controllers.canaries,
        woken_by=(Canary,),
        retry=Backoff(first=0.2, cap=2.0),
        needed_if=app_controllers.has_running_canary,
        imports=("manager.apps.rollout.canary.controller", "manager.ingress.probes.sides"),
    ),
    Controller(
        "certificates",
        Scope.LEADER,
        ingress_controllers.issuer,
        woken_by=(
            IngressSettings,
            DashboardDomain,
            Service,
            Certificate,
            CertificateOrder,
            CertificateRenewal,
            *(DnsZone, DnsZoneState, PendingTakeOver),
        ),
        only_if=affects_plan,
        batch_seconds=0.1,
        retry=Backoff(first=2.0, cap=30.0),
        needed_if=_has_ingress_settings,
        imports=("manager.ingress.certificates.issuer",),
    ),
    Controller(
        "certificate renewal info",
        Scope.LEADER,
        ingress_controllers.renewal_info,
        woken_by=(IngressSettings, Certificate),
        needed_if=_has_ingress_settings,
        imports=("manager.ingress.certificates.renewal_info",),
        can_wait=True,
    ),
    Controller(
        "DNS records",
        Scope.LEADER,
        ingress_controllers.dns_records,
        woken_by=(
            *(DnsZone, PendingTakeOver, FloatingIP, IngressSettings, CertificateOrder),
            *(Node, NodeAddresses, NodeShutdown, Service, Task),
        ),
        only_if=affects_dns_records,
        batch_seconds=0.1,
        retry=Backoff(first=0.2, cap=2.0),
        needed_if=has_dns_records,
        imports=("manager.ingress.dns.controller",),
    ),
    Controller(
        "port addresses",
        Scope.LEADER,
        lambda m, c: AddressFinder(m.memory, c.commit, m.env.ask_agent).reconcile,
        woken_by=(Node, Service, Task),
        only_if=affects_addresses,
        batch_seconds=0.5,
    ),
    *ingress_controllers.OF_BACKENDS,
    Controller(
        "autoscaling",
        Scope.LEADER,
        app_controllers.autoscaler,
        woken_by=(Service, Canary),
        only_if=app_controllers.affects_autoscaling,
        batch_seconds=1.0,
        retry=_every(1.0),
        needed_if=app_controllers.has_autoscaling,
        imports=("manager.automation.autoscaling.autoscaler",),
    ),
    Controller(
        "sleep",
        Scope.LEADER,
        app_controllers.sleep,
        woken_by=(Service,),
        batch_seconds=0.5,
        needed_if=app_controllers.has_sleepers,
        imports=("manager.automation.autoscaling.sleep",),
    ),
    Controller(
        "public addresses",
        Scope.LEADER,
        lambda m, c: (
            reachability.Reachability(m.memory, c.commit, m.node, m.env.ask_ingress).reconcile
        ),
        woken_by=(MeshSettings, MeshMember, NodeMeshReport, Node, Service, Task),
        only_if=reachability.affects_reachability,
        batch_seconds=0.1,
        needed_if=reachability.is_needed,
        can_wait=True,
    ),
    Controller(
        "floating IP",
        Scope.LEADER,
        ingress_controllers.floating_service,
        woken_by=(FloatingIP, IngressSettings, PendingTakeOver, Node, Service),
        batch_seconds=0.1,
        only_if=floating_ip.affects_floating_ip,
        needed_if=floating_ip.is_needed,
    ),
    Controller(
        "image copies",
        Scope.LEADER,
        lambda m, _: copies.ImageCopies(m.memory, m.image_hosts, m.env.agents).reconcile,
        woken_by=(Node, Service),
        batch_seconds=copies.SETTLE_SECONDS,
        can_wait=True,
    ),
    Controller(
        "ready images",
        Scope.LEADER,
        lambda m, c: (
            ready_images.ReadyImages(m.memory, m.env.agents, m.sealer, c.jobs).reconcile
        ),
        woken_by=(Node, Service, ReplicatedVolume),
        batch_seconds=copies.SETTLE_SECONDS,
        can_wait=True,
        needed_if=ready_images.is_needed,
    ),
    Controller(
        "image prefetch",
        Scope.LEADER,
        lambda m, c: (
            prefetch.ImagePrefetch(m.memory, m.image_hosts, m.env.agents, c.jobs).reconcile
        ),
        woken_by=(Service,),
        only_if=prefetch.begins_or_ends_update,
    ),
    Controller(
        "plugins",
        Scope.LEADER,
        lambda m, c: (
            PluginDistribution(m.memory, c.commit, c.jobs, m.env.agents, m.sealer).reconcile
        ),
        woken_by=(Node,),
        only_if=affects_plugins,
        batch_seconds=0.2,
        can_wait=True,
    ),
    Controller(
        "alerts",
        Scope.LEADER,
        lambda m, c: (
            LeaderAlerts(
                m.operations, c, m.problems.current, m.env.deliver_alert, m.clock
            ).reconcile
        ),
        woken_by=(AlertChannel,),
    ),
    Controller(
        "leaderless alerts", Scope.MANAGER, _leaderless_alerts, woken_by=(AlertChannel,)
    ),
    Controller(
        "session balancing",
        Scope.MANAGER,
        lambda m, _: (
            session_balancing.SessionBalancer(
                m.memory, m.sessions, m.node, m.env.is_listening
            ).reconcile
        ),
        woken_by=(Node,),
        batch_seconds=session_balancing.PAUSE_SECONDS,
    ),
    Controller(
        "audit log",
        Scope.MANAGER,
        lambda m, _: partial(m.operations.audit.reconcile, m.memory),
        start_after=stored_log.TIDY_SECONDS,
        retry=_every(stored_log.TIDY_SECONDS),
    ),
    Controller(
        "store maintenance",
        Scope.MANAGER,
        lambda m, _: (
            maintenance.Maintenance(
                m.kv, m.memory, m.node, lambda: m.lease.lease, m.env.free_disk
            ).reconcile
        ),
        retry=_every(maintenance.NEARLY_FULL_CHECK_SECONDS),
    ),
    Controller(
        "raft log",
        Scope.MANAGER,
        lambda m, _: raft_log.RaftLog(m.kv, m.memory).reconcile,
        start_after=raft_log.CHECK_SECONDS,
        retry=_every(raft_log.CHECK_SECONDS),
    ),
    Controller(
        "own records",
        Scope.HOST,
        _own_records,
        woken_by=(Node,),
        only_if=manager_addresses.connects_a_manager,
    ),
    Controller("own clock", Scope.HOST, _own_clock, start_after=own_clock.CHECK_SECONDS),
    Controller(
        "autolock",
        Scope.HOST,
        lambda m, _: partial(
            follow_autolock, m.authorities, m.host.files, m.host.files.data_key()
        ),
        woken_by=(Cluster,),
    ),
    Controller(
        "disk reserve",
        Scope.HOST,
        lambda m, _: partial(keep_disk_reserve, Path(m.host.config.state) / "etcd"),
    ),
    Controller(
        "snapshot interval",
        Scope.HOST,
        lambda m, _: SnapshotInterval(m.memory, m.kv, m.host.member).reconcile,
        woken_by=(Cluster,),
    ),
    Controller(
        "stored promotions",
        Scope.HOST,
        lambda m, _: partial(stored_promotions.store_promotions, m.kv),
        start_after=stored_promotions.START_SECONDS,
    ),
    Controller(
        "cluster format",
        Scope.HOST,
        lambda m, _: partial(follow_format, m.host.config, m.memory, m.kv, m.host.member),
        woken_by=(ClusterFormat,),
        critical=True,  # a manager must not write records in a format that it does not know
    ),
)

STARTUP_ALERTS = Controller("startup alerts", Scope.HOST, _startup_alerts, start_after=5.0)
"""Sends alerts during manager startup, until the store has been read."""
