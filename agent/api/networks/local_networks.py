"""This host's own networks for `/networks`; `handlers` combines them with the cluster's."""

from collections.abc import Iterable
from typing import Any

import msgspec

from agent.engine.container import Container
from agent.engine.networks.local_networks import (
    DRIVERS,
    GATEWAY_NETWORK,
    HostNetworks,
    UserNetwork,
)
from agent.engine.queries.container_inspect import format_time
from agent.network.desired_state import BRIDGE, GWBRIDGE, NO_INTERFACE
from agent.network.link_plan import gateway_of
from shoal.common.aio.pacing import paced
from shoal.common.clock import Clock
from shoal.common.engine_http.query import Filters
from shoal.common.engine_http.shared_filters import PruneFilters
from shoal.model.errors import NotFound, PermissionDenied
from shoal.model.spec.network import NetworkReference, NetworkSpec
from shoal.model.validate.local_network import ICC, MASQUERADE, local_warnings

Json = dict[str, Any]
_OPTIONS = {
    BRIDGE: {
        "com.docker.network.bridge.default_bridge": "true",
        ICC: "true",
        MASQUERADE: "true",
    },
    GATEWAY_NETWORK: {ICC: "false", MASQUERADE: "true"},
}


class LocalNetworks:
    """Built-in and user-defined networks; `subnet` and `gateway` are those of `bridge`."""

    def __init__(
        self,
        networks: HostNetworks,
        containers: Iterable[Container],
        subnet: str,
        gateway: str,
        clock: Clock,
    ) -> None:
        self._networks = networks
        self._containers = containers
        self._subnet = subnet
        self._gateway = gateway
        self._clock = clock
        self._started_at = clock.now()

    async def list_matching(self, filters: Filters) -> list[Json]:
        """Return the networks that match the filters."""
        return [
            network async for network in paced(self._all()) if self._matches(network, filters)
        ]

    def find(self, text: str) -> list[Json]:
        """Return all networks with this id, name or id prefix."""
        return [
            network | {"Containers": self._containers_json(network)}
            for network in self._all()
            if text == network["Name"] or network["Id"].startswith(text)
        ]

    def check_free(self, name: str) -> None:
        """Reject a name that a network on this host already has."""
        self._networks.check_free(name)

    def configured(self, spec: NetworkSpec) -> NetworkSpec:
        """Merge this host's configuration (`--config-from`) into a cluster network's spec."""
        full = self._networks.with_configuration(spec)
        return msgspec.structs.replace(full, config_from=NetworkReference())

    async def create(self, spec: NetworkSpec) -> Json:
        """Create a network; return the response for the client."""
        network = await self._networks.create(spec)
        warnings = (*local_warnings(spec), *await self._networks.subnet_warnings(spec))
        return {"Id": network.id, "Warning": "; ".join(warnings)}

    async def remove(self, identity: str) -> None:
        """Remove a network that no container uses."""
        await self._networks.remove(identity)

    async def prune(self, filters: Filters) -> list[str]:
        """Remove unused networks; return their names."""
        pruning, removed = PruneFilters(filters, self._clock.now()), []
        for network in list(self._networks):
            if self._networks.users_of(network.id):
                continue
            if pruning.matches(network.spec.labels, network.created_at):
                try:
                    await self._networks.remove(network.id)
                except PermissionDenied, NotFound:
                    continue  # a container has just joined it, or another client removed it
                removed.append(network.name)
        self._networks.publish_prune()
        return removed

    def _matches(self, shown: Json, filters: Filters) -> bool:
        builtin = shown["Name"] in DRIVERS
        dangling = filters.boolean("dangling")
        unused = not builtin and not self._networks.users_of(shown["Id"])
        return (
            filters.pattern("name", shown["Name"])
            and filters.prefix("id", shown["Id"])
            and filters.exact("driver", shown["Driver"])
            and filters.exact("scope", "local")
            and filters.labels(shown["Labels"])
            and filters.exact("type", "builtin" if builtin else "custom")
            and dangling in (None, unused)
        )

    def _all(self) -> list[Json]:
        builtin = [self._builtin_json(name, i) for name, i in self._networks.builtin.items()]
        return [*builtin, *map(_user_network_json, self._networks)]

    def _containers_json(self, shown: Json) -> Json:
        """Return the running containers on a network, by id."""
        name, identity = str(shown["Name"]), str(shown["Id"])
        network: str = {BRIDGE: BRIDGE, GATEWAY_NETWORK: GWBRIDGE}.get(name, identity)
        found = {}
        for container in self._containers:
            record = container.record
            if not record.state.running:
                continue
            endpoint = record.endpoint.on(network) if record.endpoint is not None else None
            if endpoint is None:
                if record.network != name:  # `host` and `none` have no endpoints
                    continue
                endpoint = NO_INTERFACE
            found[record.id] = {
                "Name": record.name,
                "EndpointID": record.id,
                "MacAddress": endpoint.mac,
                "IPv4Address": next((a for a in endpoint.addresses if ":" not in a), ""),
                "IPv6Address": next((a for a in endpoint.addresses if ":" in a), ""),
            }
        return found

    def _builtin_json(self, name: str, identity: str) -> Json:
        pools = None
        if name == BRIDGE:
            pools = [{"Subnet": self._subnet, "Gateway": self._gateway}]
        subnet = self._networks.mesh.subnet if name == GATEWAY_NETWORK else ""
        if subnet:
            pools = [{"Subnet": subnet, "Gateway": gateway_of(subnet)}]
        return _network_json(
            Name=name,
            Id=identity,
            Created=format_time(self._started_at),
            Driver=DRIVERS[name],
            IPAM={"Driver": "default", "Options": None, "Config": pools},
            Options=_OPTIONS.get(name, {}),
        )


def _user_network_json(network: UserNetwork) -> Json:
    spec = network.spec
    auxiliary = {pool.subnet: dict(pool.auxiliary_addresses) for pool in spec.ipam.config}
    pools = []
    for pool in network.network.pools:
        shown: Json = {"Subnet": pool.subnet, "Gateway": pool.gateway}
        if pool.within:
            shown["IPRange"] = pool.within
        if auxiliary.get(pool.subnet):
            shown["AuxiliaryAddresses"] = auxiliary[pool.subnet]
        pools.append(shown)
    if not spec.enable_ipv6:  # Docker shows the subnets that it does not use
        pools += (msgspec.to_builtins(pool) for pool in spec.ipam.config if ":" in pool.subnet)
    if spec.config_only:
        pools = [msgspec.to_builtins(config) for config in spec.ipam.config]
    return _network_json(
        Name=network.name,
        Id=network.id,
        Created=format_time(network.created_at),
        Driver="null" if spec.config_only else network.network.driver,
        ConfigFrom={"Network": spec.config_from.network},
        ConfigOnly=spec.config_only,
        EnableIPv6=spec.enable_ipv6,
        IPAM={"Driver": "default", "Options": dict(spec.ipam.options) or None, "Config": pools},
        Internal=spec.internal,
        Attachable=spec.attachable,
        Options=dict(spec.options),
        Labels=dict(spec.labels),
    )


def _network_json(**fields: Any) -> Json:
    return {
        "Name": "",
        "Id": "",
        "Created": "0001-01-01T00:00:00Z",
        "Scope": "local",
        "Driver": "",
        "EnableIPv4": True,
        "EnableIPv6": False,
        "IPAM": {},
        "Internal": False,
        "Attachable": False,
        "Ingress": False,
        "ConfigFrom": {"Network": ""},
        "ConfigOnly": False,
        "Containers": {},
        "Options": {},
        "Labels": {},
    } | fields
