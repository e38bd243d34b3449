"""Applies virtual IPs and the DNS redirect to one container's nftables rules, and repairs them.

The table is read only at startup, and when the generation number shows that another program
changed the rules. So the cost of a change does not depend on the size of the table.
`dns.container_dns` calls it from its thread.
"""

import errno
import socket
import struct
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import lru_cache

import msgspec
import structlog

from agent.network.desired_state import RESOLVER, Interface
from agent.network.load_balancing import (
    Backends,
    VipChange,
    VipState,
    apply_changes,
    canonical,
    changed_backends,
    family,
    packed,
    parse_vip_state,
    plan_changes,
)
from agent.network.netlink.channel import Channel, Request
from agent.network.nftables import messages as nft
from agent.network.nftables import (
    own_address_rules,
    reading,
    resolver_rules,
    source_rules,
    vip_rules,
)
from agent.network.nftables.conntrack import count_flows, delete_flows
from agent.network.nftables.source_rules import Sources
from agent.network.nftables.vip_rules import Family, PickChain

_log = structlog.get_logger(__name__)
_shared_requests = lru_cache(maxsize=2)(vip_rules.change_requests)
"""A network's containers make the same change, in one half of the backends or the other."""


class _Table(msgspec.Struct):
    """The table's contents, as read or as last written.

    Attributes:
        is_complete: False if it lacks the DNS redirect and sources.
    """

    vips: dict[str, VipState]
    picks: set[PickChain]
    # COMPAT(stored 0.3): An agent before 0.4 wrote the table without them.
    is_complete: bool = True
    sources: Sources = {}

    def backends(self) -> dict[str, Backends]:
        return {address: state.target for address, state in self.vips.items()}


class ContainerRules:
    """A container's nftables table; owns `channel`, a netfilter socket in its namespace.

    A virtual IP on one of its `interfaces` is the container itself, and is not balanced.
    """

    def __init__(
        self, container: str, channel: Channel, interfaces: Sequence[Interface] = ()
    ) -> None:
        self._interfaces = interfaces
        self._own = {canonical(a) for each in interfaces for a in each.replaced.values()}
        self._sources: Sources = {}
        self._container = container
        self._channel = channel
        self._table: _Table | None = None
        self._generation = 0
        self._flows_recorded = True

    def set_sources(self, sources: Sources) -> None:
        """Set the tasks that appear under a virtual IP; `replace_all` applies the first."""
        self._sources, table = sources, self._table
        if table is None or table.sources == sources:
            return
        self._table = None  # unknown if this fails
        try:
            self._transact(list(source_rules.change_requests(table.sources, sources)))
        except OSError as error:
            if error.errno != errno.ERESTART:
                raise
            self._table = table
            self.replace_all(table.backends())
            return
        self._table = msgspec.structs.replace(table, sources=sources)
        self._delete_lost_flows((), table.sources)

    def update(self, wanted: Mapping[str, Backends | None]) -> None:
        """Change only these virtual IPs (None removes one). Call `replace_all` first."""
        table = self._table or _Table({}, set())
        todo = plan_changes(table.vips, {a: b for a, b in wanted.items() if a not in self._own})
        if not todo:
            return
        new_picks = _pick_chains_after(todo) - table.picks
        self._table = None  # unknown if this fails
        try:
            self._transact(vip_rules.pick_chain_requests(new_picks))
            self._transact(_shared_requests(todo))
        except OSError as error:
            if error.errno != errno.ERESTART:
                raise
            table.vips = apply_changes(table.vips, todo)
            self.replace_all(table.backends())
            return
        table.vips = apply_changes(table.vips, todo)
        table.picks |= new_picks
        self._table = table
        self._delete_lost_flows(todo)

    def replace_all(self, wanted: Mapping[str, Backends]) -> None:
        """Make the table hold exactly these virtual IPs, keeping correct entries."""
        wanted = {address: to for address, to in wanted.items() if address not in self._own}
        last_written = self._table or _Table({}, set())
        self._table = None
        for _ in range(5):
            self._generation = reading.read_generation(self._channel)
            found = self._read()
            before = found or last_written
            todo = plan_changes(before.vips, changed_backends(before.backends(), wanted))
            if found is not None:
                picks = found.picks | _pick_chains_after(todo)
                after = _Table(apply_changes(found.vips, todo), picks)
                requests = vip_rules.pick_chain_requests(
                    picks - found.picks
                ) + vip_rules.change_requests(todo)
            else:
                vips = apply_changes({}, plan_changes({}, wanted))
                after = _Table(vips, vip_rules.pick_chains_for(vips.values()))
                requests = vip_rules.replacement(list(vips.values()))
            adds_redirect = found is None or not found.is_complete
            if adds_redirect:
                requests += resolver_rules.chain_requests(resolver_rules.supported_chains())
                requests += source_rules.chain_requests()
            after.sources = self._sources
            requests += source_rules.change_requests(
                found.sources if found else {}, after.sources
            )
            requests += own_address_rules.missing_requests(self._channel, self._interfaces)
            try:
                self._transact(requests)
            except OSError as error:
                if error.errno != errno.ERESTART:
                    raise
                continue  # another program changed the rules meanwhile
            self._table = after
            if found is None:  # the new table has no record of earlier non-TCP flows
                self._flows_recorded = count_flows(self._channel) == 0
            if adds_redirect:
                self._delete_untranslated_queries()
            self._delete_lost_flows(todo, before.sources)
            return
        raise OSError(errno.EAGAIN, "a container's rules change all the time")

    def repair(self, wanted: Callable[[], Mapping[str, Backends]]) -> bool:
        """Restore the table if another program changed it; return whether it had."""
        if self._table is not None:
            generation = reading.read_generation(self._channel)
            if generation == self._generation:
                return False
            if self._read() == self._table and not own_address_rules.missing_requests(
                self._channel, self._interfaces
            ):
                self._generation = generation
                return False
        self.replace_all(wanted())
        _log.warning("container rules repaired", container=self._container)
        return True

    def fileno(self) -> int:
        """Return the descriptor of a socket in the container's namespace."""
        return self._channel.fileno()

    def close(self) -> None:
        """Close the channel; the rules stay as long as the namespace."""
        self._channel.close()

    def _transact(self, requests: Sequence[Request]) -> None:
        if requests:
            nft.transact(self._channel, requests, self._generation)
            self._generation += 1

    def _delete_untranslated_queries(self) -> None:
        """Make NAT apply to DNS clients whose flows are older than its rules."""
        if resolver_rules.uses_nat():
            delete_flows(self._channel, {(RESOLVER, RESOLVER)})

    def _delete_lost_flows(
        self, done: Iterable[VipChange], old_sources: Sources | None = None
    ) -> None:
        """Delete UDP and ping flows with removed backends and sources.

        A former source that is still a backend keeps its flows: its service was scaled up.
        Listing flows is slow (`conntrack`), so it is skipped if no such flow can exist.
        """
        lost = [pair for change in done for pair in change.removed_backends()]
        vips = self._table.vips if self._table is not None else {}
        lost += [
            (address, task)
            for task, address in (old_sources or {}).items() - self._sources.items()
            if address not in vips or task not in vips[address].backends
        ]
        if self._flows_recorded:
            addresses = {address for address, _ in lost}
            non_tcp = {address for address in addresses if self._has_non_tcp_flows(address)}
            lost = [pair for pair in lost if pair[0] in non_tcp]
        if lost:
            delete_flows(self._channel, set(lost))

    def _has_non_tcp_flows(self, address: str) -> bool:
        name = vip_rules.FAMILIES[family(address)].non_tcp
        return reading.has_element(self._channel, vip_rules.TABLE, name, packed(address))

    def _read(self) -> _Table | None:
        """Read the table; None unless it is exactly as this agent would write it."""
        table = _Table({}, set())
        try:
            for kind in vip_rules.FAMILIES.values():
                vips = self._read_vips(kind)
                virtual = {
                    socket.inet_ntop(kind.protocol, k) for k, _ in self._elements(kind.virtual)
                }
                if virtual != set(vips):
                    return None
                table.vips |= vips
                table.picks |= {
                    vip_rules.parse_pick_chain(kind, key, reading.read_goto(data))
                    for key, data in self._elements(kind.picks)
                }
            chains = reading.read_chains(self._channel, vip_rules.TABLE)
            vip_chains = vip_rules.all_chains(table.picks)
            table.is_complete = chains != vip_chains
            if table.is_complete:
                table.sources = source_rules.read_sources(self._channel)
        except OSError, ValueError:
            return None
        newer_rules = _newer_rules() if table.is_complete else []
        if chains != vip_chains | {chain for chain, _ in newer_rules}:
            return None
        rules = (*vip_rules.all_rules(table.picks), *newer_rules)
        if not reading.has_rules(self._channel, vip_rules.TABLE, rules):
            return None
        missing = vip_rules.pick_chains_for(table.vips.values()) - table.picks
        return None if missing else table

    def _read_vips(self, kind: Family) -> dict[str, VipState]:
        keys: defaultdict[bytes, dict[int, str]] = defaultdict(dict)
        for key, data in self._elements(kind.backends):
            number = struct.unpack_from("=I", key, kind.length)[0]
            backend = socket.inet_ntop(kind.protocol, reading.read_value(data))
            keys[key[: kind.length]][number] = backend
        vips: dict[str, VipState] = {}
        for key, data in self._elements(kind.sizes):
            address = socket.inet_ntop(kind.protocol, key)
            half, count = vip_rules.parse_size(reading.read_value(data))
            held = count == vip_rules.HELD
            state = parse_vip_state(address, half, 0 if held else count, keys.pop(key, {}))
            vips[address] = msgspec.structs.replace(state, held=held)
        if keys:
            raise ValueError(kind.backends)
        return vips

    def _elements(self, name: str) -> list[nft.Element]:
        return reading.read_elements(self._channel, vip_rules.TABLE, name)


def _newer_rules() -> list[tuple[str, list[bytes]]]:
    """Return the rules for DNS redirect and sources, each with its chain."""
    # COMPAT(stored 0.3): The table of an agent before 0.4 lacks these rules.
    dns_chains = resolver_rules.supported_chains()
    return [
        *((dns.name, list(rule)) for dns in dns_chains for rule in dns.rules),
        *source_rules.rules(),
    ]


def _pick_chains_after(done: Iterable[VipChange]) -> set[PickChain]:
    return vip_rules.pick_chains_for(change.new for change in done if change.new is not None)
