"""Says which IP addresses belong in the DNS records of a domain."""

from collections.abc import Collection, Iterator

from shoal.common.aio.polling import Pace
from shoal.common.clock import monotonic
from shoal.common.deploy_checks.interfaces import Cluster
from shoal.model.formats.addresses import family_of
from shoal.model.formats.wording import first_names
from shoal.model.ingress.api import IngressStatus
from shoal.model.ingress.dns_records import answering_name
from shoal.model.ingress.floating_ip import floating_advice
from shoal.model.nodes.public_addresses import is_private

_WAIT_SECONDS = 15.0
_MAX_NAMED = 10


async def await_address_checks(cluster: Cluster, status: IngressStatus) -> IngressStatus:
    """Wait until the leader has checked the nodes' public addresses, or until a timeout."""
    deadline, pace = monotonic() + _WAIT_SECONDS, Pace()
    while any(host.is_checking for host in status.hosts) and monotonic() < deadline:
        await pace.pause()
        status = await cluster.ingress()
    return status


def dns_advice(status: IngressStatus) -> Iterator[str]:
    """Yield the sentences that tell a user which DNS records to create."""
    if status.proxies.has_proxies:
        yield "Point your domains to your load balancer, CDN or tunnel."
        return
    if status.floating_ip:
        yield floating_advice(status.floating_ip, "Create")
        return
    if not status.has_mesh:
        yield _records("A", [host.address for host in status.hosts])
        return
    serving = [host for host in status.hosts if host.state not in ("down", "failed")]
    addresses = list(dict.fromkeys(ip for host in serving for ip in host.public_addresses))
    if not addresses:
        yield (
            "Visitors can reach no node. Open or forward ports 80 and 443 to at least one;"
            " `shoal ingress status` then shows its address for the DNS."
        )
        return
    for kind, family in (("A", 4), ("AAAA", 6)):
        if found := [address for address in addresses if family_of(address) == family]:
            yield _records(kind, found)
    if all(map(is_private, addresses)):
        yield "These are private IP addresses: only visitors on that network reach them."
    if hidden := [host.name for host in serving if not host.public_addresses]:
        names = ", ".join(hidden[:_MAX_NAMED]) + (", …" if hidden[_MAX_NAMED:] else "")
        yield f"Visitors cannot reach {names} directly; the other nodes forward requests there."


def advice_for_domains(status: IngressStatus, domains: Collection[str]) -> Iterator[str]:
    """Yield `dns_advice`, unless Shoal manages the records of all of the domains."""
    managed = sorted(domain for domain in domains if answering_name(domain, status.dns_names))
    others = sorted(set(domains).difference(managed))
    if managed:
        rest = f" For {first_names(others, _MAX_NAMED)}:" if others else ""
        names = first_names(managed, _MAX_NAMED)
        yield f"Shoal manages the DNS records of {names}: see `shoal dns ls`.{rest}"
    if others or not managed:
        yield from dns_advice(status)


def advice_for_new_domain(status: IngressStatus) -> str:
    """Return the advice for a domain that is not named yet; "" if there is none."""
    if not status.hosts and not status.proxies.has_proxies:
        return ""
    advice = " ".join(dns_advice(status))
    if not status.dns_names:
        return advice
    names = first_names(sorted(status.dns_names), _MAX_NAMED)
    return f"Shoal manages the DNS records of {names}. For any other domain: {advice}"


def _records(kind: str, addresses: list[str]) -> str:
    listed = ", ".join(addresses[:_MAX_NAMED])
    return f"Create DNS {kind} records that point your domains to one or more nodes ({listed})."
