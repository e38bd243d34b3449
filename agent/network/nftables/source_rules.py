"""Rules that show a container the virtual IP of a single task as that task's source address.

Packets between containers always carry task addresses. The receiver translates the source, just
as the sender translates the destination. In the table of `vip_rules`, for each IP version:

    map sources4 { type ipv4_addr : ipv4_addr }       task : virtual IP
    chain in     { type nat hook input priority 100; snat ip to ip saddr map @sources4 }
    chain seen   { type filter hook input priority 110;
                   meta l4proto != tcp ct status snat add @loose4 { ip saddr } }

Replies get the task's address back before they reach `guard`.
"""

import socket
from collections.abc import Iterator, Mapping

from agent.network.load_balancing import family, packed
from agent.network.netlink.channel import Channel, Request
from agent.network.nftables import expressions as expr
from agent.network.nftables import messages as nft
from agent.network.nftables import reading
from agent.network.nftables.vip_rules import FAMILIES, TABLE, Family, source

_IN, _SEEN = "in", "seen"
_SOURCE_TRANSLATED = 0x10

Sources = Mapping[str, str]
"""Virtual IPs by task address, both in canonical form."""


def _map_name(kind: Family) -> str:
    return f"sources{kind.number}"


def rules() -> Iterator[tuple[str, list[bytes]]]:
    """Yield the chain and expressions of every rule, in order."""
    non_tcp = [expr.load_protocol(), expr.differs(bytes([socket.IPPROTO_TCP]))]
    translated = [expr.load_ct_status(), expr.mask(_SOURCE_TRANSLATED), expr.differs(bytes(4))]
    for kind in FAMILIES.values():
        yield _IN, [*source(kind), expr.look_up(_map_name(kind)), expr.snat(kind.protocol)]
        yield _SEEN, [*non_tcp, *translated, *source(kind), expr.add_to_set(kind.non_tcp)]


def chain_requests() -> Iterator[Request]:
    """Yield requests that add the chains and their empty maps to a table that lacks them."""
    for kind in FAMILIES.values():
        address = (kind.type, kind.length)
        yield nft.add_map(TABLE, _map_name(kind), kind.number * 10 + 5, address, address)
    yield nft.add_base_chain(TABLE, _IN, "nat", nft.INPUT, 100)
    yield nft.add_base_chain(TABLE, _SEEN, "filter", nft.INPUT, 110)
    for chain, rule in rules():
        yield nft.add_rule(TABLE, chain, rule)


def change_requests(old: Sources, new: Sources) -> Iterator[Request]:
    """Yield requests that turn the maps' elements from `old` into `new`."""
    removed, added = old.items() - new.items(), new.items() - old.items()
    for number, kind in FAMILIES.items():
        keys = [packed(task) for task, _ in removed if family(task) == number]
        yield from nft.delete_elements(TABLE, _map_name(kind), keys)
        elements = [
            (packed(task), nft.value_data(packed(virtual_ip)))
            for task, virtual_ip in added
            if family(task) == number
        ]
        yield from nft.add_elements(TABLE, _map_name(kind), elements)


def read_sources(channel: Channel) -> dict[str, str]:
    """Return the maps' elements; raise OSError (ENOENT) if a map is missing."""
    return {
        socket.inet_ntop(kind.protocol, key): socket.inet_ntop(
            kind.protocol, reading.read_value(data)
        )
        for kind in FAMILIES.values()
        for key, data in reading.read_elements(channel, TABLE, _map_name(kind))
    }
