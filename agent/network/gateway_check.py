"""Validates the gateway network that the managers assign. Pure."""

import itertools
from ipaddress import IPv4Address, IPv4Network, IPv6Network

from agent.network.desired_state import GatewayNetwork
from shoal.model.errors import InvalidArgument


def check_gateway_network(network: GatewayNetwork, local_subnet: IPv4Network) -> None:
    """Raise InvalidArgument for a malformed gateway network address or overlapping subnets."""
    try:
        IPv4Address(network.underlay)
        subnets = [IPv4Network(network.subnet)]
        for peer in network.peers:
            IPv4Address(peer.underlay)
            if peer.subnet != network.subnet:
                subnets.append(IPv4Network(peer.subnet))
        if network.prefix6 and IPv6Network(network.prefix6).prefixlen != 96:
            raise InvalidArgument(f"mesh: {network.prefix6} must be a /96", field="mesh")
    except ValueError as error:
        raise InvalidArgument(f"mesh: {error}", field="mesh") from error
    subnets.sort()
    for lower, upper in itertools.pairwise(subnets):
        if lower.overlaps(upper):
            raise InvalidArgument(f"mesh: subnets {lower} and {upper} overlap", field="mesh")
    for subnet in subnets:
        if subnet.overlaps(local_subnet):
            raise InvalidArgument(
                f"mesh: subnet {subnet} overlaps the local network {local_subnet}",
                field="mesh",
            )
