"""Compares the IP addresses of a domain with those of the nodes. Pure."""

from collections.abc import Collection, Sequence

from msgspec.structs import replace

from shoal.model.api.apps.domains import DnsCheck, DnsState
from shoal.model.formats.addresses import family_of
from shoal.model.formats.wording import first_names
from shoal.model.ingress.floating_ip import floating_advice
from shoal.model.ingress.front_proxies import is_within

_NAMED = 10
_TO_PROXY = "Point it to your load balancer, CDN or tunnel."


def dns_check(
    domain: str, found: Collection[str], serving: Sequence[str], *, floating_ip: str = ""
) -> DnsCheck:
    """Judge what a domain resolves to. `serving` are the addresses that visitors can use."""
    addresses = tuple(sorted(found))
    others = [address for address in addresses if address not in (*serving, floating_ip)]
    if addresses and not others and floating_ip and floating_ip not in addresses:
        message = f"{domain} points to single nodes. {floating_advice(floating_ip, 'Set')}"
        return DnsCheck(state=DnsState.OK, addresses=addresses, message=message)
    if addresses and not others:
        return DnsCheck(state=DnsState.OK, addresses=addresses)
    if not addresses:
        message = f"{domain} does not resolve yet. {_advice(serving, 'Create', floating_ip)}"
        return DnsCheck(state=DnsState.MISSING, message=message)
    listed = first_names(others, _NAMED)
    if len(others) < len(addresses):
        kinds = " and ".join(sorted({_kind(address) for address in others}))
        message = (
            f"{domain} also points to {listed}, where no node is up. Some visitors, and the"
            f" check for a certificate, may go there: remove those {kinds} records."
        )
        return DnsCheck(state=DnsState.PARTLY, addresses=addresses, message=message)
    message = (
        f"{domain} points to {listed}, where no node is up. That is right for a load balancer,"
        f" a CDN or a router that forwards to the nodes."
        f" {_advice(serving, 'Otherwise set', floating_ip)}"
    )
    return DnsCheck(state=DnsState.ELSEWHERE, addresses=addresses, message=message)


def dns_check_behind_proxies(
    domain: str,
    found: Collection[str],
    serving: Sequence[str],
    proxies: Sequence[str],
    of_nodes: Collection[str],
) -> DnsCheck:
    """Judge a domain that may point to a proxy. `of_nodes` includes nodes that are down.

    `proxies` are the ranges from which they connect. Their public addresses may differ.
    """
    if not found:
        message = f"{domain} does not resolve yet. {_TO_PROXY}"
        return DnsCheck(state=DnsState.MISSING, message=message)
    outside = sorted(set(found) - {*of_nodes, *serving})
    known = [address for address in outside if is_within(address, proxies)]
    check = dns_check(domain, found, [*serving, *known])
    if check.state is DnsState.OK:
        return check
    if len(outside) == len(found):
        listed = first_names([address for address in outside if address not in known], _NAMED)
        message = (
            f"{domain} points to {listed}, which Shoal cannot check. That is right if it is"
            " your proxy's public address."
        )
        return DnsCheck(state=DnsState.ELSEWHERE, addresses=check.addresses, message=message)
    if check.state is DnsState.PARTLY:
        return check
    listed = first_names(check.addresses, _NAMED)
    return replace(
        check, message=f"{domain} points to {listed}, where no node is up. {_TO_PROXY}"
    )


def _kind(address: str) -> str:
    return "A" if family_of(address) == 4 else "AAAA"


def _advice(serving: Sequence[str], verb: str, floating_ip: str) -> str:
    if floating_ip:
        return floating_advice(floating_ip, verb)
    if not serving:
        return "No node has an IP address for visitors yet: see `shoal ingress status`."
    kinds = " or ".join(sorted(set(map(_kind, serving))))
    return f"{verb} DNS {kinds} records for one or more of {first_names(serving, _NAMED)}."
