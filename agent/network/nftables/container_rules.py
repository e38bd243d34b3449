"""Applies virtual IPs and the DNS redirect to one container's nftables table, and repairs it.

The table is read only at startup, and when the generation number shows that another program
changed the rules. So the cost of a change does not depend on the size of the table.
`dns.container_dns` calls it from its thread.
"""

import errno
import socket
import struct
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence

import msgspec
import structlog

from agent.network.desired_state import RESOLVER
from agent.network.load_balancing import (
    Backends,
    VipChange,
    VipState,
    apply_changes,
    changed_backends,
    family,
    packed,
    parse_vip_state,
    plan_changes,
)
from agent.network.netlink.channel import Channel, Request
from agent.network.nftables import messages as nft
from agent.network.nftables import resolver_rules, vip_rules
from agent.network.nftables.conntrack import count_flows, delete_flows
from agent.network.nftables.vip_rules import Family, PickChain

_log = structlog.get_logger(__name__)


class _Table(msgspec.Struct):
    """The table's contents, as read or as last written.

    Attributes:
        redirects_dns: False if an agent before 0.4 wrote it.
    """

    vips: dict[str, VipState]
    picks: set[PickChain]
    redirects_dns: bool = True

    def backends(self) -> dict[str, Backends]:
        return {address: state.target for address, state in self.vips.items()}


class ContainerRules:
    """A container's nftables table; owns `channel`, a netfilter socket in its namespace."""

    def __init__(self, container: str, channel: Channel) -> None:
        self._container = container
        self._channel = channel
        self._table: _Table | None = None
        self._generation = 0
        self._flows_recorded = True

    def update(self, wanted: Mapping[str, Backends | None]) -> None:
        """Change only these virtual IPs (None removes one). Call `replace_all` first."""
        table = self._table or _Table({}, set())
        todo = plan_changes(table.vips, wanted)
        if not todo:
            return
        new_picks = _pick_chains_after(todo) - table.picks
        self._table = None  # unknown if this fails
        try:
            self._transact(vip_rules.pick_chain_requests(new_picks))
            self._transact(vip_rules.change_requests(todo))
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
        last_written = self._table or _Table({}, set())
        self._table = None
        for _ in range(5):
            self._generation = nft.read_generation(self._channel)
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
            adds_redirect = found is None or not found.redirects_dns
            if adds_redirect:
                requests += resolver_rules.chain_requests(resolver_rules.supported_chains())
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
            self._delete_lost_flows(todo)
            return
        raise OSError(errno.EAGAIN, "a container's rules change all the time")

    def repair(self, wanted: Callable[[], Mapping[str, Backends]]) -> bool:
        """Restore the table if another program changed it; return whether it had."""
        if self._table is not None:
            generation = nft.read_generation(self._channel)
            if generation == self._generation:
                return False
            if self._read() == self._table:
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
        if any(chain.kind == "nat" for chain in resolver_rules.supported_chains()):
            delete_flows(self._channel, {(RESOLVER, RESOLVER)})

    def _delete_lost_flows(self, done: Iterable[VipChange]) -> None:
        """Delete UDP and ping flows to removed backends.

        Listing flows is slow (`conntrack`), so it is skipped if no such flow can exist.
        """
        lost = [pair for change in done for pair in change.removed_backends()]
        if self._flows_recorded:
            addresses = {address for address, _ in lost}
            non_tcp = {address for address in addresses if self._has_non_tcp_flows(address)}
            lost = [pair for pair in lost if pair[0] in non_tcp]
        if lost:
            delete_flows(self._channel, set(lost))

    def _has_non_tcp_flows(self, address: str) -> bool:
        name = vip_rules.FAMILIES[family(address)].non_tcp
        return nft.has_element(self._channel, vip_rules.TABLE, name, packed(address))

    def _read(self) -> _Table | None:
        """Read the table; None unless it is exactly as this agent would write it."""
        found: defaultdict[str, list[bytes]] = defaultdict(list)
        for chain, expressions in nft.read_rules(self._channel, vip_rules.TABLE):
            found[chain].append(expressions)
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
                    vip_rules.parse_pick_chain(kind, key, nft.read_goto(data))
                    for key, data in self._elements(kind.picks)
                }
        except (OSError, ValueError):
            return None
        chains = nft.read_chains(self._channel, vip_rules.TABLE)
        vip_chains = vip_rules.all_chains(table.picks)
        table.redirects_dns = chains != vip_chains
        dns_chains = resolver_rules.supported_chains() if table.redirects_dns else ()
        if chains != vip_chains | {dns.name for dns in dns_chains}:
            return None
        dns_rules = [(dns.name, list(rule)) for dns in dns_chains for rule in dns.rules]
        for chain, rule in (*vip_rules.all_rules(table.picks), *dns_rules):
            there = found[chain]
            if not there or not nft.same_expressions(rule, there.pop(0)):
                return None
        missing = vip_rules.pick_chains_for(table.vips.values()) - table.picks
        return table if not missing and not any(found.values()) else None

    def _read_vips(self, kind: Family) -> dict[str, VipState]:
        keys: defaultdict[bytes, dict[int, str]] = defaultdict(dict)
        for key, data in self._elements(kind.backends):
            number = struct.unpack_from("=I", key, kind.length)[0]
            backend = socket.inet_ntop(kind.protocol, nft.read_value(data))
            keys[key[: kind.length]][number] = backend
        vips: dict[str, VipState] = {}
        for key, data in self._elements(kind.sizes):
            address = socket.inet_ntop(kind.protocol, key)
            half, count = vip_rules.parse_size(nft.read_value(data))
            held = count == vip_rules.HELD
            state = parse_vip_state(address, half, 0 if held else count, keys.pop(key, {}))
            vips[address] = msgspec.structs.replace(state, held=held)
        if keys:
            raise ValueError(kind.backends)
        return vips

    def _elements(self, name: str) -> list[nft.Element]:
        return nft.read_elements(self._channel, vip_rules.TABLE, name)


def _pick_chains_after(done: Iterable[VipChange]) -> set[PickChain]:
    return vip_rules.pick_chains_for(change.new for change in done if change.new is not None)
