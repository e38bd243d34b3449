"""The IP addresses at which other hosts may reach this one from outside the mesh. Blocking."""

import contextlib
from ipaddress import ip_address

from agent.network.link_plan import KernelNames
from agent.network.netlink import rtnetlink as rt
from agent.network.netlink.channel import Channel
from shoal.common.cluster.host_addresses import addresses_by_interface, is_for_containers
from shoal.common.host.config import HostConfig


def own_addresses(config: HostConfig) -> tuple[str, ...]:
    """Return the permanent addresses, except those of the mesh, container bridges and VPNs.

    A VPN's private addresses would pass for a shared LAN, and put the mesh inside its tunnel.
    """
    names = KernelNames(config.link_prefix)
    with contextlib.closing(Channel()) as channel:
        links = [rt.parse_link(message) for message in channel.dump(*rt.LINKS)]
    ours = {names.mesh, *(link.name for link in links if names.owns(link.name, link.alias))}
    tunnels = {link.name for link in links if link.kind in ("tun", "wireguard")}
    found = {
        ip_address(address)
        for name, addresses in addresses_by_interface().items()
        if name not in ours and not is_for_containers(name)
        for address in addresses
        if name not in tunnels or ip_address(address).is_global
    }
    usable = (a for a in found if not a.is_link_local and not a.is_loopback)
    return tuple(map(str, sorted(usable, key=lambda address: (address.version, address))))
