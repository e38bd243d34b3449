"""Decides at which endpoints a host should answer, so that silence means a closed port."""

from shoal.model.formats.addresses import family_of, host_and_port, is_ip_address
from shoal.model.mesh import MeshPeer
from shoal.model.nodes.public_addresses import is_private


def expected_endpoints(target: MeshPeer, source: MeshPeer) -> list[str]:
    """Return the public endpoints on `target`'s own interfaces that `source` could use.

    A host whose IPv4 is behind NAT has none: home routers also block incoming IPv6.
    """
    own = [address for address in target.own_addresses if not is_private(address)]
    if _has_ipv4(target) and not any(family_of(address) == 4 for address in own):
        return []
    return [
        host_and_port(address, target.port) for address in own if _can_send(source, address)
    ]


def forwarded_endpoints(target: MeshPeer, source: MeshPeer) -> list[str]:
    """Return the given endpoints that lead to `target` only through NAT, if at all."""
    return [
        endpoint
        for endpoint in target.given_endpoints
        if (host := _host_of(endpoint)) not in target.own_addresses
        if not is_ip_address(host) or (not is_private(host) and _can_send(source, host))
    ]


def lan_endpoints(target: MeshPeer, source: MeshPeer) -> list[str]:
    """Return `target`'s private endpoints if it has no NAT, and `source` is on its network.

    Similar addresses prove nothing, because many homes use the same. But hosts that are seen
    only at private addresses, their own or their routers', are in one private network.
    """
    seen = (*target.seen_endpoints, *source.seen_endpoints)
    if not all(is_private(_host_of(endpoint)) for endpoint in seen):
        return []
    if not all(_host_of(seen) in target.own_addresses for seen in target.seen_endpoints):
        return []
    if not all(is_private(own) for own in source.own_addresses if family_of(own) == 4):
        return []
    return [
        endpoint
        for endpoint in target.seen_endpoints or target.given_endpoints
        if (host := _host_of(endpoint)) in target.own_addresses and _can_send(source, host)
    ]


def _can_send(source: MeshPeer, address: str) -> bool:
    if family_of(address) == 4:
        return _has_ipv4(source)
    return any(
        family_of(own) == 6 and is_private(own) == is_private(address)
        for own in source.own_addresses
    )


def _has_ipv4(peer: MeshPeer) -> bool:
    return any(family_of(address) == 4 for address in peer.own_addresses)


def _host_of(endpoint: str) -> str:
    return endpoint.rpartition(":")[0].strip("[]")
