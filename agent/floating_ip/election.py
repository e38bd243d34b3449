"""keepalived's configuration, and the VRRP priority of this node. Pure.

A node with a higher priority takes the address from the holder, which keeps it until then. The
priorities are in bands, so that this happens only if the holder is unfit and the other is not,
or if the other outbids a node that is down (`agent.floating_ip.peers`).
"""

import re
from bisect import bisect
from ipaddress import IPv4Address

from shoal.common.cluster.host_addresses import FLOATING_SUFFIX
from shoal.model.errors import Unavailable
from shoal.model.ingress.floating_ip import Candidate, FloatingPlan, Role

DIRECTORY = "/etc/keepalived"
CONFIG_FILE, PRIORITY_FILE = "keepalived.conf", "priority"
TRACKED = "tracked"
"""The subdirectory in which keepalived watches the priority file."""
ADVERT_SECONDS, MISSED_ADVERTS = 0.25, 6
"""Many short intervals, so that a lossy link does not move the address."""
SILENT_SECONDS = ADVERT_SECONDS * MISSED_ADVERTS
VRRP = 112

UNFIT_HOLDER, HOLDER, _HIGHEST = 50, 200, 254
_UNFIT_STANDBY, _STANDBY = range(2, UNFIT_HOLDER), range(60, HOLDER - 9)
_SENIORITY_SECONDS = (5, 20, 60, 300, 1800)
"""After a split, the node that has held the address longer keeps it."""
_BASE, _FAULT = 1, -254
_UNQUOTABLE = re.compile(r'["\\]|\$[{_]')
"""Even in quotes, keepalived or nft take these for syntax."""


def router_id(address: str) -> int:
    """Return a VRRP ID that no other address of the same /24 has.

    >>> router_id("192.168.1.50") == router_id("192.168.1.51")
    False
    """
    return int(IPv4Address(address)) % 255 + 1


def peers_of(plan: FloatingPlan) -> list[Candidate]:
    return [peer for index, peer in enumerate(plan.candidates) if index != plan.own]


def priority(plan: FloatingPlan, role: Role, *, is_fit: bool, seconds: float) -> int:
    """Return the priority after `seconds` in a role; 0 keeps the node out of the election."""
    if role is Role.HOLDER:
        return HOLDER + bisect(_SENIORITY_SECONDS, seconds) if is_fit else UNFIT_HOLDER
    if role is not Role.STANDBY or plan.own is None:
        return 0
    # Far apart, because the difference in priority is the head start in a takeover.
    band = _STANDBY if is_fit else _UNFIT_STANDBY
    return band[-1 - plan.own * len(band) // len(plan.candidates)]


def outbidding(own: int, other: int) -> int:
    """Return a fit node's priority, raised above that of another node."""
    return own and min(max(own, other + 1), _HIGHEST)


def priority_file(value: int) -> str:
    """Return the number that keepalived adds to the configured priority."""
    return f"{value - _BASE if value else _FAULT}\n"


def configuration(plan: FloatingPlan, own: Candidate, *, lan: str, vrrp: str) -> str:
    """Return keepalived's file. `lan` and `vrrp` are interfaces, for address and adverts."""
    peers = [peer.vrrp_address for peer in peers_of(plan)]
    label = lan.encode()[: 15 - len(FLOATING_SUFFIX)].decode(errors="ignore") + FLOATING_SUFFIX
    return f"""\
global_defs {{
    vrrp_version 3
    vrrp_garp_master_refresh 10
    vrrp_garp_master_delay 1
    vrrp_higher_prio_send_advert true
    dynamic_interfaces
    max_auto_priority -1
}}
track_file agent {{
    file {DIRECTORY}/{TRACKED}/{PRIORITY_FILE}
    weight 1
}}
vrrp_instance floating_ip {{
    state BACKUP
    interface {_quoted(vrrp)}
    virtual_router_id {router_id(plan.address)}
    priority {_BASE}
    advert_int {ADVERT_SECONDS}
    down_timer_adverts {MISSED_ADVERTS}
    unicast_src_ip {IPv4Address(own.vrrp_address)}
    check_unicast_src
    unicast_peer {{
{_lines(peers or [own.vrrp_address])}
    }}
    virtual_ipaddress {{
        {IPv4Address(plan.address)}/32 dev {_quoted(lan)} label {_quoted(label)}
    }}
    track_file {{
        agent
    }}
}}
"""


def _quoted(interface: str) -> str:
    if found := _UNQUOTABLE.search(interface):
        raise Unavailable(
            f"keepalived cannot use the network interface {interface}: rename it without"
            f" `{found[0]}`"
        )
    return f'"{interface}"'


def _lines(addresses: list[str]) -> str:
    return "\n".join(f"        {IPv4Address(address)}" for address in addresses)
