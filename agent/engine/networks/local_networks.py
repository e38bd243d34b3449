"""The networks of this host: the predefined ones, and those that users create.

Each user-defined network is one file. At agent startup and after each change, all of them are
passed to `agent.network`, which sets them up. Container records list the networks they use.
Called by the API and when a container is created.
"""

import asyncio
import contextlib
import hashlib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from pathlib import Path
from shlex import quote
from typing import Protocol

import msgspec

from agent.engine.container import Container
from agent.engine.events import EventBus
from agent.engine.networks import subnets
from agent.engine.networks.config_only import check_configuration, with_configuration
from agent.network.host_routes import HostRoutes
from agent.network.local_networks import LocalNetwork, Pool, interface_type
from shoal.common.clock import Clock
from shoal.common.dns.upstream import is_address
from shoal.common.host.damaged_files import DamagedFiles
from shoal.common.linux.checked_reads import DamagedFile, read_json
from shoal.common.linux.listings import matching
from shoal.common.linux.synced_files import replace_file
from shoal.common.random_values import new_hex_id
from shoal.model.api.host_problems import Remedy
from shoal.model.assignment import Assignments, MeshPart
from shoal.model.errors import (
    AlreadyExists,
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    PermissionDenied,
)
from shoal.model.nodes.state_records import ANY_ID
from shoal.model.spec.network import NetworkSpec, mtu_of, with_ipv6_option
from shoal.model.subnet_conflicts import RouteConflicts
from shoal.model.validate.local_network import (
    BRIDGE_NAME,
    ICC,
    MASQUERADE,
    SOURCE_ADDRESS_OPTIONS,
    bool_option,
    check_local_network,
)
from shoal.model.validate.macvlan_ipvlan import parent_of

GATEWAY_NETWORK = "docker_gwbridge"
DRIVERS = {"bridge": "bridge", "host": "host", "none": "null", GATEWAY_NETWORK: "bridge"}
BUILTIN = ("bridge", "host", "none")
CONFIGURATIONS = "configurations"


def predefined_network_id(instance: str, name: str) -> str:
    """Return the id of a predefined network; stable across restarts."""
    return hashlib.sha256(f"{instance}/{name}".encode()).hexdigest()


class UserNetwork(msgspec.Struct, frozen=True, kw_only=True):
    """A user-defined network, as it is on disk."""

    spec: NetworkSpec
    created_at: datetime
    network: LocalNetwork

    @property
    def id(self) -> str:
        return self.network.id

    @property
    def name(self) -> str:
        return self.network.name


class LocalNetworking(Protocol):
    """The part of `agent.network.host_network.HostNetwork` that this module uses."""

    async def set_local_networks(self, networks: Sequence[LocalNetwork]) -> None: ...

    async def probe(self, network: LocalNetwork) -> None: ...

    async def host_routes(self) -> HostRoutes: ...


class HostNetworks:
    """All networks of this host.

    Attributes:
        containers: the containers of this host.
        in_cluster: whether this host is in a cluster, and so has the gateway network.
        assignments: this host's assignments from the managers, including cluster networks.
    """

    def __init__(  # noqa: PLR0913 - the last two are named
        self,
        directory: Path,
        instance: str,
        networking: LocalNetworking,
        containers: Iterable[Container],
        events: EventBus,
        clock: Clock,
        damaged: DamagedFiles | None = None,
        *,
        in_cluster: Callable[[], bool] = lambda: False,
        assignments: Callable[[], Assignments] = Assignments,
    ) -> None:
        self._damaged = damaged or DamagedFiles(directory, directory)
        self._directory = directory
        self._networking = networking
        self.containers = containers
        self._events = events
        self._clock = clock
        self._lock = asyncio.Lock()  # one change at a time: each needs a free subnet and number
        self._user_networks: dict[str, UserNetwork] = {}
        self._builtin = {name: predefined_network_id(instance, name) for name in DRIVERS}
        self.in_cluster = in_cluster
        self.assignments = assignments

    @property
    def builtin(self) -> Mapping[str, str]:
        """Ids of the predefined networks, by name."""
        shown = DRIVERS if self.in_cluster() else BUILTIN
        return {name: self._builtin[name] for name in shown}

    def __iter__(self) -> Iterator[UserNetwork]:
        return iter(sorted(self._user_networks.values(), key=lambda each: each.created_at))

    async def restore(self) -> None:
        """Read the networks from disk and set them up. Call before adopting containers."""
        for user_network in await asyncio.to_thread(_load, self._directory, self._damaged):
            self._user_networks[user_network.id] = user_network
        await self._apply()

    def get(self, network_id: str) -> UserNetwork | None:
        """Return a user-defined network by its id."""
        return self._user_networks.get(network_id)

    def find(self, name_or_id: str) -> tuple[str, str] | None:
        """Return the id and name of the network with this id, name, or id prefix.

        Raises:
            InvalidArgument: several networks match.
        """
        known = {i: n for n, i in self.builtin.items()} | {n.id: n.name for n in self}
        for fits in (
            [(i, n) for i, n in known.items() if i == name_or_id],
            [(i, n) for i, n in known.items() if n == name_or_id],
            [(i, n) for i, n in known.items() if name_or_id and i.startswith(name_or_id)],
        ):
            if len(fits) > 1:
                raise InvalidArgument(
                    f"network {name_or_id} is ambiguous"
                    f" ({len(fits)} matches found based on ID prefix)"
                )
            if fits:
                return fits[0]
        return None

    def check_free(self, name: str) -> None:
        """Reject a name that a network on this host already uses."""
        if name in self._builtin:
            raise PermissionDenied(f"{name} is a pre-defined network and cannot be created")
        if any(network.name == name for network in self._user_networks.values()):
            raise AlreadyExists(f"network with name {name} already exists")

    async def create(self, spec: NetworkSpec) -> UserNetwork:
        """Create a network, or raise ClusterError with the reason."""
        spec = with_ipv6_option(spec)
        if spec.config_only:
            return await self._create_configuration(spec)
        if spec.config_from.network:
            spec = self.with_configuration(spec)
        check_local_network(spec)
        async with self._lock:
            self.check_free(spec.name)
            network_id = new_hex_id()
            host_routes = await self._networking.host_routes()
            used_subnets = [
                p.subnet for other in self._user_networks.values() for p in other.network.pools
            ]
            used_subnets += self._cluster_subnets()
            if not parent_of(spec):
                used_subnets += host_routes.own
            reached = (*host_routes.others, *self._cluster_hosts())
            pools = subnets.choose_pools(spec, spec.name, used_subnets, reached)
            used_numbers = {other.network.number for other in self._user_networks.values()}
            number = next(n for n in range(1, len(used_numbers) + 2) if n not in used_numbers)
            network = _network(spec, network_id, number, pools)
            await self._networking.probe(network)
            user_network = UserNetwork(spec=spec, created_at=self._clock.now(), network=network)
            await asyncio.to_thread(_save, self._directory, user_network)
            self._user_networks[network_id] = user_network
            try:
                await self._apply()
            except BaseException:
                await self._delete(user_network)
                raise
        self.publish("create", user_network.id, user_network.name, user_network.network.driver)
        return user_network

    async def _create_configuration(self, spec: NetworkSpec) -> UserNetwork:
        """Create a `--config-only` network."""
        check_configuration(spec)
        async with self._lock:
            self.check_free(spec.name)
            nothing = LocalNetwork(id=new_hex_id(), name=spec.name, number=0, pools=())
            user_network = UserNetwork(spec=spec, created_at=self._clock.now(), network=nothing)
            await asyncio.to_thread(_save, self._directory, user_network)
            self._user_networks[user_network.id] = user_network
        self.publish("create", user_network.id, user_network.name, "null")
        return user_network

    def with_configuration(self, spec: NetworkSpec) -> NetworkSpec:
        """Merge the settings of the `--config-from` network into a network's spec."""
        name_or_id = spec.config_from.network
        network_id, _ = self.find(name_or_id) or ("", "")
        user_network = self._user_networks.get(network_id)
        if user_network is None or not user_network.spec.config_only:
            raise NotFound(f'configuration network "{name_or_id}" does not exist')
        return with_configuration(spec, user_network.spec)

    async def subnet_warnings(self, spec: NetworkSpec) -> list[str]:
        """Return a warning for each requested subnet to which this host already has a route."""
        if parent_of(spec):
            return []  # its subnet is that of its parent interface
        requested = {c.subnet: f"network {spec.name}" for c in spec.ipam.config if c.subnet}
        return RouteConflicts(requested).of((await self._networking.host_routes()).others)

    async def remove(self, network_id: str) -> None:
        """Remove a network; PermissionDenied if containers use it or it is predefined."""
        for name, known in self._builtin.items():
            if known == network_id:
                raise PermissionDenied(f"{name} is a pre-defined network and cannot be removed")
        async with self._lock:
            user_network = self._user_networks.get(network_id)
            if user_network is None:
                raise NotFound(f"network {network_id} not found")
            if any(
                self._uses_configuration(other, user_network)
                for other in self._user_networks.values()
            ):
                raise PermissionDenied(f'configuration network "{user_network.name}" is in use')
            users = [user for user in self.users_of(network_id) if user.record.state.running]
            if users:
                endpoints = ", ".join(
                    f'name:"{user.record.name}" id:"{user.id[:12]}"' for user in users
                )
                raise PermissionDenied(
                    f"error while removing network: network {user_network.name} has active"
                    f" endpoints ({endpoints})"
                )
            await self._delete(user_network)
        self.publish("destroy", user_network.id, user_network.name, user_network.network.driver)

    def _uses_configuration(self, network: UserNetwork, configuration: UserNetwork) -> bool:
        name_or_id = network.spec.config_from.network
        return configuration.spec.config_only and name_or_id in (
            configuration.id,
            configuration.name,
        )

    def users_of(self, network_id: str) -> list[Container]:
        """Return the containers that are on a network, or will be when they start."""
        return [
            container
            for container in self.containers
            if any(joined.network == network_id for joined in container.record.networks)
        ]

    def publish(
        self, action: str, network_id: str, name: str, kind: str, **attributes: str
    ) -> None:
        """Publish an event of a network."""
        self._events.publish(
            "network", action, network_id, {"name": name, "type": kind} | attributes
        )

    def publish_prune(self) -> None:
        """Publish a network prune event."""
        self._events.publish("network", "prune", "", {"reclaimed": "0"})

    @property
    def mesh(self) -> MeshPart:
        """This host's subnet of the gateway network, and its mesh peers."""
        return self.assignments().mesh

    def _cluster_subnets(self) -> list[str]:
        """Return the subnets of the cluster's networks that this host knows."""
        networks = self.assignments().networks.values()
        return [subnet.subnet for network in networks for subnet in network.subnets]

    def _cluster_hosts(self) -> list[str]:
        """Return the cluster hosts' IP addresses; routes miss hosts behind a router."""
        assignments = self.assignments()
        managers = (
            manager.address.rpartition(":")[0] for manager in assignments.managers.managers
        )
        addresses = (*(peer.address for peer in assignments.mesh.peers), *managers)
        return list(filter(is_address, addresses))

    async def _delete(self, user_network: UserNetwork) -> None:
        try:
            await self._apply(without=user_network.id)
        except FailedPrecondition as error:  # a container is starting on it
            raise PermissionDenied(f"error while removing network: {error}") from error
        await asyncio.to_thread(_file(self._directory, user_network).unlink, missing_ok=True)
        del self._user_networks[user_network.id]

    async def _apply(self, without: str = "") -> None:
        remaining = (
            network for network in self._user_networks.values() if network.id != without
        )
        created = (
            _with_automatic_mtu(network)
            for network in remaining
            if not network.spec.config_only
        )
        networks = sorted(created, key=lambda each: each.number)
        await self._networking.set_local_networks(tuple(networks))


def _with_automatic_mtu(user_network: UserNetwork) -> LocalNetwork:
    """Return the network, using the host's MTU if the bridge's spec sets none."""
    network = user_network.network
    is_automatic = network.has_bridge and not mtu_of(user_network.spec)
    return msgspec.structs.replace(network, mtu=0) if is_automatic else network


def _network(
    spec: NetworkSpec, network_id: str, number: int, pools: tuple[Pool, ...]
) -> LocalNetwork:
    driver, mode, flag = interface_type(spec.driver, spec.options)
    parent = parent_of(spec)
    alone = driver != "bridge" and not parent
    return LocalNetwork(
        id=network_id,
        name=spec.name,
        number=number,
        bridge=spec.options.get(BRIDGE_NAME, ""),
        driver=driver,
        pools=pools,
        internal=spec.internal or alone,
        masquerade=bool_option(spec.options, MASQUERADE, default=True),
        isolated=not bool_option(spec.options, ICC, default=True)
        or (alone and "bridge" not in (mode, flag)),
        mtu=mtu_of(spec) or 1500,
        parent=parent,
        mode=mode,
        flag=flag,
        sources=tuple(
            spec.options[key] for key in SOURCE_ADDRESS_OPTIONS if key in spec.options
        ),
    )


def _file(directory: Path, user_network: UserNetwork) -> Path:
    """Return a network's file; config-only networks go in a subdirectory."""
    below = directory / CONFIGURATIONS if user_network.spec.config_only else directory
    return below / f"{user_network.id}.json"


def _save(directory: Path, user_network: UserNetwork) -> None:
    file = _file(directory, user_network)
    file.parent.mkdir(parents=True, exist_ok=True)
    replace_file(file, msgspec.json.encode(user_network))


def _load(directory: Path, damaged: DamagedFiles) -> list[UserNetwork]:
    found = []
    for new_file in directory.rglob("*.new"):
        with contextlib.suppress(OSError):
            new_file.unlink()
    places = directory, directory / CONFIGURATIONS
    for file in sorted(f for place in places for f in matching(place, f"{ANY_ID}.json")):
        try:
            found.append(read_json(file, UserNetwork))
            damaged.intact(file)
        except DamagedFile as damage:
            effect = (
                f"The local network {file.stem[:12]} is missing; its containers cannot start."
            )
            again = Remedy(
                label="Create the network and its containers again, then delete the file",
                command=f"sudo rm -r {quote(str(file))}",
            )
            damaged.report(damage, effect, (again,))
    return found
