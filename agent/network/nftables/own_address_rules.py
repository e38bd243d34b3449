"""Rules for a task whose interface has its service's virtual IP instead of its own address.

The virtual IP never leaves the container, so no other host needs to know where it is:

    chain arriving { type nat hook prerouting priority -90; ip daddr TASK dnat to VIRTUAL }
    chain local    { type nat hook output priority -90; ip daddr TASK dnat to VIRTUAL }
    chain leaving  { type nat hook postrouting priority 90;
                     oifname eth0 ip saddr VIRTUAL snat to TASK
                     oifname eth0 iif != 0 snat to TASK }

The last rule is for a container that routes, such as a VPN server: its own `masquerade` would
choose the virtual IP. `container_rules` sends the messages.
"""

from collections.abc import Iterator, Sequence

from agent.network.desired_state import Interface
from agent.network.load_balancing import family, packed
from agent.network.netlink.channel import Channel, Request
from agent.network.nftables import expressions as expr
from agent.network.nftables import messages as nft
from agent.network.nftables import reading
from agent.network.nftables.vip_rules import FAMILIES, destination, source

TABLE = "shoal_address"
_ARRIVING, _LOCAL, _LEAVING = "arriving", "local", "leaving"
_HOOKS = {
    _ARRIVING: (nft.PREROUTING, -90),
    _LOCAL: (nft.OUTPUT, -90),
    _LEAVING: (nft.POSTROUTING, 90),
}
"""Hook and priority of each chain."""


def missing_requests(channel: Channel, interfaces: Sequence[Interface]) -> list[Request]:
    """Return requests that recreate the table; none if it is intact or not needed."""
    wanted = list(_rules(interfaces))
    if not wanted or reading.has_rules(channel, TABLE, wanted):
        return []
    return [
        *(nft.add_table(TABLE), nft.delete_table(TABLE), nft.add_table(TABLE)),
        *(nft.add_base_chain(TABLE, chain, "nat", *hook) for chain, hook in _HOOKS.items()),
        *(nft.add_rule(TABLE, chain, rule) for chain, rule in wanted),
    ]


def _rules(interfaces: Sequence[Interface]) -> Iterator[tuple[str, list[bytes]]]:
    for interface in interfaces:
        leaves = [expr.load_output_name(), expr.equals_name(interface.name)]
        for task, virtual_ip in interface.replaced.items():
            kind = FAMILIES[family(task)]
            to_task = [*destination(kind), expr.equals(packed(task))]
            inward = [*to_task, expr.load_value(packed(virtual_ip)), expr.dnat(kind.protocol)]
            yield _ARRIVING, inward
            yield _LOCAL, inward
            outward = [expr.load_value(packed(task)), expr.snat(kind.protocol)]
            yield _LEAVING, [*leaves, *source(kind), expr.equals(packed(virtual_ip)), *outward]
            of_family = [expr.load_family(), expr.equals(bytes([kind.protocol]))]
            forwarded = [expr.load_input_index(), expr.differs(bytes(4))]
            yield _LEAVING, [*leaves, *of_family, *forwarded, *outward]
