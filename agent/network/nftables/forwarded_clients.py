"""Rules that keep a client whose address is lost from looking private to a task. Pure.

A node that forwards a published port must replace the client's address with one from its own
subnet, so that replies return the same way. Programs trust such private addresses. So the node
*marks* an outside client by using the first address of its subnet, which no interface has. The
task's node then replaces that mark with an address from `HIDDEN_CLIENTS`:

    client 203.0.113.5 -> forwarding node -> 10.64.4.0 -> task's node -> 192.88.99.201 -> task

Neither step needs a route, or anything from the other node. The userland proxy marks its
outside clients by connecting from `PROXIED_SOURCE`.
"""

from collections.abc import Iterator
from ipaddress import ip_address, ip_network

from agent.network.desired_state import PROXIED_SOURCE, GatewayNetwork
from agent.network.link_plan import gateway_of, ipv6_of, ipv6_subnet_of
from shoal.model.assignment import HIDDEN_CLIENTS, PROXIED_CLIENTS

MARK_SETS = {
    "marks4": "set marks4 { type ipv4_addr; }",
    "marks6": "set marks6 { type ipv6_addr; }",
}
_HIDDEN4, _HIDDEN6 = map(ip_network, HIDDEN_CLIENTS)
# `persistent` gives all clients of one forwarding node the same address
_HIDE4 = f"snat ip to {ip_address(PROXIED_CLIENTS) + 1}-{_HIDDEN4[-2]} persistent"
_HIDE6 = f"snat ip6 to {_HIDDEN6[1]}-{_HIDDEN6[-2]} persistent"

NO_CALLS_BACK = (f"ip daddr {_HIDDEN4} drop", f"ip6 daddr {_HIDDEN6} drop")
"""Keeps a task's packets to a client that conntrack does not know off the internet."""


def peer_marks(network: GatewayNetwork | None) -> dict[str, tuple[str, ...]]:
    """Return the elements of `MARK_SETS`: the addresses by which other nodes mark clients."""
    if network is None:
        return dict.fromkeys(MARK_SETS, ())
    marks = sorted({_mark_of(peer.subnet) for peer in network.peers})
    marks6 = (ipv6_of(network.prefix6, mark) for mark in marks if network.prefix6)
    return {"marks4": tuple(marks), "marks6": tuple(marks6)}


def source_rules(vxlan: str, ours: str, network: GatewayNetwork | None) -> Iterator[str]:
    """Yield the first rules of `postrouting`; `ours` are the links of all containers."""
    if network is not None:
        mark, gateway = _mark_of(network.subnet), gateway_of(network.subnet)
        yield f"oifname {vxlan} ip saddr {PROXIED_SOURCE} snat ip to {mark}"
        yield from _forwarding(vxlan, ours, "ip", network.subnet, gateway, mark)
        yield f"ip saddr @marks4 {_HIDE4}"
        if prefix := network.prefix6:
            subnet = ipv6_subnet_of(prefix, network.subnet)
            gateway, mark = ipv6_of(prefix, gateway), ipv6_of(prefix, mark)
            yield from _forwarding(vxlan, ours, "ip6", subnet, gateway, mark)
            yield f"ip6 saddr @marks6 {_HIDE6}"
    yield f"oifname {ours} ip saddr {PROXIED_SOURCE} snat ip to {PROXIED_CLIENTS}"


def _forwarding(
    vxlan: str, ours: str, family: str, subnet: str, gateway: str, mark: str
) -> Iterator[str]:
    """Tasks keep their addresses. The host and its other containers are no outside clients."""
    forwarded = f"oifname {vxlan} ct status dnat {family} saddr != {subnet}"
    yield f"{forwarded} iifname {ours} snat {family} to {gateway}"
    yield f"{forwarded} fib saddr type local snat {family} to {gateway}"
    yield f"{forwarded} snat {family} to {mark}"


def _mark_of(subnet: str) -> str:
    return subnet.partition("/")[0]
