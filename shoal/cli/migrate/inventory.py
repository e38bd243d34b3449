"""Reads the objects of a Docker Swarm or Shoal cluster through the Engine API."""

from collections.abc import Mapping
from datetime import datetime

import msgspec
from msgspec import Struct, field
from msgspec.structs import replace

from shoal.cli.client.api import Client, Query
from shoal.model.defaults import is_job, restart_rule
from shoal.model.errors import Internal
from shoal.model.formats.json_names import SwarmJSON, fold_keys
from shoal.model.objects import EPOCH
from shoal.model.spec.network import NetworkSpec
from shoal.model.spec.node import NodeSpec
from shoal.model.spec.secrets_and_configs import PayloadSpec
from shoal.model.spec.service import EndpointSpec, ServiceSpec
from shoal.model.spec.task import ContainerSpec, Placement, Platform
from shoal.model.states import RestartCondition

_UNWANTED = ("shutdown", "remove")
_ENDED = (*_UNWANTED, "complete", "failed", "rejected", "orphaned")


class Version(SwarmJSON, frozen=True, kw_only=True):
    """The object version that an update must specify."""

    index: int = 0


class Service(SwarmJSON, frozen=True, kw_only=True):
    """A service. `endpoint` includes the ports that the cluster assigned."""

    id: str
    spec: ServiceSpec
    endpoint: EndpointSpec = EndpointSpec()

    @property
    def name(self) -> str:
        return self.spec.name


class ContainerStatus(SwarmJSON, frozen=True, kw_only=True):
    """A task's container ID; empty until the container exists."""

    container_id: str = ""


class Status(SwarmJSON, frozen=True, kw_only=True):
    """The status of a task or a node."""

    state: str = ""
    err: str = ""
    addr: str = ""
    container_status: ContainerStatus = ContainerStatus()


class Task(SwarmJSON, frozen=True, kw_only=True):
    """A task. Tasks of global services have no slot."""

    id: str
    service_id: str = ""
    node_id: str = ""
    slot: int = 0
    created_at: datetime = EPOCH
    desired_state: str = ""
    status: Status = Status()

    @property
    def runs(self) -> bool:
        return self.status.state == self.desired_state == "running"

    @property
    def is_unfinished(self) -> bool:
        return self.desired_state not in _UNWANTED and self.status.state not in _ENDED


class Labelled(SwarmJSON, frozen=True, kw_only=True):
    """An object of which only the labels are read."""

    labels: Mapping[str, str] = field(default_factory=dict)


class Description(SwarmJSON, frozen=True, kw_only=True):
    """A node's self-reported description."""

    hostname: str = ""
    platform: Platform = Platform()
    engine: Labelled = Labelled()


class Node(SwarmJSON, frozen=True, kw_only=True):
    """A node of either cluster."""

    id: str
    version: Version = Version()
    spec: NodeSpec = NodeSpec()
    description: Description = Description()
    status: Status = Status()

    @property
    def name(self) -> str:
        return self.description.hostname or self.id

    @property
    def is_ready(self) -> bool:
        return self.status.state == "ready"


class Network(NetworkSpec, frozen=True, kw_only=True):
    """A listed network, which has the same fields as a create request."""

    id: str = ""


class Payload(SwarmJSON, frozen=True, kw_only=True):
    """A config, or a secret without its data."""

    id: str
    spec: PayloadSpec


class Inventory(Struct, frozen=True, kw_only=True):
    """A cluster's objects: nodes by ID, the rest by name. Specs use network names, not IDs."""

    services: Mapping[str, Service] = {}
    tasks: Mapping[str, list[Task]] = {}
    """Keyed by service ID, oldest first."""
    nodes: Mapping[str, Node] = {}
    networks: Mapping[str, Network] = {}
    configs: Mapping[str, Payload] = {}
    secrets: Mapping[str, Payload] = {}


def container_of(spec: ServiceSpec) -> ContainerSpec:
    return spec.task_template.container_spec or ContainerSpec()


def placement_of(spec: ServiceSpec) -> Placement:
    return spec.task_template.placement or Placement()


def last_states(cluster: Inventory, service: Service) -> list[str]:
    """Return the state of the newest task of each slot."""
    tasks = cluster.tasks.get(service.id, ())
    kept = (task for task in tasks if task.desired_state != "remove")
    return list({task.slot or task.node_id: task.status.state for task in kept}.values())


def has_ended(cluster: Inventory, service: Service) -> bool:
    """Whether a service that is no job has only tasks that its restart policy leaves ended."""
    states, condition = last_states(cluster, service), restart_rule(service.spec).condition
    if is_job(service.spec) or condition is RestartCondition.ANY or not states:
        return False
    if any(task.is_unfinished for task in cluster.tasks[service.id]):
        return False
    return condition is RestartCondition.NONE or set(states) == {"complete"}


async def read[T](client: Client, path: str, kind: type[T], query: Query | None = None) -> T:
    """Like `Client.get`, but accepts Go's null for empty values."""
    answer = await client.get(path, object, query=query)
    try:
        return msgspec.convert(fold_keys(answer, kind), kind)
    except msgspec.ValidationError as error:
        raise Internal(
            f"cannot parse the response of {client.url} to {path}: {error}"
        ) from error


async def read_payloads(client: Client, path: str) -> dict[str, Payload]:
    return {payload.spec.name: payload for payload in await read(client, path, list[Payload])}


async def read_tasks(client: Client) -> dict[str, list[Task]]:
    found: dict[str, list[Task]] = {}
    for task in sorted(await read(client, "/tasks", list[Task]), key=lambda t: t.created_at):
        found.setdefault(task.service_id, []).append(task)
    return found


async def read_inventory(client: Client) -> Inventory:
    services = await read(client, "/services", list[Service])
    networks = await read(client, "/networks", list[Network])
    names = {network.id: network.name for network in networks}
    for service in services:
        for attachment in (*service.spec.task_template.networks, *service.spec.networks):
            if (
                attachment.target not in names
            ):  # the cluster's `host` and `bridge` are not listed
                names[attachment.target] = (
                    await read(client, f"/networks/{attachment.target}", Network)
                ).name
    return Inventory(
        services={
            one.name: _with_network_names(one, names)
            for one in sorted(services, key=lambda one: one.name)
        },
        tasks=await read_tasks(client),
        nodes={node.id: node for node in await read(client, "/nodes", list[Node])},
        networks={
            network.name: network
            for network in networks
            if network.scope == "swarm" and not network.ingress
        },
        configs=await read_payloads(client, "/configs"),
        secrets=await read_payloads(client, "/secrets"),
    )


def _with_network_names(service: Service, names: Mapping[str, str]) -> Service:
    spec, template = service.spec, service.spec.task_template
    named = (
        replace(attachment, target=names[attachment.target])
        for attachment in template.networks or spec.networks
    )
    template = replace(template, networks=tuple(named))
    return replace(service, spec=replace(spec, task_template=template, networks=()))
