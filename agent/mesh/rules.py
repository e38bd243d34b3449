"""Writes the mesh's nftables table as text: the guards and the relay. Pure.

The guards keep mesh addresses on the mesh's device, and Shoal's ports closed to everything but
the mesh and loopback. They only drop packets, so no other table can undo them.

A relay passes on WireGuard packets that arrive inside the mesh at the port of another host
(`relay_port`), as if they came from the port of their sender. It rewrites each packet without
connection tracking: a tracked flow would keep its first translation, or the lack of one, for as
long as the two hosts keep sending.
"""

from collections.abc import Collection, Iterable, Mapping

import msgspec

from agent.mesh.relay_blocks import RelayBlocks
from agent.network.link_plan import KernelNames
from shoal.model.api.mesh import MeshMembership
from shoal.model.mesh import relay_port


class Guarded(msgspec.Struct, frozen=True, kw_only=True):
    """What the guards depend on, besides the membership.

    Attributes:
        tcp_ports: this host's ports of manager, etcd and agent.
        join_port: its port for joining hosts, which the topology can open.
        vxlan_port: the cluster's data path port.
        is_vxlan_port_shared: another program's VXLAN device uses that port too. The host's
            table then protects Shoal's own VNIs.
        named_bridges: interface indexes of container bridges with a name chosen by the user.
    """

    tcp_ports: tuple[int, ...]
    join_port: int
    vxlan_port: int
    is_vxlan_port_shared: bool = False
    named_bridges: tuple[int, ...] = ()


def ruleset(
    names: KernelNames,
    membership: MeshMembership,
    guarded: Guarded,
    blocks: RelayBlocks,
) -> str:
    """Return nft commands that replace the table in one transaction."""
    chains = _guards(names, membership, guarded) | _relay(names, membership, blocks.not_to)
    chains |= _ignored(names, membership, blocks.not_from)
    lines = [removal(names), f"table inet {names.mesh_table} {{"]
    for name, rules in chains.items():
        lines += [f"chain {name} {{", *rules, "}"]
    return "\n".join((*lines, "}", ""))


def removal(names: KernelNames) -> str:
    """Return nft commands that delete the table if it exists."""
    return f"add table inet {names.mesh_table}\ndelete table inet {names.mesh_table}"


def _guards(
    names: KernelNames, membership: MeshMembership, guarded: Guarded
) -> dict[str, list[str]]:
    mesh, topology = f'"{names.mesh}"', membership.topology
    subnet, overlays = topology.subnet, f'"{names.overlay_bridges}"'
    all_ports = (*guarded.tcp_ports, guarded.join_port)
    closed = guarded.tcp_ports if topology.is_join_port_open else all_ports
    mesh_ports = {guarded.vxlan_port}
    for peer in topology.peers:
        mesh_ports |= {peer.port, relay_port(subnet, peer.address)}
    vxlan = f"udp dport {guarded.vxlan_port} counter drop"
    return {
        "addresses": [
            "type filter hook prerouting priority -310;",
            'iifname "lo" accept',
            # with bridge netfilter, frames inside an overlay network pass here
            f"iifname {overlays} accept",
            # peers may not use this host as a router
            f"iifname {mesh} ip daddr {membership.address} accept",
            f"iifname {mesh} counter drop",
            f"ip saddr {subnet} counter drop",
            f'iifname "{names.prefix}-*" accept',
            *(f"iif {index} accept" for index in guarded.named_bridges),
            f"ip daddr {subnet} counter drop",
        ],
        "input": [
            "type filter hook input priority -310;",
            f"iifname {mesh} icmp type redirect drop",
            f'iifname {{ "lo", {mesh} }} accept',
            f"tcp dport {_set(closed)} counter drop",
            *(() if guarded.is_vxlan_port_shared else (vxlan,)),
        ],
        # A container's packets get this host's mesh address, so the peer cannot tell.
        "containers": [
            "type filter hook forward priority -310;",
            f"oifname != {mesh} accept",
            # `ct` also makes the kernel reassemble fragments before the relay reads their ports
            f"iifname {mesh} ct state untracked accept",
            f"iifname {mesh} counter drop",
            "ct direction reply accept",
            f"tcp dport {_set(all_ports)} counter drop",
            f"udp dport {_set(mesh_ports)} counter drop",
        ],
        # The `unreachable` route does not cover policy routing or a more specific route.
        "leaks": [
            "type filter hook postrouting priority 310;",
            f"oifname {mesh} icmp type redirect drop",
            f'oifname {{ "lo", {mesh} }} accept',
            f"oifname {overlays} accept",
            f"ip daddr {subnet} counter drop",
        ],
    }


def _relay(
    names: KernelNames, membership: MeshMembership, not_relayed_to: Collection[str]
) -> dict[str, list[str]]:
    mesh, subnet, own = f'"{names.mesh}"', membership.topology.subnet, membership.address
    others = {
        relay_port(subnet, peer.address): peer
        for peer in membership.topology.peers
        if peer.address != own
    }
    if not others or not membership.own_peer.allows_relay:
        return {}
    addresses = _map({port: peer.address for port, peer in others.items()})
    ports = _map({peer.address: peer.port for peer in others.values()})
    relay_ports = _map({peer.address: port for port, peer in others.items()})
    # Only WireGuard's packets: a reply to a container may arrive at a relay port by chance.
    senders = _set(f"{peer.address} . {peer.port}" for peer in others.values())
    return {
        "relay_destination": [
            "type filter hook prerouting priority -305;",
            (
                f"iifname {mesh} ip saddr . udp sport {senders} udp dport {_set(others)}"
                f" counter notrack ip daddr set udp dport map {addresses}"
                f" udp dport set ip daddr map {ports}"
            ),
        ],
        # After routing, which would refuse a packet that arrives with a local source address.
        "relay_source": [
            "type filter hook forward priority -305;",
            *(
                f"iifname {mesh} ip daddr {peer} counter drop"
                for peer in sorted(not_relayed_to)
            ),
            (
                f"iifname {mesh} oifname {mesh}"
                f" udp sport set ip saddr map {relay_ports} ip saddr set {own}"
            ),
        ],
    }


def _ignored(
    names: KernelNames, membership: MeshMembership, senders: Collection[str]
) -> dict[str, list[str]]:
    if not senders:
        return {}
    ports = _set(relay_port(membership.topology.subnet, sender) for sender in senders)
    port = membership.own_peer.port
    return {
        "ignored_relays": [
            "type filter hook input priority -305;",
            f'iifname "{names.mesh}" udp sport {ports} udp dport {port} drop',
        ]
    }


def _set(members: Iterable[int] | Iterable[str]) -> str:
    return f"{{ {', '.join(sorted(set(map(str, members))))} }}"


def _map(entries: Mapping[int, str] | Mapping[str, int]) -> str:
    return _set(f"{key} : {value}" for key, value in entries.items())
