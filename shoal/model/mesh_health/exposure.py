"""Decides at which endpoints a host should answer, so that silence means a closed port."""

from shoal.model.formats.addresses import family_of, is_ip_address
from shoal.model.mesh import MeshPeer
from shoal.model.public_addresses import is_private


def expected_endpoints(target: MeshPeer, source: MeshPeer) -> list[str]:
    """Return the public endpoints on `target`'s own interfaces that `source` could use.

    A host whose IPv4 is behind NAT has none: home routers also block incoming IPv6.
    """
    own = [address for address in target.own_addresses if not is_private(address)]
    if _has_ipv4(target) and not any(family_of(address) == 4 for address in own):
        return []
    return [_endpoint(address, target.port) for address in own if _can_send(source, address)]


def forwarded_endpoints(target: MeshPeer, source: MeshPeer) -> list[str]:
    """Return the given endpoints that lead to `target` only through NAT, if at all."""
    return [
        endpoint
        for endpoint in target.given_endpoints
        if (host := _host_of(endpoint)) not in target.own_addresses
        if not is_ip_address(host) or (not is_private(host) and _can_send(source, host))
    ]


def lan_endpoints(target: MeshPeer, source: MeshPeer) -> list[str]:
    """Return `target`'s private endpoints if there is no NAT around either host.

    Similar addresses prove nothing, because many homes use the same. But if their peers see
    each host only at its own private addresses, all are in one private network.
    """
    if not (_is_seen_privately(target) and _is_seen_privately(source)):
        return []
    return [seen for seen in target.seen_endpoints if _can_send(source, _host_of(seen))]


def _is_seen_privately(peer: MeshPeer) -> bool:
    seen = {_host_of(endpoint) for endpoint in peer.seen_endpoints}
    return bool(seen) and seen <= set(peer.own_addresses) and all(map(is_private, seen))


def _can_send(source: MeshPeer, address: str) -> bool:
    if family_of(address) == 4:
        return _has_ipv4(source)
    return any(
        family_of(own) == 6 and is_private(own) == is_private(address)
        for own in source.own_addresses
    )


def _has_ipv4(peer: MeshPeer) -> bool:
    return any(family_of(address) == 4 for address in peer.own_addresses)


def _endpoint(address: str, port: int) -> str:
    return f"[{address}]:{port}" if family_of(address) == 6 else f"{address}:{port}"


def _host_of(endpoint: str) -> str:
    return endpoint.rpartition(":")[0].strip("[]")
