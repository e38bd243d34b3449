"""Chooses the subnet of a mesh, and the addresses of its hosts. Pure."""

from collections.abc import Collection, Iterable
from ipaddress import IPv4Network

from shoal.model.formats.addresses import AnyNetwork, is_subnet, network_of
from shoal.model.mesh import MESH_PREFIX_LENGTH
from shoal.model.subnet_conflicts import find_avoiding_routes

MESH_POOLS = ("10.31.192.0/18", "10.191.192.0/18", "172.16.192.0/18")
"""The rarely used ends of three ranges, outside the pools for nodes and bridges (ADR 14)."""


def choose_subnet(routes: Iterable[str]) -> str:
    """Return a subnet that overlaps none of the hosts' routes, or else only the widest.

    >>> choose_subnet(["192.168.1.0/24"]), choose_subnet(["10.31.193.0/24", "fd00::/64"])
    ('10.31.192.0/22', '10.31.196.0/22')
    """
    candidates = [
        subnet
        for pool in MESH_POOLS
        for subnet in IPv4Network(pool).subnets(new_prefix=MESH_PREFIX_LENGTH)
    ]

    def find(avoided: list[AnyNetwork]) -> IPv4Network | None:
        free = (c for c in candidates if not any(route.overlaps(c) for route in avoided))
        return next(free, None)

    return str(find_avoiding_routes(_ipv4_routes(routes), find))


def first_address(subnet: str) -> str:
    """Return the mesh address of a cluster's first host.

    >>> first_address("10.31.192.0/22")
    '10.31.192.1'
    """
    return str(network_of(subnet)[1])


def free_address(subnet: str, taken: Collection[str]) -> str | None:
    """Return the lowest host address that is not taken; None if the subnet is full."""
    return next(
        (text for text in map(str, network_of(subnet).hosts()) if text not in taken), None
    )


def overlapping_route(subnet: str, routes: Iterable[str]) -> str | None:
    """Return the first of a host's routes that overlaps the mesh's subnet."""
    mesh = network_of(subnet)
    return next((str(route) for route in _ipv4_routes(routes) if route.overlaps(mesh)), None)


def _ipv4_routes(routes: Iterable[str]) -> list[AnyNetwork]:
    return [network_of(route) for route in routes if ":" not in route and is_subnet(route)]
