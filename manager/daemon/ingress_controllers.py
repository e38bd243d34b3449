"""Builds the controllers of backends, certificates, DNS records and the floating IP."""

from manager.cluster_objects.ingress.floating_ip import FloatingService
from manager.daemon.wiring import ManagerParts
from manager.ingress.exposed_ports import ExposedPortsFinder, affects_exposed_ports
from manager.ingress.handover_records import end_handovers, has_handovers
from manager.ingress.listening_ports import ListeningPortsFinder, affects_listening_ports
from manager.ingress.port_watch import PortWatch, affects_port_watch
from manager.orchestration.controller_runner import Context, Controller, Reconcile, Scope
from shoal.model.apps.spec_journal import SpecJournal
from shoal.model.apps.versions import AppVersion
from shoal.model.ingress.handovers import AppRoutes
from shoal.model.objects import Node, Service, Task
from shoal.model.rollouts import AppRollout

OF_BACKENDS: tuple[Controller[ManagerParts], ...] = (
    Controller(
        "exposed ports",
        Scope.LEADER,
        lambda m, c: ExposedPortsFinder(m.memory, c.commit, m.env.agents).reconcile,
        woken_by=(Service, Task),
        only_if=affects_exposed_ports,
        batch_seconds=0.05,
    ),
    Controller(
        "listening ports",
        Scope.LEADER,
        lambda m, c: (
            ListeningPortsFinder(m.memory, c.commit, m.env.ask_agent, c.events).reconcile
        ),
        woken_by=(Task, AppRollout),
        only_if=affects_listening_ports,
        collects_events=True,
        batch_seconds=0.02,
    ),
    Controller(
        "port watch",
        Scope.LEADER,
        lambda m, c: PortWatch(m.memory, c.commit, m.env.ask_agent, m.clock).reconcile,
        woken_by=(Task, AppVersion, Service, Node),
        only_if=affects_port_watch,
        batch_seconds=0.05,
    ),
    Controller(
        "route handovers",
        Scope.LEADER,
        lambda m, c: lambda: end_handovers(m.memory, c.commit),
        woken_by=(AppRoutes, AppRollout, SpecJournal, Service, Task, Node),
        only_if=lambda _, view: has_handovers(view),
        batch_seconds=0.05,
    ),
)
"""The rows of the controller table that store which tasks and ports get requests."""


def issuer(m: ManagerParts, c: Context) -> Reconcile:
    from manager.ingress.certificates.issuer import Issuer
    from manager.ingress.certificates.ordering import Checks
    from manager.ingress.dns.challenges import ZoneCheck

    checks = Checks(m.env.challenge_check, ZoneCheck(m.memory, m.env.dns, m.sealer))
    return Issuer(m.memory, c.commit, c.jobs, checks, m.sealer, m.clock).reconcile


def renewal_info(m: ManagerParts, c: Context) -> Reconcile:
    from manager.ingress.certificates.renewal_info import RenewalInfoPoller

    return RenewalInfoPoller(m.memory, c.commit, m.sealer, m.clock).reconcile


def dns_records(m: ManagerParts, c: Context) -> Reconcile:
    from manager.ingress.dns.controller import DnsRecords

    return DnsRecords(m.memory, c, m.env.dns, m.env.ask_ingress, m.sealer, m.clock).reconcile


def floating_service(m: ManagerParts, c: Context) -> Reconcile:
    ask, ids = m.env.ask_agent, m.env.random.ids
    return FloatingService(m.memory, c.commit, ask, ids, m.clock).reconcile
