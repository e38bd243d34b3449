"""Validates the keys, ports and endpoints of the mesh. Pure.

Managers, agents and the CLI share it. What passes contains no space, quote or line break, so it
is safe in a WireGuard configuration and in an nft rule.
"""

import re
from collections.abc import Iterable
from ipaddress import IPv4Address, IPv4Network, IPv6Address, ip_address

from msgspec.structs import replace

from shoal.model.api.mesh import MeshCandidate, MeshHostOptions, MeshMembership
from shoal.model.errors import FailedPrecondition, InvalidArgument
from shoal.model.formats.addresses import host_and_port, is_subnet, network_of
from shoal.model.mesh import (
    DEFAULT_MESH_PORT,
    MESH_PREFIX_LENGTH,
    MeshPeer,
    MeshReport,
    MeshTopology,
    SeenEndpoint,
)
from shoal.model.mesh_addresses import overlapping_route

MAX_ENDPOINTS = 8
"""Per host, of given endpoints and of seen endpoints."""
MAX_OWN_ADDRESSES = 16
_MAX_NAME = 253
_KEY = re.compile(r"[A-Za-z0-9+/]{42}[AEIMQUYcgkosw048]=")  # 32 bytes in canonical base64
_LABEL = r"[a-z0-9_](?:[a-z0-9_-]{0,61}[a-z0-9_])?"
_DNS_NAME = re.compile(rf"(?:{_LABEL}\.)*(?!\d+$){_LABEL}")
_ENDPOINT = re.compile(r"(?:\[(?P<six>[^]]*)\]|(?P<host>[^:]*))(?::(?P<port>[0-9]{1,5}))?")


def check_public_key(key: str) -> None:
    if not _KEY.fullmatch(key):
        raise InvalidArgument(
            f"invalid WireGuard public key {key[:60]!r}: it must be 32 bytes in base64",
            field="PublicKey",
        )


def check_port(port: int) -> None:
    if not 0 < port < 65536:
        raise InvalidArgument(
            f"invalid UDP port {port} for the mesh: it must be from 1 to 65535", field="Port"
        )


def split_endpoint(text: str, default_port: int = DEFAULT_MESH_PORT) -> tuple[str, int]:
    """Return the host and port of an endpoint as a user writes it; InvalidArgument if wrong.

    >>> split_endpoint(" Home.Example.com. "), split_endpoint("[2001:DB8:0::1]:4500")
    (('home.example.com', 51822), ('2001:db8::1', 4500))
    """
    written = text.strip().lower()
    if (address := _host_address(written)) is not None:
        return address, default_port
    if found := _ENDPOINT.fullmatch(written):
        name = (found["host"] or "").removesuffix(".")
        is_name = len(name) <= _MAX_NAME and _DNS_NAME.fullmatch(name)
        if host := name if is_name else _host_address(found["six"] or name):
            port = int(found["port"] or default_port)
            check_port(port)
            return host, port
    raise InvalidArgument(
        f"invalid endpoint {text[:300]!r}: it must be a DNS name or an IP address that other"
        " hosts can reach, with an optional port, such as home.example.com:51822 or"
        " [2001:db8::1]:51822",
        field="GivenEndpoints",
    )


def canonical_endpoint(text: str, default_port: int = DEFAULT_MESH_PORT) -> str:
    """Return an endpoint as it is stored; InvalidArgument if it is wrong.

    >>> canonical_endpoint("2001:db8::1"), canonical_endpoint("192.0.2.1", 4500)
    ('[2001:db8::1]:51822', '192.0.2.1:4500')
    """
    return host_and_port(*split_endpoint(text, default_port))


def canonical_options(options: MeshHostOptions) -> MeshHostOptions:
    """Validate a host's options. Endpoints without a port get the host's port."""
    check_port(options.port)
    given = dict.fromkeys(canonical_endpoint(e, options.port) for e in options.given_endpoints)
    if len(given) > MAX_ENDPOINTS:
        raise InvalidArgument(
            f"a host can have at most {MAX_ENDPOINTS} endpoints, not {len(given)}",
            field="GivenEndpoints",
        )
    return replace(options, given_endpoints=tuple(given))


def canonical_candidate(candidate: MeshCandidate) -> MeshCandidate:
    """Validate a host that asks for a mesh address."""
    check_public_key(candidate.public_key)
    _check_name(candidate.name)
    return replace(
        candidate,
        options=canonical_options(candidate.options),
        own_addresses=usable_addresses(candidate.own_addresses),
    )


def check_routes(subnet: str, candidate: MeshCandidate) -> None:
    """Refuse a host that uses addresses of the mesh's subnet for something else."""
    if route := overlapping_route(subnet, candidate.routes):
        raise FailedPrecondition(
            f"{candidate.name} has a route to {route}, which overlaps the mesh's subnet"
            f" {subnet}: remove or narrow that route (see `ip route` there), or move that"
            " network to other addresses"
        )


def usable_addresses(addresses: Iterable[str]) -> tuple[str, ...]:
    """Return the first `MAX_OWN_ADDRESSES` of a host's addresses that peers could send to."""
    usable = dict.fromkeys(filter(None, map(_host_address, addresses)))
    return tuple(usable)[:MAX_OWN_ADDRESSES]


def usable_report(report: MeshReport, subnet: str) -> MeshReport:
    """Return the valid part of an agent's report: at most one endpoint per mesh address."""
    seen = {}
    for path in report.seen[: network_of(subnet).num_addresses]:
        try:
            host, port = split_endpoint(path.endpoint)
        except InvalidArgument:
            continue
        if (
            is_in_mesh(path.peer, subnet)
            and _host_address(host)
            and not is_in_mesh(host, subnet)
        ):
            seen[path.peer] = SeenEndpoint(peer=path.peer, endpoint=host_and_port(host, port))
    outside = (address for address in report.own_addresses if not is_in_mesh(address, subnet))
    return MeshReport(
        own_addresses=usable_addresses(outside), seen=tuple(seen[peer] for peer in sorted(seen))
    )


def is_in_mesh(address: str, subnet: str) -> bool:
    """Whether a text is an IP address in the mesh's subnet."""
    try:
        return IPv4Address(address) in network_of(subnet)
    except ValueError:
        return False


def check_topology(topology: MeshTopology) -> None:
    """Validate a topology that came from another host."""
    subnet = network_of(topology.subnet) if is_subnet(topology.subnet) else None
    if not (
        isinstance(subnet, IPv4Network)
        and str(subnet) == topology.subnet
        and subnet.prefixlen >= MESH_PREFIX_LENGTH
        and _host_address(str(subnet.network_address))
    ):
        raise InvalidArgument(
            f"invalid mesh subnet {topology.subnet[:60]!r}: it must be an IPv4 subnet of at"
            f" most /{MESH_PREFIX_LENGTH}",
            field="Subnet",
        )
    peers = topology.peers
    for peer in peers:
        _check_peer(peer, topology.subnet)
    if not len(peers) == len({p.address for p in peers}) == len({p.public_key for p in peers}):
        raise InvalidArgument("two peers have the same mesh address or key", field="Peers")


def check_membership(membership: MeshMembership) -> None:
    """Validate the topology, and that the host's own address is in it."""
    check_topology(membership.topology)
    if all(peer.address != membership.address for peer in membership.topology.peers):
        raise InvalidArgument(
            f"no peer has this host's mesh address {membership.address[:60]!r}", field="Address"
        )


def _check_peer(peer: MeshPeer, subnet: str) -> None:
    check_public_key(peer.public_key)
    check_port(peer.port)
    for address in (peer.address, *peer.direct_peers):
        if not is_in_mesh(address, subnet):
            raise InvalidArgument(
                f"{address[:60]!r} is not an IP address of the mesh {subnet}", field="Peers"
            )
    for endpoint in (*peer.given_endpoints, *peer.seen_endpoints):
        if (canonical := canonical_endpoint(endpoint, peer.port)) != endpoint:
            raise InvalidArgument(
                f"the endpoint {endpoint[:300]!r} must be written {canonical}", field="Peers"
            )
    for address in peer.own_addresses:
        if _host_address(address) is None:
            raise InvalidArgument(f"{address[:60]!r} is not a host's IP address", field="Peers")


def _check_name(name: str) -> None:
    if not name or len(name) > _MAX_NAME or not name.isprintable():
        raise InvalidArgument(
            f"the hostname must have 1 to {_MAX_NAME} printable characters", field="Name"
        )


def _host_address(text: str) -> str | None:
    """Return an IP address in its usual spelling; None unless another host could have it."""
    try:
        address = ip_address(text)
    except ValueError:
        return None
    if isinstance(address, IPv6Address):
        if address.scope_id:
            return None
        address = address.ipv4_mapped or address
    is_special = address.is_unspecified or address.is_multicast or address.is_loopback
    return None if is_special or address.is_link_local else str(address)
