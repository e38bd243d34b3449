"""The IP addresses at which hosts of a mesh are reached from outside of it. Pure.

A node's own address is a mesh address, which no visitor can reach. No outside service is asked:
the addresses follow from `MeshPeer`, and a connection to the ingress overrules that estimate.
"""

from collections.abc import Iterable, Mapping, Sequence
from ipaddress import ip_address, ip_network

from shoal.model.formats.addresses import family_of, is_ip_address
from shoal.model.mesh import MeshPeer
from shoal.model.objects import KeyedObject

_HOME_NETWORKS = ip_network("192.168.0.0/16")
_PRIVATE_NETWORKS = (
    _HOME_NETWORKS,
    *map(ip_network, ("10.0.0.0/8", "172.16.0.0/12", "100.64.0.0/10", "fc00::/7")),
)


class NodeAddresses(KeyedObject, frozen=True, kw_only=True, gc=False):
    """How a node of a mesh is reached from outside, keyed by node id. The leader writes it.

    Attributes:
        public: for DNS records, IPv4 first; empty if visitors cannot reach the node.
        contact: the IP address or DNS name at which its administrator most likely reaches it.
        known: every IP address that may lead to it, also its router's.
        checks: whether the ingress responded at an IP address, outside the mesh.
        is_checked: `checks` were made for the addresses that it has now.
    """

    table = "node-addresses"

    node_id: str
    public: tuple[str, ...] = ()
    contact: str = ""
    known: tuple[str, ...] = ()
    checks: Mapping[str, bool] = {}
    is_checked: bool = False


def public_addresses(
    peers: Sequence[MeshPeer], checks: Mapping[str, Mapping[str, bool]] | None = None
) -> dict[str, tuple[str, ...]]:
    """Return each host's addresses for visitors, by mesh address: one IPv4, one IPv6 at most.

    `checks` has `NodeAddresses.checks` by mesh address. Private addresses count only in a
    cluster that has no public one, since its visitors are then on the same network.
    """
    verdicts = {peer.address: (checks or {}).get(peer.address, {}) for peer in peers}
    estimates = {peer.address: _on_the_internet(peer) for peer in peers}
    is_private_cluster = not any(estimates.values()) and not any(
        responds and not is_private(address)
        for verdict in verdicts.values()
        for address, responds in verdict.items()
    )
    found = {}
    for peer in peers:
        verdict, estimate = verdicts[peer.address], estimates[peer.address]
        if is_private_cluster:
            estimate = _on_a_private_network(peer, is_alone=len(peers) == 1)
        confirmed = [
            address
            for address in known_addresses(peer)
            if verdict.get(address) and is_private(address) == is_private_cluster
        ]
        ranked = sorted(
            (address for address in (*estimate, *confirmed) if verdict.get(address, True)),
            key=lambda address: address not in confirmed,
        )
        found[peer.address] = _first_of_each_family(ranked)
    return found


def contact_address(peer: MeshPeer, public: Sequence[str] = ()) -> str:
    """Return the address for ssh and the dashboard, also of a host that has no public one."""
    given = [_host_of(endpoint) for endpoint in peer.given_endpoints]
    usable = [host for host in given if not is_ip_address(host) or _usable([host])]
    # The family that ssh used is one that the administrator's network has.
    confirmed = [host for host in usable if host in public]
    own = sorted(_usable(peer.own_addresses), key=lambda ip: (family_of(ip), is_private(ip)))
    return next(iter((*confirmed, *public, *usable, *own)), peer.address)


def known_addresses(peer: MeshPeer) -> tuple[str, ...]:
    """Return every IP address that may lead to a host: given, seen and its own."""
    return tuple(dict.fromkeys((*_given(peer), *_seen(peer), *_usable(peer.own_addresses))))


def addresses_to_check(peer: MeshPeer, checker: MeshPeer) -> tuple[str, ...]:
    """Return the addresses of `peer` for which a connection from `checker` is evidence.

    A private address that no host sees may belong to a stranger on the checker's network. An
    IPv6 address in the checker's own subnet responds although the router may block visitors.
    """
    own = _usable(checker.own_addresses)
    subnets = [ip_network(f"{ip}/64", strict=False) for ip in own if family_of(ip) == 6]
    in_reach = set(_seen(peer))
    if _is_translated(peer):
        in_reach = in_reach.union(_given(peer)).difference(_usable(peer.own_addresses))
    has_global_ipv6 = any(family_of(ip) == 6 and not is_private(ip) for ip in own)
    return tuple(
        address
        for address in known_addresses(peer)
        if address not in own
        and (has_global_ipv6 or family_of(address) == 4 or is_private(address))
        and not any(ip_address(address) in subnet for subnet in subnets)
        and (not is_private(address) or address in in_reach)
    )


def is_private(address: str) -> bool:
    """Whether an IP address is in a range for private networks or carrier-grade NAT."""
    parsed = ip_address(address)
    return any(parsed in network for network in _PRIVATE_NETWORKS)


def _on_the_internet(peer: MeshPeer) -> list[str]:
    """Estimate a host's public addresses.

    A home router looks like 1:1 NAT if it forwards ssh, and blocks connections to the IPv6
    addresses behind it. It is recognized by the range that such routers assign.
    """
    own = _usable(peer.own_addresses)
    candidates = [address for address in known_addresses(peer) if not is_private(address)]
    is_at_home = any(ip_address(address) in _HOME_NETWORKS for address in own)
    four = [
        address
        for address in candidates
        if family_of(address) == 4
        and (address in own or (not is_at_home and _is_one_to_one(peer, address)))
    ]
    is_server = bool(four) or all(family_of(address) == 6 for address in own)
    six = [
        address
        for address in candidates
        if family_of(address) == 6
        and address in own
        and (is_server or (not is_at_home and _is_named(peer, address)))
    ]
    return four + six


def _on_a_private_network(peer: MeshPeer, *, is_alone: bool) -> list[str]:
    """Estimate the addresses at which the cluster's own network reaches a host."""
    own, seen = _usable(peer.own_addresses), _seen(peer)
    candidates = [address for address in known_addresses(peer) if is_private(address)]
    if _is_translated(peer):
        return [ip for ip in candidates if ip not in own and _is_one_to_one(peer, ip)]
    return [ip for ip in candidates if ip in own and (is_alone or ip in (*seen, *_given(peer)))]


def _is_translated(peer: MeshPeer) -> bool:
    """Whether another host sees this one through NAT."""
    return not set(_seen(peer)) <= set(_usable(peer.own_addresses))


def _is_one_to_one(peer: MeshPeer, address: str) -> bool:
    """Whether the owner named this address, and NAT is not seen to change the host's port."""
    ports = {
        endpoint.rpartition(":")[2]
        for endpoint in peer.seen_endpoints
        if _host_of(endpoint) == address
    }
    return _is_named(peer, address) and ports <= {str(peer.port)}


def _is_named(peer: MeshPeer, address: str) -> bool:
    """Whether the owner gave this address, or a DNS name that presumably resolves to it."""
    has_name = not all(is_ip_address(_host_of(given)) for given in peer.given_endpoints)
    return address in _given(peer) or (has_name and address in _seen(peer))


def _given(peer: MeshPeer) -> list[str]:
    return _usable(map(_host_of, peer.given_endpoints))


def _seen(peer: MeshPeer) -> list[str]:
    return _usable(map(_host_of, peer.seen_endpoints))


def _host_of(endpoint: str) -> str:
    return endpoint.rpartition(":")[0].strip("[]")


def _usable(hosts: Iterable[str]) -> list[str]:
    """Return the IP addresses among `hosts` that another machine can connect to."""
    parsed = (ip_address(host) for host in hosts if is_ip_address(host) and "%" not in host)
    return [
        str(ip)
        for ip in parsed
        if not (ip.is_loopback or ip.is_link_local or ip.is_multicast or ip.is_unspecified)
        and not ip.is_reserved
    ]


def _first_of_each_family(addresses: Sequence[str]) -> tuple[str, ...]:
    firsts = {family_of(address): address for address in reversed(addresses)}
    return tuple(firsts[family] for family in sorted(firsts))
