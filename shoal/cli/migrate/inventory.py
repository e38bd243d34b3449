"""What a cluster has, read through the Engine API: the same for Docker Swarm and for Shoal."""

from collections.abc import Mapping
from datetime import datetime
from typing import TypeVar

import msgspec
from msgspec import Struct, field
from msgspec.structs import replace

from shoal.cli.client.api import Client, Query
from shoal.model.errors import Internal
from shoal.model.formats.json_names import SwarmJSON, fold_keys
from shoal.model.objects import EPOCH
from shoal.model.spec.network import NetworkSpec
from shoal.model.spec.node import NodeSpec
from shoal.model.spec.secrets_and_configs import PayloadSpec
from shoal.model.spec.service import EndpointSpec, ServiceSpec
from shoal.model.spec.task import ContainerSpec, Placement, Platform

T = TypeVar("T")
_UNWANTED = ("shutdown", "remove")
_ENDED = (*_UNWANTED, "complete", "failed", "rejected", "orphaned")


class Version(SwarmJSON, frozen=True, kw_only=True):
    """What an update has to name."""

    index: int = 0


class Service(SwarmJSON, frozen=True, kw_only=True):
    """`endpoint` also has the ports that the cluster has chosen."""

    id: str
    spec: ServiceSpec
    endpoint: EndpointSpec = EndpointSpec()

    @property
    def name(self) -> str:
        return self.spec.name


class ContainerStatus(SwarmJSON, frozen=True, kw_only=True):
    """Empty until a task has a container."""

    container_id: str = ""


class Status(SwarmJSON, frozen=True, kw_only=True):
    """Of a task or of a node."""

    state: str = ""
    err: str = ""
    addr: str = ""
    container_status: ContainerStatus = ContainerStatus()


class Task(SwarmJSON, frozen=True, kw_only=True):
    """A task of a global service has no slot."""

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
    """Something of which only the labels matter."""

    labels: Mapping[str, str] = field(default_factory=dict)


class Description(SwarmJSON, frozen=True, kw_only=True):
    """What a node says about itself."""

    hostname: str = ""
    platform: Platform = Platform()
    engine: Labelled = Labelled()


class Node(SwarmJSON, frozen=True, kw_only=True):
    """A host of either cluster."""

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
    """A network is listed in the shape in which it is created."""

    id: str = ""


class Payload(SwarmJSON, frozen=True, kw_only=True):
    """A config, or a secret without its data."""

    id: str
    spec: PayloadSpec


class Inventory(Struct, frozen=True, kw_only=True):
    """Nodes go by id, all else by name; so do the networks in services' specs."""

    services: Mapping[str, Service] = {}
    tasks: Mapping[str, list[Task]] = {}
    """By the id of their service, the oldest first."""
    nodes: Mapping[str, Node] = {}
    networks: Mapping[str, Network] = {}
    configs: Mapping[str, Payload] = {}
    secrets: Mapping[str, Payload] = {}


def container_of(spec: ServiceSpec) -> ContainerSpec:
    return spec.task_template.container_spec or ContainerSpec()


def placement_of(spec: ServiceSpec) -> Placement:
    return spec.task_template.placement or Placement()


async def read(client: Client, path: str, kind: type[T], query: Query | None = None) -> T:
    """Like `Client.get`, for answers in which Go writes null for what is empty."""
    answer = await client.get(path, object, query=query)
    try:
        return msgspec.convert(fold_keys(answer, kind), kind)
    except msgspec.ValidationError as error:
        raise Internal(f"cannot read the answer of {client.url} to {path}: {error}") from error


async def read_payloads(client: Client, path: str) -> dict[str, Payload]:
    return {one.spec.name: one for one in await read(client, path, list[Payload])}


async def read_tasks(client: Client) -> dict[str, list[Task]]:
    found: dict[str, list[Task]] = {}
    for task in sorted(await read(client, "/tasks", list[Task]), key=lambda t: t.created_at):
        found.setdefault(task.service_id, []).append(task)
    return found


async def read_inventory(client: Client) -> Inventory:
    services = await read(client, "/services", list[Service])
    networks = await read(client, "/networks", list[Network])
    names = {one.id: one.name for one in networks}
    for service in services:
        for one in (*service.spec.task_template.networks, *service.spec.networks):
            if one.target not in names:  # the cluster's `host` and `bridge` are not listed
                names[one.target] = (
                    await read(client, f"/networks/{one.target}", Network)
                ).name
    return Inventory(
        services={
            one.name: _with_network_names(one, names)
            for one in sorted(services, key=lambda one: one.name)
        },
        tasks=await read_tasks(client),
        nodes={one.id: one for one in await read(client, "/nodes", list[Node])},
        networks={
            one.name: one for one in networks if one.scope == "swarm" and not one.ingress
        },
        configs=await read_payloads(client, "/configs"),
        secrets=await read_payloads(client, "/secrets"),
    )


def _with_network_names(service: Service, names: Mapping[str, str]) -> Service:
    spec, template = service.spec, service.spec.task_template
    named = (
        replace(one, target=names[one.target]) for one in template.networks or spec.networks
    )
    template = replace(template, networks=tuple(named))
    return replace(service, spec=replace(spec, task_template=template, networks=()))
