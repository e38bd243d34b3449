"""The scheduler's filters: whether a node can run a task, and why not. Pure.

A filter returns None, or the reason for rejecting the node; the first rejection wins. A
`Demand` holds the requirements of one service and spec version, computed once for all its
tasks.

A new filter needs its reason in `Why`, and an entry in `pipeline.relevant_filters`.
"""

from collections.abc import Callable, Mapping
from functools import lru_cache

import msgspec

from manager.state.node_fit.nodeinfo import Load
from shoal.model.defaults import host_ports, protocol_of
from shoal.model.errors import InvalidArgument
from shoal.model.ids import NodeID
from shoal.model.logs.options import is_log_plugin
from shoal.model.nodes.platforms import platform_name, platform_of, supports
from shoal.model.nodes.plugins import (
    LOG,
    PROBLEM,
    VOLUME,
    is_volume_plugin,
    reported,
    short_name,
)
from shoal.model.objects import Node
from shoal.model.services.constraints import Constraint, first_unmet, parse_all
from shoal.model.services.resources import NOTHING_RESERVED, missing_resource, reservations_of
from shoal.model.spec.service import ServiceSpec
from shoal.model.spec.task import Placement, Platform, Resources, TaskSpec
from shoal.model.states import Availability, NodeState
from shoal.model.stored_causes import StoredCause, Why

_NO_PLACEMENT = Placement()


class Demand(msgspec.Struct, frozen=True, kw_only=True):
    """The node requirements of the tasks of one service and spec version.

    Attributes:
        tasks_per_node: how many of the service's tasks count on each node; only filled if
            there is a maximum.
        invalid_placement: why the placement cannot be parsed; empty if it can.
    """

    resources: Resources
    constraints: tuple[Constraint, ...] = ()
    platforms: tuple[Platform, ...] = ()
    host_ports: frozenset[tuple[str, int]] = frozenset()
    max_replicas: int = 0
    plugins: tuple[str, ...] = ()
    tasks_per_node: Mapping[NodeID, int] = msgspec.field(default_factory=dict)
    invalid_placement: str = ""

    @property
    def needs_room(self) -> bool:
        """Whether tasks of other services can keep these from a node."""
        return bool(self.host_ports) or self.resources != NOTHING_RESERVED


def demand_of(spec: ServiceSpec, tasks_per_node: Mapping[NodeID, int]) -> Demand:
    """Return the node requirements of a spec's tasks."""
    placement = spec.task_template.placement or _NO_PLACEMENT
    constraints: tuple[Constraint, ...] = ()
    invalid_placement = ""
    try:
        constraints = parse_all(placement.constraints)
    except InvalidArgument as error:
        invalid_placement = str(error)
    return Demand(
        resources=reservations_of(spec.task_template),
        constraints=constraints,
        platforms=placement.platforms,
        host_ports=frozenset(
            (protocol_of(port), port.published_port)
            for port in host_ports(spec)
            if port.published_port
        ),
        plugins=_plugins_of(spec.task_template),
        max_replicas=placement.max_replicas,
        tasks_per_node=tasks_per_node,
        invalid_placement=invalid_placement,
    )


def _plugins_of(task: TaskSpec) -> tuple[str, ...]:
    mounts = task.container_spec.mounts if task.container_spec is not None else ()
    drivers = [mount.volume_options.driver_config for mount in mounts if mount.volume_options]
    names = [driver.name for driver in drivers if driver and is_volume_plugin(driver.name)]
    if task.log_driver is not None and is_log_plugin(task.log_driver.name):
        names.append(task.log_driver.name)
    return tuple(map(short_name, names))


Filter = Callable[[Demand, Node, Load], StoredCause | None]


def ready(demand: Demand, node: Node, load: Load) -> StoredCause | None:
    """The node is ready, has a session, and is not paused, drained or shutting down."""
    del demand
    if node.spec.availability == Availability.ACTIVE and load.is_shutting_down(node.id):
        return Why.REBOOTING()
    if node.state is not NodeState.READY:
        return Why.OTHER(f"node is {node.state.value}")
    if node.lost_since is not None:
        return Why.OTHER("node has lost its session")
    match node.spec.availability:
        case Availability.PAUSE:
            return Why.OTHER("node is paused")
        case Availability.DRAIN:
            return Why.OTHER("node is drained")
        case _:
            return None


def subnet(demand: Demand, node: Node, load: Load) -> StoredCause | None:
    """The node has a subnet for the addresses of its tasks."""
    del demand, load
    return None if node.subnet else Why.OTHER("no free subnet in the cluster's node pool")


def resources(demand: Demand, node: Node, load: Load) -> StoredCause | None:
    """The node has enough free CPU, memory and generic resources for the reservations."""
    wanted = demand.resources
    if not (wanted.nano_cpus or wanted.memory_bytes or wanted.generic_resources):
        return None
    return missing_resource(
        wanted, load.available(node, generic=bool(wanted.generic_resources))
    )


def constraints(demand: Demand, node: Node, load: Load) -> StoredCause | None:
    """The node matches every placement constraint."""
    del load
    if demand.invalid_placement:
        return Why.OTHER(demand.invalid_placement)
    unmet = first_unmet(demand.constraints, node)
    return Why.CONSTRAINT(unmet.text) if unmet is not None else None


def platform(demand: Demand, node: Node, load: Load) -> StoredCause | None:
    """The image supports the node's operating system and architecture."""
    del load
    if not demand.platforms or supports(demand.platforms, has := platform_of(node)):
        return None
    return Why.OTHER(f"image is not made for {platform_name(has)}")


def plugins(demand: Demand, node: Node, load: Load) -> StoredCause | None:
    """The node has the task's volume and log plugins, matched by name only."""
    del load
    for name in demand.plugins:
        if name not in reported(node, VOLUME, LOG):
            problem = reported(node, PROBLEM).get(name)
            return Why.PLUGIN_FAILS(name, problem) if problem else Why.NO_PLUGIN(name)
    return None


def host_port(demand: Demand, node: Node, load: Load) -> StoredCause | None:
    """The task's host-mode ports are free on the node."""
    for port, why in _port_refusals(demand.host_ports):
        if load.holds_port(node.id, port):
            return why
    return None


@lru_cache(maxsize=256)
def _port_refusals(
    ports: frozenset[tuple[str, int]],
) -> tuple[tuple[tuple[str, int], StoredCause], ...]:
    return tuple((port, Why.PORT_IN_USE(str(port[1]), port[0])) for port in sorted(ports))


def max_replicas(demand: Demand, node: Node, load: Load) -> StoredCause | None:
    """The node has fewer tasks of the service than `MaxReplicas`."""
    del load
    if demand.max_replicas and demand.tasks_per_node.get(node.id, 0) >= demand.max_replicas:
        return Why.MAX_REPLICAS(str(demand.max_replicas))
    return None


NODE_FILTERS: tuple[Filter, ...] = (
    ready,
    subnet,
    resources,
    constraints,
    platform,
    plugins,
    host_port,
    max_replicas,
)
