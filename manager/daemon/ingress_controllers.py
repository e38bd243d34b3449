"""Builds the controllers of certificates, DNS records and the floating IP."""

from manager.daemon.wiring import ManagerParts
from manager.operations.ingress.floating_ip import FloatingService
from manager.orchestration.controller_runner import Context, Reconcile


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
