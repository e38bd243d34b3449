"""Networks that `shoal sandbox` has no flag for. A host's power cut undoes the changes."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

from shoal.cli.sandbox.plan import HostPlan, SandboxPlan
from shoal.model.mesh import DEFAULT_MESH_PORT


def ip(netns: str, *commands: str) -> None:
    subprocess.run(
        ["ip", "-n", netns, "-batch", "-"], input="\n".join(commands), text=True, check=True
    )


def nft(netns: str, script: str) -> None:
    command = ["nsenter", f"--net=/run/netns/{netns}", "nft", "-f", "-"]
    subprocess.run(command, input=script + "\n", text=True, check=True)


def outer_netns(host: HostPlan) -> str:
    """Return the namespace whose `eth0` is on the bridge: the router's, or the host's own."""
    return host.router_netns if host.is_behind_nat else host.netns


def keep_source_ports(host: HostPlan) -> None:
    """Make the host's router keep source ports, as most do. By default it is symmetric."""
    nft(host.router_netns, 'insert rule ip router postrouting oifname "eth0" masquerade')


def map_one_to_one(host: HostPlan) -> None:
    """Make the host's router forward all ports to it, like the 1:1 NAT of a cloud."""
    keep_source_ports(host)
    nft(
        host.router_netns,
        f"""table ip router {{
          chain one_to_one {{
            type nat hook prerouting priority -100;
            iifname "eth0" dnat to {host.address}
          }}
        }}""",
    )


def ipv6_address(host: HostPlan) -> str:
    return f"2001:db8:77:{host.subnet}::{host.number}"


def add_ipv6(host: HostPlan) -> None:
    """Give a host that has no router an IPv6 address on the bridge."""
    ip(host.netns, f"address add {ipv6_address(host)}/64 dev eth0 nodad")


def make_ipv6_only(host: HostPlan) -> None:
    add_ipv6(host)
    ip(host.netns, f"address del {host.address}/24 dev eth0")


def change_public_address(host: HostPlan, address: str) -> None:
    """Give the host's router another address. It forgets its NAT mappings."""
    ip(host.router_netns, "address flush dev eth0 scope global")
    ip(host.router_netns, f"address add {address}/24 dev eth0")


def set_outer_mtu(plan: SandboxPlan, mtu: int) -> None:
    """Set the MTU of all links to the bridge. Behind a router, the LAN keeps 1500."""
    for host in plan.hosts:
        ip(outer_netns(host), f"link set eth0 mtu {mtu}")


@contextmanager
def mtu_hole(plan: SandboxPlan, one: str, other: str, largest: int = 1280) -> Iterator[None]:
    """Silently drop IPv4 packets above a size between two hosts, without an ICMP error."""
    ends = [outer_netns(plan.host(name)) for name in (one, other)]
    pair = f'{{ "{one}", "{other}" }}'
    for netns in ends:  # the bridge must see single packets, not batches of them
        ip(netns, "link set eth0 gso_max_segs 1")
    chain = "type filter hook forward priority 0;"
    rule = f"iifname {pair} oifname {pair} ip length > {largest} drop"
    nft(plan.link_netns, f"table bridge hole {{ chain forward {{ {chain} {rule}; }}; }}")
    try:
        yield
    finally:
        nft(plan.link_netns, "delete table bridge hole")
        for netns in ends:
            ip(netns, "link set eth0 gso_max_segs 65535")


@contextmanager
def closed_udp_port(host: HostPlan, port: int = DEFAULT_MESH_PORT) -> Iterator[None]:
    """Close a UDP port as a stateful firewall does: only responses to the host get in."""
    chain = "type filter hook input priority 0;"
    rule = f'iifname "eth0" udp dport {port} ct direction original drop'
    nft(host.netns, f"table inet closed {{ chain input {{ {chain} {rule}; }}; }}")
    try:
        yield
    finally:
        nft(host.netns, "delete table inet closed")
