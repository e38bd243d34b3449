"""Builds the DNS zone of a network out of the names of its services and containers. Pure.

The caller caches each service's part while the service and its endpoints are unchanged. Merging
the parts of 1,000 endpoints is much faster than building them.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from ipaddress import ip_network
from typing import Protocol

import msgspec

from agent.network.dns.single_tasks import known_addresses
from agent.network.load_balancing import packed
from shoal.model.assignment import AssignedNetwork, NetworkEndpoint, NetworkService
from shoal.model.dns import messages
from shoal.model.dns.answers import Zone

Addresses = tuple[bytes, ...]


class NamedContainer(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A container on a local network: its names (container name first) and addresses."""

    names: tuple[str, ...]
    addresses: tuple[str, ...]
    serving: bool = True


class _HasNames(Protocol):
    @property
    def names(self) -> tuple[str, ...]: ...
    @property
    def addresses(self) -> tuple[str, ...]: ...
    @property
    def serving(self) -> bool: ...


class ZonePart(msgspec.Struct, frozen=True, kw_only=True):
    """The DNS records that one service, or a set of containers, adds to a zone.

    Attributes:
        services: addresses by name of the service.
        hosts: per container name, a pair: serving containers' addresses, and all addresses.
        pointers: reverse DNS (PTR) names, by IP address.
        host_names: names that a reverse lookup prefers, by IP address.
        ports: SRV records for named ports.
    """

    services: Mapping[str, Addresses] = {}
    hosts: Mapping[str, tuple[Addresses, Addresses]] = {}
    pointers: Mapping[bytes, str] = {}
    host_names: Mapping[bytes, str] = {}
    ports: Mapping[str, tuple[messages.SrvRecord, ...]] = {}


def zone_part(
    network: str, service: NetworkService | None, endpoints: Sequence[NetworkEndpoint]
) -> ZonePart:
    """Return the names of a service and its endpoints.

    If `service` is None, return only container names: endpoints may outlive their service.
    """
    if service is None:
        return _container_names(network, endpoints)
    if service.app:
        endpoints = [_with_names_in_app(service, endpoint) for endpoint in endpoints]
    hosts = _container_names(network, endpoints)
    serving = [endpoint for endpoint in endpoints if endpoint.serving]
    virtual = tuple(packed(a) for a in service.virtual_ips)
    full = f"{service.name}.{network}"
    own = dict.fromkeys(virtual, full) if messages.is_name(full) else {}
    return ZonePart(
        services=service_names(service, serving),
        hosts={**hosts.hosts, **_stable_names(service, endpoints)},
        pointers={**own, **hosts.pointers},
        host_names=_host_names(service, endpoints),
        ports=_named_ports(network, service, serving),
    )


def _with_names_in_app(service: NetworkService, task: NetworkEndpoint) -> NetworkEndpoint:
    """Add the host name with its domain, and the name that Compose gives to the container."""
    numbered = f"{service.container_prefix}{task.slot}" if service.container_prefix else ""
    more = tuple(name for name in (task.hostname, numbered) if name and name not in task.names)
    return msgspec.structs.replace(task, names=(*task.names, *more)) if more else task


def _host_names(
    service: NetworkService, endpoints: Sequence[NetworkEndpoint]
) -> dict[bytes, str]:
    """Return the host names of an app's tasks; of two at one address, the live task's."""
    named = (task for task in endpoints if service.app and messages.is_name(task.hostname))
    return {
        packed(address): task.hostname
        for task in sorted(named, key=lambda task: (task.serving, task.starting))
        for address in known_addresses(service, task)
    }


def _stable_names(
    service: NetworkService, endpoints: Sequence[NetworkEndpoint]
) -> dict[str, tuple[Addresses, Addresses]]:
    """Return a single task's names, except the task's own, which stays with its address."""
    is_serving = any(endpoint.serving for endpoint in endpoints)
    found: dict[str, tuple[Addresses, Addresses]] = {}
    if service.hostname:
        found[service.hostname.lower()] = ((), tuple(map(packed, service.virtual_ips)))
    for endpoint in endpoints if service.is_single else ():
        addresses = tuple(map(packed, known_addresses(service, endpoint)))
        for name in endpoint.names[1:]:
            found[name.lower()] = (addresses if is_serving else (), addresses)
    return found


def service_names(
    service: NetworkService, reachable: Sequence[NetworkEndpoint]
) -> dict[str, Addresses]:
    """Map a service's DNS names to addresses, given its reachable tasks."""
    known = (a for endpoint in reachable for a in known_addresses(service, endpoint))
    tasks = tuple(map(packed, dict.fromkeys(known)))
    stable = tuple(packed(a) for a in (*service.virtual_ips, *service.fixed_addresses))
    names: dict[str, Addresses] = {}
    for name in (service.name, *service.aliases):
        names.setdefault(name.lower(), stable or tasks)
        names.setdefault(f"tasks.{name.lower()}", tasks)
    return names


def local_zone(
    network: str, hosts: Iterable[NamedContainer], subnets: Iterable[str] = ()
) -> Zone:
    """Return the zone of a local network."""
    return _merge(network, (_container_names(network, hosts),), subnets)


def alias_zone(aliases: Mapping[str, tuple[str, ...]]) -> Zone:
    """Return a zone with one container's `--link` aliases."""
    return Zone(network="", names={}, pointers={}, aliases=aliases)


def without_names(part: ZonePart, names: Collection[str]) -> ZonePart:
    """Return a service's records without those for some of its names."""
    if not names:
        return part
    hidden = set(_with_tasks(names))
    return msgspec.structs.replace(
        part,
        services={name: found for name, found in part.services.items() if name not in hidden},
        hosts={name: found for name, found in part.hosts.items() if name not in hidden},
        # The name follows `_port._protocol.`.
        ports={n: found for n, found in part.ports.items() if n.split(".", 2)[2] not in hidden},
    )


def _with_tasks(names: Iterable[str]) -> Iterator[str]:
    for name in names:
        yield name
        yield f"tasks.{name}"


def app_hosts_zone(network: str, parts: Sequence[ZonePart], names: Collection[str]) -> Zone:
    """Return those of the names that one app's tasks have on a network."""
    chosen = (
        ZonePart(hosts={name: found for name, found in part.hosts.items() if name in names})
        for part in parts
    )
    return _merge(network, list(chosen), ())


def reserved_zone(names: Iterable[str]) -> Zone:
    """Return a zone that ends the lookups of these names without an address."""
    return Zone(
        network="", names=dict.fromkeys(_with_tasks(names), ()), pointers={}, final=True
    )


def cluster_zone(network: AssignedNetwork, parts: Sequence[ZonePart]) -> Zone:
    """Return a cluster network's zone. If services of one app share a name, the first wins."""
    return _merge(network.name, parts, (pool.subnet for pool in network.subnets))


def app_zone(network: AssignedNetwork, parts: Sequence[ZonePart]) -> Zone:
    """Return the names of one app's services on a network.

    Lookups stop at this zone, so a service without tasks never resolves to another app's.
    """
    names: dict[str, Addresses] = {}
    ports: dict[str, tuple[messages.SrvRecord, ...]] = {}
    for part in reversed(parts):
        names.update(part.services)
        ports.update(part.ports)
    return Zone(network=network.name.lower(), names=names, pointers={}, ports=ports, final=True)


def _merge(network: str, parts: Sequence[ZonePart], subnets: Iterable[str]) -> Zone:
    """Merge parts into a zone. A service's name takes precedence over a container's.

    If several containers share a name, the serving ones are preferred.
    """
    hosts: dict[str, tuple[Addresses, Addresses]] = {}
    pointers: dict[bytes, str] = {}
    ports: dict[str, tuple[messages.SrvRecord, ...]] = {}
    host_names: dict[bytes, str] = {}
    for part in parts:
        pointers.update(part.pointers)
        host_names.update(part.host_names)
        ports.update(part.ports)
        for name, (serving, every) in part.hosts.items():
            if name in hosts:
                others = hosts[name]
                hosts[name] = (others[0] + serving, others[1] + every)
            else:
                hosts[name] = (serving, every)
    names = {name: serving or every for name, (serving, every) in hosts.items()}
    for part in reversed(parts):
        names.update(part.services)
    return Zone(
        network=network.lower(),
        names=names,
        pointers=pointers,
        host_names=host_names,
        ports=ports,
        subnets=_prefixes(subnets),
    )


def _container_names(network: str, hosts: Iterable[_HasNames]) -> ZonePart:
    found: dict[str, tuple[Addresses, Addresses]] = {}
    pointers: dict[bytes, str] = {}
    for host in hosts:
        addresses = tuple(packed(address) for address in host.addresses)
        serving = addresses if host.serving else ()
        for name in dict.fromkeys(host_name.lower() for host_name in host.names):
            before = found.get(name, ((), ()))
            found[name] = (before[0] + serving, before[1] + addresses)
        full = f"{host.names[0]}.{network}" if host.names else ""
        if messages.is_name(full):
            pointers.update(dict.fromkeys(addresses, full))
    return ZonePart(hosts=found, pointers=pointers)


def _named_ports(
    network: str, service: NetworkService, serving: Sequence[NetworkEndpoint]
) -> dict[str, tuple[messages.SrvRecord, ...]]:
    found: dict[str, tuple[messages.SrvRecord, ...]] = {}
    for port in service.ports:
        if not port.name or not messages.is_name(f"{service.name}.{network}"):
            continue
        tasks = tuple(
            _srv_record(port.target_port, f"{endpoint.names[0]}.{network}", endpoint.addresses)
            for endpoint in serving
            if endpoint.names and messages.is_name(f"{endpoint.names[0]}.{network}")
        )
        own = _srv_record(port.target_port, f"{service.name}.{network}", service.virtual_ips)
        prefix = f"_{port.name}._{port.protocol or 'tcp'}."
        for name in (service.name, *service.aliases):
            found[f"{prefix}{name}".lower()] = (own,) if service.virtual_ips else tasks
            found[f"{prefix}tasks.{name}".lower()] = tasks
    return found


def _srv_record(port: int, target: str, found: Iterable[str]) -> messages.SrvRecord:
    return messages.SrvRecord(port, target, tuple(packed(address) for address in found))


def _prefixes(subnets: Iterable[str]) -> tuple[tuple[bytes, int], ...]:
    networks = [ip_network(subnet, strict=False) for subnet in subnets if subnet]
    return tuple((network.network_address.packed, network.prefixlen) for network in networks)
