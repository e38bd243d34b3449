"""Kernel settings under /proc/sys/net that the host's network needs.

Most of them send no event when somebody changes them, so every repair sets them again. They
apply to the network namespace of the calling thread.
"""

from collections.abc import Collection
from pathlib import Path

from agent.network.link_plan import LinkPlan

_NET = Path("/proc/sys/net")
_DEFAULT_TIMEOUTS = {"syn_sent": "120", "close": "10"}


def has_bridge_netfilter() -> bool:
    """Whether frames between the ports of any bridge pass the host's firewall rules."""
    setting = _NET / "bridge/bridge-nf-call-iptables"
    return setting.exists() and setting.read_text().strip() == "1"


def has_ipv6() -> bool:
    """Whether this kernel has IPv6."""
    return (_NET / "ipv6").exists()


def loosen_reverse_path_filter(device: str) -> None:
    """Accept packets on this device even if the answers leave by another one.

    While a WireGuard key is changed, the two directions between hosts may use different
    devices.
    """
    _set(_NET / "ipv4/conf" / device / "rp_filter", "2")


def shorten_conntrack_timeouts() -> None:
    """Forget a connection that is not answered, or was reset, after a second.

    The virtual IP then leads the next try from that port to another backend. The kernel's
    defaults would keep it at one whose host may be lost. A value that the user set is kept.
    """
    for state, default in _DEFAULT_TIMEOUTS.items():
        seconds = _NET / f"netfilter/nf_conntrack_tcp_timeout_{state}"
        if seconds.read_text().strip() == default:
            seconds.write_text("1")


def set_sysctls(plan: LinkPlan, links: Collection[str]) -> None:
    """Turn on forwarding and let 127.0.0.1 reach published ports (`input` rules guard it)."""
    gateways = [bridge.name for bridge in plan.bridges if bridge.addresses]
    routed = {name for name, entries in plan.entries.items() if not entries.in_bridge_fdb}
    _set(_NET / "ipv4/ip_forward", "1")
    for device in (*gateways, *sorted(routed)):
        _set(_NET / "ipv4/conf" / device / "route_localnet", "1")
    with_ipv6 = [
        bridge.name
        for bridge in plan.bridges
        if any(":" in address for address in bridge.addresses)
    ]
    if with_ipv6:
        for device in (*with_ipv6, *sorted(routed)):
            _set(_NET / "ipv6/conf" / device / "disable_ipv6", "0")
            _set(_NET / "ipv6/conf" / device / "accept_ra", "0")
        _forward_ipv6({*links} - {*with_ipv6, *routed})


def _forward_ipv6(uplinks: Collection[str]) -> None:
    """Forward IPv6 but keep accepting router advertisements, which that would turn off."""
    forwarding = _NET / "ipv6/conf/all/forwarding"
    if forwarding.read_text().strip() != "0":
        return
    for device in uplinks:
        accept_ra = _NET / "ipv6/conf" / device / "accept_ra"
        if accept_ra.exists() and accept_ra.read_text().strip() == "1":
            accept_ra.write_text("2")
    forwarding.write_text("1")


def _set(path: Path, value: str) -> None:
    if path.read_text().strip() != value:
        path.write_text(value)
