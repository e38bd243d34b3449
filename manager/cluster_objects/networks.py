"""Creates and removes cluster networks. Subnets and VXLAN ids are assigned by the allocator.

A removed network is hidden from users immediately; the object is deleted once its last task has
stopped. Tasks that are still stopping do not block the removal.
"""

from collections.abc import Iterable
from datetime import datetime
from itertools import islice

import msgspec

from manager.cluster_objects.lookup import find_network, visible_networks
from manager.cluster_objects.store_writer import StoreWriter
from manager.cluster_objects.wait_until import wait_until
from manager.orchestration.allocator import vni
from manager.orchestration.allocator.pools import held_by_mesh, held_by_networks, held_by_nodes
from manager.state.view import View, ingress_of
from manager.store.memory import Memory
from shoal.common.clock import Clock
from shoal.model.changes import Create, Group, Update
from shoal.model.defaults import endpoint_of, ingress_ports
from shoal.model.errors import AlreadyExists
from shoal.model.formats.addresses import network_of
from shoal.model.ids import IdSource, NetworkID
from shoal.model.objects import Cluster, Network, NetworkPool, Service, Task
from shoal.model.spec.network import IPAM, NetworkSpec, with_ipv6_option
from shoal.model.subnet_conflicts import RouteConflicts
from shoal.model.validate.macvlan_ipvlan import parent_of
from shoal.model.validate.network import check_network
from shoal.model.validate.spec_errors import failed_precondition, invalid

INGRESS = "ingress"
MAX_ROUTE_WARNINGS = 3
ALLOCATION_SECONDS = 0.5
"""How long network creation waits for subnets.

The network is created even if none is allocated in time (no leader, or no free subnet).
"""


class Networks:
    """Creates and removes cluster networks."""

    def __init__(
        self, writer: StoreWriter, memory: Memory, clock: Clock, ids: IdSource
    ) -> None:
        self._writer = writer
        self._memory = memory
        self._clock = clock
        self._ids = ids

    async def create(self, spec: NetworkSpec) -> NetworkID:
        """Create a network and wait a moment for its subnets."""
        spec = with_ipv6_option(spec)
        check_network(spec)
        full = canonical_network(spec)
        network_id = NetworkID(self._ids.new())

        def decide() -> tuple[Group, NetworkID]:
            if any(other.name == full.name for other in visible_networks(self._memory)):
                raise AlreadyExists(f"network with name {full.name} already exists")
            if full.ingress:
                self._check_ingress()
            check_subnets(self._memory, full)
            now = self._clock.now()
            network = Network(id=network_id, created_at=now, updated_at=now, spec=full)
            return Group((Create(network),), f"network {full.name} created"), network_id

        await self._writer.write(decide)
        await wait_until(
            self._memory, lambda: self._is_allocated(network_id), ALLOCATION_SECONDS
        )
        return network_id

    def _is_allocated(self, network_id: NetworkID) -> bool:
        network = self._memory.network(network_id)
        return network is None or network.allocated

    async def remove(self, name_or_id: str) -> None:
        """Remove a network that is not in use."""

        def decide() -> tuple[Group, None]:
            network = find_network(self._memory, name_or_id)
            check_unused(self._memory, network)
            return self._marked_for_removal(network), None

        await self._writer.write(decide)

    async def remove_if_unused(self, network: NetworkID) -> bool:
        """Remove a network if it exists and is not in use; return whether it was removed."""

        def decide() -> tuple[Group, bool]:
            found = self._memory.network(network)
            if found is None or found.pending_delete or in_use(self._memory, found):
                return Group(()), False
            return self._marked_for_removal(found), True

        return await self._writer.write(decide)

    def _marked_for_removal(self, network: Network) -> Group:
        changed = msgspec.structs.replace(
            network, pending_delete=True, updated_at=self._clock.now()
        )
        return Group((Update(changed),), f"network {network.name} removed")

    def _check_ingress(self) -> None:
        present = ingress_of(self._memory)
        if present is not None:
            raise AlreadyExists(f"ingress network ({present.id}) is already present")


def canonical_network(spec: NetworkSpec) -> NetworkSpec:
    """Return the spec with driver and scope filled in, as it is stored."""
    ipam = msgspec.structs.replace(spec.ipam, driver=spec.ipam.driver or "default")
    return msgspec.structs.replace(
        spec,
        driver=spec.driver or "overlay",
        scope="swarm",
        enable_ipv4=True,
        ipam=ipam,
        check_duplicate=False,
    )


def ingress_network(network_id: NetworkID, cluster: Cluster, now: datetime) -> Network:
    """Return the ingress network of a new cluster, which published ports use."""
    spec = NetworkSpec(name=INGRESS, ingress=True, ipam=IPAM())
    return Network(
        id=network_id,
        created_at=now,
        updated_at=now,
        spec=canonical_network(spec),
        vni=vni.GATEWAY,
        pools=(NetworkPool(subnet=cluster.node_pool),),
    )


def check_subnets(view: View, spec: NetworkSpec) -> None:
    """Refuse subnets that overlap with those of other networks, the nodes or the mesh."""
    taken = dict(held_by_networks(visible_networks(view)))
    taken.update(held_by_mesh(view))
    if not spec.ingress:  # a new ingress network gives new subnets to the nodes
        taken.update(held_by_nodes(view.nodes()))
    for position, config in enumerate(spec.ipam.config):
        if not config.subnet or (":" in config.subnet and not spec.enable_ipv6):
            continue
        for subnet, holder in taken.items():
            if network_of(config.subnet).overlaps(network_of(subnet)):
                raise invalid(
                    f"IPAM.Config[{position}].Subnet",
                    f"Pool overlaps with other one on this address space: {config.subnet}"
                    f" overlaps with {subnet} of {holder}",
                )


def route_conflicts_of(view: View) -> RouteConflicts:
    """Return a checker for overlaps between the cluster's subnets and a host's routes.

    Where they overlap, containers cannot reach the machines behind the host's route.
    """
    networks = (
        network
        for network in visible_networks(view)
        if not (network.spec.ingress or parent_of(network.spec))
    )
    return RouteConflicts(dict((*held_by_networks(networks), *held_by_nodes(view.nodes()))))


def route_warnings(view: View, spec: NetworkSpec) -> list[str]:
    """Return the first few warnings about subnets that overlap with routes of hosts."""
    if parent_of(spec):
        return []  # macvlan and ipvlan use the subnet of the parent interface
    asked = {c.subnet: f"network {spec.name}" for c in spec.ipam.config if c.subnet}
    found = RouteConflicts(asked)
    warnings = (
        sentence
        for node in view.nodes()
        for sentence in found.of(node.routes, f"host {node.name}")
    )
    return list(islice(warnings, MAX_ROUTE_WARNINGS))


def users_of(view: View, network: Network) -> tuple[list[Service], list[Task]]:
    """Return the services that use a network, and other tasks that remain on it."""
    if network.spec.ingress:
        return [service for service in view.services() if _publishes(service)], []
    services = list(view.services_on_network(network.id))
    named = {service.id for service in services}
    tasks = [
        task
        for task in view.tasks_on_network(network.id)
        if task.wanted and task.service_id not in named and _has_service(view, task)
    ]
    return services, [*tasks, *_attached_containers(view, network)]


def _has_service(view: View, task: Task) -> bool:
    """Whether the task's service still exists; if not, the task will be stopped."""
    return view.service(task.service_id) is not None


def _attached_containers(view: View, network: Network) -> Iterable[Task]:
    """Yield the network's standalone containers, even if they have no IP address yet."""
    for task in view.attached_tasks():
        if task.attached is not None and task.attached.network_id == network.id:
            yield task


def in_use(view: View, network: Network) -> bool:
    """Whether services or tasks need the network. The ingress network is always in use."""
    services, tasks = users_of(view, network)
    return bool(services or tasks or network.spec.ingress)


def check_unused(view: View, network: Network) -> None:
    """Refuse to remove a network that is in use, naming what uses it."""
    services, tasks = users_of(view, network)
    if network.spec.ingress and services:
        raise failed_precondition(
            f"ingress network cannot be removed because service {services[0].id}"
            f" ({services[0].spec.name}) depends on it"
        )
    if services:
        word = "service" if len(services) == 1 else "services"
        names = ", ".join(sorted(service.spec.name for service in services))
        raise failed_precondition(f"network {network.name} is in use by {word} {names}")
    for word, users in (
        ("task", [task for task in tasks if task.attached is None]),
        ("container", [task for task in tasks if task.attached is not None]),
    ):
        if users:
            word += "s" if len(users) > 1 else ""
            names = ", ".join(sorted(task.name for task in users))
            raise failed_precondition(f"network {network.name} is in use by {word} {names}")


def _publishes(service: Service) -> bool:
    return bool(ingress_ports(endpoint_of(service.spec).ports))
