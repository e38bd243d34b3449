"""Lets the connections of the previous holder finish after the address has moved.

Their packets now arrive at the new holder, which would reset them. It passes them on unchanged
instead, and the previous holder's connection tracking still leads them to Traefik. The kernel
learns the previous holder from its last adverts, so this needs neither a manager nor an agent.
"""

from ipaddress import IPv4Address

from agent.floating_ip.election import HOLDER, VRRP, peers_of, router_id
from agent.network.link_plan import KernelNames
from shoal.common.linux.programs import run_program
from shoal.model.errors import Unavailable
from shoal.model.ingress.floating_ip import Candidate, FloatingPlan

_SECONDS = 120
_HOPS = 4
"""The TTL of a packet that was passed on. A node that does not know it drops it."""


def rules(names: KernelNames, plan: FloatingPlan, own: Candidate, interface: str) -> str:
    """Return nft commands that replace the rules, and keep what the sets have learned."""
    table, address = _table(names), IPv4Address(plan.address)
    # A node without peers has to name itself as one, or keepalived would use multicast.
    adverts = [f"ip saddr {IPv4Address(own.vrrp_address)} ip protocol {VRRP} drop"]
    sets, copies, drops = [], [], []
    for peer in peers_of(plan):
        source, lan = IPv4Address(peer.vrrp_address), IPv4Address(peer.lan_address)
        # A set with one possible element is a flag with a timeout.
        flag = f"gave_way_{int(lan):08x}"
        sets.append(
            f"add set {table} {flag} {{ type inet_proto; flags dynamic, timeout; size 8;"
            f" timeout {_SECONDS}s; }}"
        )
        advert = f"ip saddr {source} ip protocol {VRRP} @th,8,8 {router_id(plan.address)}"
        if peer.vrrp_address in plan.down:  # it is outbid, whatever its priority
            adverts.append(f"{advert} update @{flag} {{ ip protocol }}")
        else:
            adverts.append(f"{advert} @th,16,8 < {HOLDER} update @{flag} {{ ip protocol }}")
            adverts.append(f"{advert} @th,16,8 >= {HOLDER} delete @{flag} {{ ip protocol }}")
        is_set = f"ip protocol & 0 | {VRRP} @{flag}"
        copies.append(f'{is_set} ip ttl set {_HOPS + 1} dup to {lan} device "{interface}"')
        drops.append(f"{is_set} drop")
    unknown = (
        f'iifname "{interface}" ip daddr {address} tcp flags & syn == 0 ct state new,invalid'
    )
    chains = {
        "earlier_holders": ("", [*copies, *drops]),
        "adverts": ("{ type filter hook input priority -300; }", adverts),
        # After connection tracking, and before the published ports.
        "unknown_connections": (
            "{ type filter hook prerouting priority -150; }",
            [
                f"{unknown} fib daddr type != local drop",
                # Two nodes have the address for a moment, and a copy may be for a third.
                f"{unknown} ip ttl <= {_HOPS} drop",
                f"{unknown} jump earlier_holders",
            ],
        ),
    }
    lines = [f"add table {table}", *sets]
    for chain, (hook, chain_rules) in chains.items():
        lines += [f"add chain {table} {chain} {hook}", f"flush chain {table} {chain}"]
        lines += [f"add rule {table} {chain} {rule}" for rule in chain_rules]
    return "\n".join((*lines, ""))


def removal(names: KernelNames) -> str:
    return f"add table {_table(names)}\ndelete table {_table(names)}\n"


def apply(commands: str) -> None:
    """Run nft commands in one transaction. Blocking."""
    result = run_program(("nft", "-f", "-"), commands)
    if result.status:
        raise Unavailable(f"nft has refused the rules of the floating IP: {result.output}")


def _table(names: KernelNames) -> str:
    return f"ip {names.table}_floating"
