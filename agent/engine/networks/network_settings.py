"""The networks of a container as the API shows them, by name like Docker. Pure.

A task's container shows its service's networks, and those that a user connected it to. The
gateway network, which all tasks have, is shown under a name that Swarm users know: `ingress` if
the routing mesh forwards to the task, `bridge` if the task has no other network.
"""

import hashlib
from collections.abc import Iterable, Mapping
from typing import Any

import msgspec

from agent.engine.records import JoinedNetwork, Record
from agent.network.desired_state import BRIDGE, GWBRIDGE, NO_INTERFACE, Interface
from shoal.model.container import EndpointIPAMConfig, EndpointSettings

INGRESS = "ingress"


class KnownNetworks(msgspec.Struct, frozen=True, kw_only=True):
    """Network details that the API shows but a container's record lacks.

    Attributes:
        local: ids of this host's predefined networks, by name.
        names: names of the cluster's networks, by id.
        published: whether the routing mesh forwards published ports to the container.
    """

    local: Mapping[str, str]
    names: Mapping[str, str] = {}
    published: bool = False


class ShownNetwork(msgspec.Struct, frozen=True, kw_only=True):
    """A network of a container, as the API shows it.

    Attributes:
        network_id: "" if unknown.
        has_dns: whether container names resolve on the network.
        requested: the user's settings; None for a task's network, whose addresses managers
            chose.
    """

    name: str
    network_id: str
    interface: Interface = NO_INTERFACE
    aliases: tuple[str, ...] = ()
    has_dns: bool = False
    requested: EndpointSettings | None = None


def shown_networks(record: Record, networks: KnownNetworks) -> list[ShownNetwork]:
    """Return the networks that a container shows, in the order of its interfaces."""
    if record.network == "container":
        return []
    if record.network in ("bridge", "joined"):
        return [_user_network(record, joined, networks) for joined in record.networks]
    if not record.attachments:
        return [_predefined_network(record, record.network, networks, record.network)]
    shown = [
        ShownNetwork(
            name=networks.names.get(attachment.network, attachment.network),
            network_id=attachment.network,
            interface=_interface(record, attachment.network),
            aliases=attachment.aliases,
            has_dns=True,
        )
        for attachment in record.attachments
        if attachment.network != GWBRIDGE
    ]
    connected_by_user = [_user_network(record, joined, networks) for joined in record.joined]
    if networks.published:
        shown.append(_predefined_network(record, INGRESS, networks, GWBRIDGE))
    if not shown and all(network.name != BRIDGE for network in connected_by_user):
        shown.append(_predefined_network(record, BRIDGE, networks, GWBRIDGE))
    return shown + connected_by_user


def networks_json(record: Record, networks: KnownNetworks) -> dict[str, Any]:
    """Return `NetworkSettings.Networks`."""
    return {
        network.name: _network_json(record, network)
        for network in shown_networks(record, networks)
    }


def bridge_interface(record: Record, networks: KnownNetworks) -> Interface:
    """Return the `bridge` interface, shown at the top level of `NetworkSettings`."""
    on = (
        network.interface
        for network in shown_networks(record, networks)
        if network.name == BRIDGE
    )
    return next(on, NO_INTERFACE)


def _user_network(
    record: Record, joined: JoinedNetwork, networks: KnownNetworks
) -> ShownNetwork:
    """Return a network to which a user connected the container."""
    own = joined.network == BRIDGE
    return ShownNetwork(
        name=joined.name,
        network_id=networks.local.get(BRIDGE, "") if own else joined.network,
        interface=_interface(record, joined.network),
        aliases=joined.settings.aliases,
        has_dns=not own,
        requested=joined.settings,
    )


def _predefined_network(
    record: Record, name: str, networks: KnownNetworks, network: str
) -> ShownNetwork:
    return ShownNetwork(
        name=name,
        network_id=networks.local.get(name, ""),
        interface=_interface(record, network),
    )


def _interface(record: Record, network: str) -> Interface:
    endpoint = record.endpoint if record.state.running else None
    return (endpoint.on(network) if endpoint is not None else None) or NO_INTERFACE


def _network_json(record: Record, network: ShownNetwork) -> dict[str, Any]:
    interface = network.interface
    running = record.endpoint is not None and record.state.running
    requested = network.requested or EndpointSettings()
    ipam_config = (
        _ipam_config(network)
        if network.has_dns and running
        else _ipam_json(requested.ipam_config)
    )
    return {
        "IPAMConfig": ipam_config,
        "Links": list(requested.links) or None,
        "Aliases": list(network.aliases) or None,
        "MacAddress": interface.mac or requested.mac_address,
        "DriverOpts": dict(requested.driver_opts) or None,
        "GwPriority": requested.gw_priority,
        "NetworkID": network.network_id,
        "EndpointID": _endpoint_id(record, network) if running else "",
        "Gateway": interface.gateway,
        "IPAddress": interface.ipv4,
        "IPPrefixLen": interface.prefix_length,
        "IPv6Gateway": interface.gateway6,
        "GlobalIPv6Address": interface.ipv6,
        "GlobalIPv6PrefixLen": interface.prefix_length6,
        "DNSNames": _dns_names(record, network) if network.has_dns else None,
    }


def _ipam_config(network: ShownNetwork) -> dict[str, Any] | None:
    if network.requested is None:
        return _assigned_addresses(network.interface)
    return _ipam_json(network.requested.ipam_config)


def _ipam_json(ipam_config: EndpointIPAMConfig | None) -> dict[str, Any] | None:
    return msgspec.to_builtins(ipam_config) or None


def _assigned_addresses(interface: Interface) -> dict[str, str]:
    """Return manager-assigned IP addresses in the format of user-requested ones."""
    shown = {"IPv4Address": interface.ipv4, "IPv6Address": interface.ipv6}
    return {key: address for key, address in shown.items() if address}


def _dns_names(record: Record, network: ShownNetwork) -> list[str]:
    names = (record.name, *network.aliases, record.id[:12], record.config.hostname)
    return [name for name in dict.fromkeys(names) if name]


def _endpoint_id(record: Record, network: ShownNetwork) -> str:
    if not network.has_dns:
        return record.id
    return hashlib.sha256(f"{record.id}/{network.network_id}".encode()).hexdigest()


def names_and_ids(shown: Iterable[ShownNetwork]) -> list[str]:
    """Return the network names and ids that a list filter can match."""
    return [text for network in shown for text in (network.name, network.network_id) if text]
