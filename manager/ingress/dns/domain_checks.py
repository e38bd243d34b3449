"""The DNS check of a domain whose records Shoal manages: it asks for no record. Pure."""

import shlex

from manager.ingress.dns.status import name_status
from manager.ingress.dns.zones import name_answering
from manager.state.view import View
from shoal.model.api.apps.domains import DnsCheck, DnsState, DomainStatus
from shoal.model.api.dns import NameState


def managed_check(view: View, row: DomainStatus) -> DnsCheck:
    """Return the domain's check, corrected if an admin has given its name to Shoal."""
    domain, found = row.name.partition("/")[0], row.dns.addresses
    managed = name_answering(view, domain)
    if managed is None or row.dns.state is DnsState.UNKNOWN:
        return row.dns
    status = name_status(view, *managed)
    if found and set(found) <= set(status.wanted):
        return DnsCheck(state=DnsState.OK, addresses=found)
    if status.state != NameState.PUBLISHED:
        cause = f"Shoal manages {status.name}, which is {status.state}: see `shoal dns ls`"
    else:
        cause = (
            f"Shoal has published {status.name} with {', '.join(status.published)}; resolvers"
            " may need some minutes"
        )
        if status.name != domain:
            command = f"shoal dns add {shlex.quote(domain)} --take-over"
            cause += f". Records of its own would hide the wildcard: `{command}` replaces them"
    if not found:
        message = f"{domain} does not resolve on the manager yet. {cause}."
        return DnsCheck(state=DnsState.MISSING, message=message)
    if row.dns.state is DnsState.OK:  # at nodes that serve, or at a trusted proxy
        return row.dns
    state = DnsState.PARTLY if set(found) & set(status.wanted) else DnsState.ELSEWHERE
    message = f"{domain} points to {', '.join(found)}, which is right behind a CDN. {cause}."
    return DnsCheck(state=state, addresses=found, message=message)
