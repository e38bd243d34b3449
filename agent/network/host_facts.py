"""Reads the host's MTUs and physical links, used to plan the network configuration.

While the advertised address or the default route is missing, as during a restart of a VPN, the
MTUs of our devices stay as they are.
"""

import socket
from collections.abc import Collection, Mapping, Sequence

from agent.network.desired_state import GatewayNetwork
from agent.network.link_plan import ETHERNET_MTU, VXLAN_OVERHEAD, HostFacts, KernelNames
from agent.network.netlink import rtnetlink as rt
from agent.network.sysctls import has_bridge_netfilter, has_ipv6

_IP_MTU = 14
_ANY_OUTSIDE_ADDRESS = "192.0.2.1"
_PHYSICAL_KINDS = ("", "bond", "team", "vlan", "dsa", "macvlan", "ipvlan")


def read_host_facts(
    names: KernelNames,
    links: Mapping[str, rt.Link],
    addresses: Sequence[rt.Address],
    cluster: GatewayNetwork | None,
    mtu_setting: int,
) -> HostFacts:
    """Read the host's properties. `cluster` is None outside of a cluster."""
    underlay, fixed_mtu = (cluster.underlay, cluster.underlay_mtu) if cluster else ("", 0)
    indexes = {a.index for a in addresses if a.address.partition("/")[0] == underlay}
    vxlan, bridge = links.get(names.vxlan), links.get(names.local_bridge)
    addressed = {a.index for a in addresses if not a.address.startswith("fe80:")}
    outside_mtu = _default_route_mtu() or (bridge.mtu if bridge else ETHERNET_MTU)
    return HostFacts(
        underlay_mtu=fixed_mtu
        or min(
            (link.mtu for link in links.values() if link.index in indexes),
            default=vxlan.mtu + VXLAN_OVERHEAD if vxlan else ETHERNET_MTU,
        ),
        filtered=has_bridge_netfilter(),
        ipv6=has_ipv6(),
        bridge_mtu=mtu_setting or min(outside_mtu, ETHERNET_MTU),
        physical=tuple(
            sorted(link.index for link in links.values() if _is_physical(link, addressed))
        ),
    )


def _default_route_mtu() -> int:
    """Return the default route's MTU or 0, honoring policy routing. Sends no packet."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        if probe.connect_ex((_ANY_OUTSIDE_ADDRESS, 9)):
            return 0
        return probe.getsockopt(socket.IPPROTO_IP, _IP_MTU)


def _is_physical(link: rt.Link, addressed: Collection[int]) -> bool:
    """Whether a link connects to other machines, unlike bridges, tunnels and containers' links.

    In a host that is itself a container (LXC), a veth device counts as physical.
    """
    if link.kind == "veth":
        return link.index in addressed and not link.name.startswith("veth")
    return link.kind in _PHYSICAL_KINDS and link.name != "lo"
