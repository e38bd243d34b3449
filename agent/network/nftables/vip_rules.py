"""Rules for virtual IPs in a container's nftables table, as netlink messages.

    set virtual4  { type ipv4_addr }                  all virtual IPs
    map sizes4    { type ipv4_addr : mark }           virtual IP : half and number of backends
    map picks4    { type mark : verdict }             half and number : goto pick4_0_3
    map backends4 { type ipv4_addr . mark : ipv4_addr }     virtual IP . number : backend
    chain out     { type nat hook output priority -100; ip daddr @virtual4 goto choose4 }
    set loose4    { type ipv4_addr; flags dynamic }   virtual IPs with flows other than TCP
    chain choose4 { meta l4proto != tcp add @loose4 { ip daddr };
                    ct mark set ip daddr map @sizes4; ct mark vmap @picks4 }
    chain pick4_0_3 { ct mark set numgen random mod 3;
                      dnat ip to ip daddr . ct mark map @backends4 }
    chain guard   { type filter hook output priority 0; ct status dnat accept;
                    ip daddr @virtual4 goto refuse }
    chain refuse  { meta l4proto tcp reject with tcp reset; reject }

IPv6 has the same rules. A service only adds elements, so a change costs the same with ten
services as with a thousand. The first service with a new number of backends also adds a chain
(the kernel checks the whole table for a new rule or an element with a verdict). The
connection's mark carries the number from rule to rule, because nftables before 1.1 crashes when
it lists a map of a map. Ports do not matter: all protocols pass, including ping. A virtual IP
without backends goes to `refuse`. One that holds connections has the number `HELD`, whose chain
drops TCP packets first.

**`ct status dnat accept` must never be removed**: the kernel tracks connections only while a
rule needs it. Without that rule, removing the last service would reset all established
connections. For the same reason, the table may only be deleted and created again in one
transaction. `container_rules` sends the messages.
"""

import socket
import struct
from collections.abc import Iterable, Iterator, Sequence

import msgspec

from agent.network.load_balancing import MAX_BACKENDS, VipChange, VipState, family, packed
from agent.network.netlink.channel import Request
from agent.network.nftables import expressions as expr
from agent.network.nftables import messages as nft

TABLE = "shoal"
_OUT, _GUARD, _REFUSE = "out", "guard", "refuse"
_NAT_PRIORITY = -100
TRANSLATED = 0x20
_TYPE_BITS = 6
HELD = 0xFFFF

PickChain = tuple[int, int, int]
"""Identifies a load balancing chain: IP version, active half of `backends`, backend count."""


class Family(msgspec.Struct, frozen=True, kw_only=True):
    """Constants and names for IPv4 or IPv6."""

    number: int
    protocol: int
    type: int
    length: int
    destination: int

    @property
    def virtual(self) -> str:
        """Return the name of the set of all virtual IPs."""
        return f"virtual{self.number}"

    @property
    def non_tcp(self) -> str:
        """Return the name of the set of virtual IPs that have had non-TCP flows."""
        return f"loose{self.number}"

    @property
    def choose(self) -> str:
        """Return the name of the chain that handles all virtual IPs."""
        return f"choose{self.number}"

    @property
    def sizes(self) -> str:
        """Return the name of the map from virtual IP to backend count."""
        return f"sizes{self.number}"

    @property
    def backends(self) -> str:
        """Return the name of the map of all backends."""
        return f"backends{self.number}"

    @property
    def picks(self) -> str:
        """Return the name of the map from backend count to load balancing chain."""
        return f"picks{self.number}"


FAMILIES = {
    4: Family(
        number=4, protocol=socket.AF_INET, type=7, length=4, destination=expr.IPV4_DESTINATION
    ),
    6: Family(
        number=6, protocol=socket.AF_INET6, type=8, length=16, destination=expr.IPV6_DESTINATION
    ),
}


def replacement(vips: Sequence[VipState]) -> list[Request]:
    """Return requests that recreate the table from scratch."""
    requests = [nft.add_table(TABLE), nft.delete_table(TABLE), nft.add_table(TABLE)]
    mark = (nft.MARK, 4)
    for kind in FAMILIES.values():
        address = (kind.type, kind.length)
        both = (kind.type << _TYPE_BITS | nft.MARK, kind.length + 4)
        base = kind.number * 10
        requests += [
            nft.add_map(TABLE, kind.sizes, base, address, mark),
            nft.add_map(TABLE, kind.backends, base + 1, both, address),
            nft.add_verdict_map(TABLE, kind.picks, base + 2, mark),
            nft.add_set(TABLE, kind.virtual, base + 3, address),
            nft.add_dynamic_set(TABLE, kind.non_tcp, base + 4, address),
            nft.add_chain(TABLE, kind.choose),
        ]
    requests += [
        nft.add_chain(TABLE, _REFUSE),
        nft.add_base_chain(TABLE, _OUT, "nat", nft.OUTPUT, _NAT_PRIORITY),
        nft.add_base_chain(TABLE, _GUARD, "filter", nft.OUTPUT, 0),
    ]
    requests += [nft.add_rule(TABLE, chain, rule) for chain, rule in _fixed_rules()]
    requests += pick_chain_requests(pick_chains_for(vips))
    return requests + change_requests([VipChange(None, vip) for vip in vips])


def pick_chains_for(vips: Iterable[VipState]) -> set[PickChain]:
    """Return the load balancing chains that these virtual IPs need."""
    return {(family(vip.address), vip.half, _count(vip)) for vip in vips if _count(vip)}


def _count(vip: VipState) -> int:
    return HELD if vip.held else len(vip.backends)


def change_requests(changes: Sequence[VipChange]) -> list[Request]:
    """Return requests that apply virtual IP changes; their chains must exist."""
    requests: list[Request] = []
    by_family: dict[int, list[VipChange]] = {4: [], 6: []}
    for change in changes:
        vip = change.new or change.old
        if vip is not None:
            by_family[family(vip.address)].append(change)
    for number, own in by_family.items():
        requests += _family_requests(FAMILIES[number], own)
    return requests


def pick_chain_requests(picks: Iterable[PickChain]) -> list[Request]:
    """Return requests that create load balancing chains; commit them before use.

    Within one transaction, a packet in flight could still find a chain empty.
    """
    return [request for pick in sorted(picks) for request in _pick_chain_requests(pick)]


def _pick_chain_requests(pick: PickChain) -> Iterator[Request]:
    number, half, count = pick
    chain = chain_name(pick)
    yield nft.add_chain(TABLE, chain)
    for rule in _pick_rules(pick):
        yield nft.add_rule(TABLE, chain, rule)
    element = (_size(half, count), nft.goto_data(chain))
    yield from nft.add_elements(TABLE, FAMILIES[number].picks, [element])


def _family_requests(kind: Family, changes: Sequence[VipChange]) -> Iterator[Request]:
    old = [change.old for change in changes if change.old is not None]
    new = [change.new for change in changes if change.new is not None]
    removed = [
        packed(change.old.address) for change in changes if change.old and not change.new
    ]
    added = [
        (packed(change.new.address), b"") for change in changes if change.new and not change.old
    ]
    yield from nft.delete_elements(TABLE, kind.virtual, removed)
    yield from nft.delete_elements(TABLE, kind.sizes, [packed(vip.address) for vip in old])
    yield from nft.delete_elements(TABLE, kind.backends, list(_unused(changes)))
    backends = [
        (key, nft.value_data(packed(backend)))
        for vip in new
        for key, backend in zip(
            _keys(vip, vip.half, len(vip.backends)), vip.backends, strict=True
        )
    ]
    yield from nft.add_elements(TABLE, kind.backends, backends)
    sizes = [(packed(vip.address), nft.value_data(_size(vip.half, _count(vip)))) for vip in new]
    yield from nft.add_elements(TABLE, kind.sizes, sizes)
    yield from nft.add_elements(TABLE, kind.virtual, added)


def _unused(changes: Iterable[VipChange]) -> Iterator[bytes]:
    for change in changes:
        if change.old is not None:
            yield from _keys(change.old, 1 - change.old.half, change.old.stale_backends)
            if change.new is None:
                yield from _keys(change.old, change.old.half, len(change.old.backends))


def _keys(vip: VipState, half: int, count: int) -> list[bytes]:
    address, first = packed(vip.address), half * MAX_BACKENDS
    return [address + struct.pack("=I", number) for number in range(first, first + count)]


def _size(half: int, count: int) -> bytes:
    return struct.pack("=I", half << 16 | count)


def parse_size(raw: bytes) -> tuple[int, int]:
    """Decode a `sizes` element into (active half of `backends`, backend count)."""
    both = int(struct.unpack("=I", raw)[0])
    return both >> 16, both & 0xFFFF


def chain_name(pick: PickChain) -> str:
    return "pick{}_{}_{}".format(*pick)


def parse_pick_chain(kind: Family, key: bytes, chain: str) -> PickChain:
    """Return the chain of an element of `picks`; raise ValueError for an unexpected chain."""
    half, count = parse_size(key)
    pick = (kind.number, half, count)
    if not count or chain != chain_name(pick):
        raise ValueError(f"{chain} is not as we make it")
    return pick


def _pick_rules(pick: PickChain) -> list[list[bytes]]:
    number, half, count = pick
    kind = FAMILIES[number]
    if count == HELD:
        tcp = [expr.load_protocol(), expr.equals(bytes([socket.IPPROTO_TCP]))]
        return [[*tcp, expr.verdict(expr.DROP)]]
    return [
        [expr.random_number(count, half * MAX_BACKENDS), expr.set_ct_mark()],
        [
            *destination(kind),
            expr.load_ct_mark(offset=kind.length),
            expr.look_up(kind.backends),
            expr.dnat(kind.protocol),
        ],
    ]


def _fixed_rules() -> Iterator[tuple[str, list[bytes]]]:
    tcp = expr.equals(bytes([socket.IPPROTO_TCP]))
    yield _REFUSE, [expr.load_protocol(), tcp, expr.reset_tcp()]
    yield _REFUSE, [expr.reject()]
    status = [expr.load_ct_status(), expr.mask(TRANSLATED), expr.differs(bytes(4))]
    yield _GUARD, [*status, expr.verdict(expr.ACCEPT)]
    for kind in FAMILIES.values():
        virtual = [*destination(kind), expr.is_in_set(kind.virtual)]
        yield _OUT, [*virtual, expr.goto_chain(kind.choose)]
        yield _GUARD, [*virtual, expr.goto_chain(_REFUSE)]
        non_tcp = [expr.load_protocol(), expr.differs(bytes([socket.IPPROTO_TCP]))]
        yield kind.choose, [*non_tcp, *destination(kind), expr.add_to_set(kind.non_tcp)]
        yield kind.choose, [*destination(kind), expr.look_up(kind.sizes), expr.set_ct_mark()]
        yield kind.choose, [expr.load_ct_mark(), expr.look_up_verdict(kind.picks)]


def destination(kind: Family) -> list[bytes]:
    """Load the destination address of a packet of this family."""
    return [
        expr.load_family(),
        expr.equals(bytes([kind.protocol])),
        expr.load_payload(kind.destination, kind.length),
    ]


def source(kind: Family) -> list[bytes]:
    """Load the source address, which precedes the destination in both families' headers."""
    return [
        expr.load_family(),
        expr.equals(bytes([kind.protocol])),
        expr.load_payload(kind.destination - kind.length, kind.length),
    ]


def all_rules(picks: Iterable[PickChain]) -> Iterator[tuple[str, list[bytes]]]:
    """Yield the chain and expressions of every expected rule, in order."""
    yield from _fixed_rules()
    for pick in picks:
        for rule in _pick_rules(pick):
            yield chain_name(pick), rule


def all_chains(picks: Iterable[PickChain]) -> set[str]:
    """Return every chain that should exist."""
    choosing = (kind.choose for kind in FAMILIES.values())
    return {_OUT, _GUARD, _REFUSE, *choosing, *(chain_name(pick) for pick in picks)}
