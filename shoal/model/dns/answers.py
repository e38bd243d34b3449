"""Answers a container's DNS query from the names on its networks. Pure.

A zone holds one network's names; the agent builds it for all containers. Zones are searched
in the container's network order, and the first with an IPv4 or IPv6 address for the name
answers. As in Docker, results of two networks are never mixed. `name` and `name.network` are
equivalent.

A known name is never forwarded: without a record of the requested type, the answer is empty. A
name with a search domain, such as `db.example.com`, is not answered locally: it may exist
elsewhere, and with `ndots:0` the client's resolver queries plain `db` before or after it.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence

import msgspec

from shoal.model.dns import messages

Shuffle = Callable[[list[bytes]], None]


class Zone(msgspec.Struct, frozen=True, kw_only=True):
    """The names of one network, all in lower case.

    Attributes:
        names: addresses of both families by name.
        pointers: the full name of each address.
        host_names: preferred to `pointers`, if the client resolves them to the same address.
        ports: named ports by `_port._protocol.service`.
        aliases: names that resolve to other names; only used in a container's first zone.
        subnets: first address and prefix length; reverse lookups in them are never forwarded.
        final: a name without addresses is not looked up in later zones.
        ordered: addresses are returned in order, not shuffled.
    """

    network: str
    names: Mapping[str, tuple[bytes, ...]]
    pointers: Mapping[bytes, str]
    host_names: Mapping[bytes, str] = {}
    ports: Mapping[str, tuple[messages.SrvRecord, ...]] = {}
    aliases: Mapping[str, tuple[str, ...]] = {}
    subnets: tuple[tuple[bytes, int], ...] = ()
    final: bool = False
    ordered: bool = False

    def matching_names(self, name: str) -> Iterator[str]:
        """Yield the name, and also the name without its `.network` suffix, if any."""
        yield name
        if name.endswith(self.network) and name[-len(self.network) - 1 :].startswith("."):
            yield name[: -len(self.network) - 1]


def answer(
    query: messages.Query,
    query_id: bytes,
    zones: Sequence[Zone],
    shuffle: Shuffle,
    max_size: int,
) -> bytes | None:
    """Return the answer to a query; None if it has to be forwarded.

    Args:
        query: the query.
        query_id: the two bytes of its id.
        zones: of the container's networks, in the order of lookup.
        shuffle: puts several addresses in random order.
        max_size: the maximum size of the answer in bytes.
    """
    if messages.opcode(query):
        return messages.failure(query, query_id, messages.NOT_IMPLEMENTED)
    if query.version:
        return messages.bad_version(query, query_id)
    if query.qclass not in (messages.IN, messages.ANY):
        return None
    if query.type == messages.PTR and query.name.endswith(".arpa"):
        return _answer_pointer(query, query_id, zones, max_size)
    known = False
    targets = zones[0].aliases.get(query.name, ()) if zones else ()
    wanted = next((name for name in targets if _exists(name, zones)), query.name)
    for zone in zones:
        for name in zone.matching_names(wanted):
            ports, found = zone.ports.get(name), zone.names.get(name)
            known = known or ports is not None or found is not None
            if ports and query.type == messages.SRV:
                return messages.services(query, query_id, ports, max_size)
            if found or (zone.final and found is not None):
                chosen = _of_type(found, query.type)
                if not zone.ordered:
                    shuffle(chosen)
                return messages.addresses(query, query_id, chosen, max_size)
    return messages.addresses(query, query_id, (), max_size) if known else None


def _exists(name: str, zones: Sequence[Zone]) -> bool:
    return any(form in zone.names for zone in zones for form in zone.matching_names(name))


def _of_type(found: Sequence[bytes], kind: int) -> list[bytes]:
    if kind == messages.A:
        return [address for address in found if len(address) == 4]
    if kind == messages.AAAA:
        return [address for address in found if len(address) == 16]
    return list(found) if kind == messages.ANY else []


def _answer_pointer(
    query: messages.Query, query_id: bytes, zones: Sequence[Zone], max_size: int
) -> bytes | None:
    address = messages.address_of(query.name)
    if address is None:
        return None
    for zone in zones:
        if target := _host_name(address, zone, zones) or zone.pointers.get(address):
            return messages.pointer(query, query_id, target, max_size)
    for zone in zones:
        if any(_within(address, *subnet) for subnet in zone.subnets):
            return messages.failure(query, query_id, messages.NO_NAME)
    return None


def _host_name(address: bytes, zone: Zone, zones: Sequence[Zone]) -> str:
    """Return the host name of an address in a form that leads back to it; "" if none does.

    A service, or a container on an earlier network, can have the same name.
    """
    name = zone.host_names.get(address)
    forms = (name, f"{name}.{zone.network}") if name else ()
    confirmed = (form for form in forms if address in _addresses(form.lower(), zones))
    return next(filter(messages.is_name, confirmed), "")


def _addresses(wanted: str, zones: Sequence[Zone]) -> Sequence[bytes]:
    """Return what `answer` finds for a name."""
    for zone in zones:
        for name in zone.matching_names(wanted):
            found = zone.names.get(name)
            if found or (zone.final and found is not None):
                return found
    return ()


def _within(address: bytes, start: bytes, prefix: int) -> bool:
    if len(address) != len(start):
        return False
    shift = 8 * len(start) - prefix
    return int.from_bytes(address) >> shift == int.from_bytes(start) >> shift
