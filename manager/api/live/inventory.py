"""Lists images, volumes, networks, secrets and configs, and what uses each."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any

import msgspec
from msgspec.structs import replace

from manager.apps.volumes.external_volumes import named_volumes
from manager.cluster_objects.lookup import visible_networks
from manager.orchestration.scheduler.outdated_copies import outdated_copies
from manager.orchestration.scheduler.replicated_volumes import is_being_deleted
from manager.orchestration.scheduler.volume_claims import report_of
from manager.state.view import View
from manager.volumes.replication.status import volume_statuses
from shoal.model.api.hosts import NODE_DOWN, OUTDATED, REPLICATED, InventoryItem
from shoal.model.apps.service_images import image_names
from shoal.model.defaults import ingress_ports, secret_and_config_ids
from shoal.model.formats.image_reference import digest_in
from shoal.model.ids import NodeID
from shoal.model.objects import Config, Node, Secret
from shoal.model.spec.network import PREDEFINED_IDS
from shoal.model.spec.service import ServiceSpec
from shoal.model.stack_labels import ANONYMOUS_LABEL, APP_LABEL
from shoal.model.volumes.local_volumes import volume_mounts

_SERVICE_LABEL = "com.docker.swarm.service.name"
_BUILT_IN = ("bridge", "host", "none", "docker_gwbridge")
_Json = Mapping[str, Any]


class HostAnswer(msgspec.Struct, frozen=True):
    """A node's Engine API responses: its objects of one kind, and its containers.

    `usage`: the sizes of its volumes, if they were asked for.
    """

    node: NodeID
    items: bytes
    containers: bytes
    usage: bytes = b"{}"


class _Users:
    """Maps objects to the services (cluster-wide) and containers (per node) using them."""

    def __init__(self, view: View, of_spec: Callable[[ServiceSpec], Iterable[str]]) -> None:
        self._services: dict[tuple[str, str], set[str]] = defaultdict(set)
        self._containers: dict[tuple[str, str], set[str]] = defaultdict(set)
        for service in view.services():
            tasks = view.tasks_of_service(service.id)
            running = {task.spec_version: task.service_spec for task in tasks if not task.ended}
            for key in {
                key for spec in (service.spec, *running.values()) for key in of_spec(spec)
            }:
                self._services["", key].add(service.spec.name)

    def add(
        self, answers: Iterable[HostAnswer], keys: Callable[[_Json], Iterable[str]]
    ) -> None:
        for answer in answers:
            for container in msgspec.json.decode(answer.containers):
                service = (container["Labels"] or {}).get(_SERVICE_LABEL)
                users = self._services if service else self._containers
                for key in keys(container):
                    users[answer.node, key].add(service or container["Names"][0].lstrip("/"))

    def of(self, item: InventoryItem, nodes: Iterable[str], *keys: str) -> InventoryItem:
        """Return the item with the services and containers that use any of `keys`."""
        places = [(node, key) for node in ("", *nodes) for key in keys]
        services, containers = (
            tuple(sorted({name for place in places for name in users.get(place, ())}))
            for users in (self._services, self._containers)
        )
        return replace(item, services=services, containers=containers)


def _images(view: View, answers: Sequence[HostAnswer]) -> Iterator[InventoryItem]:
    users = _Users(view, lambda spec: [name.rpartition("@")[2] for name in image_names(spec)])
    users.add(answers, lambda container: [container["ImageID"]])
    copies: dict[str, dict[NodeID, _Json]] = defaultdict(dict)
    for answer in answers:
        for image in msgspec.json.decode(answer.items):
            copies[image["Id"]][answer.node] = image
    for identity, by_node in copies.items():
        tags = sorted({tag for copy in by_node.values() for tag in copy["RepoTags"] or ()})
        pinned = sorted(
            {name for copy in by_node.values() for name in copy["RepoDigests"] or ()}
        )
        image = next(iter(by_node.values()))
        item = InventoryItem(
            id=identity,
            name=(*tags, *pinned, identity)[0],
            nodes=tuple(by_node),
            tags=tuple(tags),
            size=image["Size"],
            created_at=datetime.fromtimestamp(image["Created"], UTC)
            if image["Created"] > 0
            else None,
        )
        names = (*tags, *(tag.removesuffix(":latest") for tag in tags))
        yield users.of(item, by_node, identity, *names, *map(digest_in, pinned))


def _volumes(view: View, answers: Sequence[HostAnswer]) -> Iterator[InventoryItem]:
    users = _Users(view, named_volumes)
    users.add(
        answers, lambda container: [mount.get("Name", "") for mount in container["Mounts"]]
    )
    outdated = outdated_copies(view)
    for answer in answers:
        measured = msgspec.json.decode(answer.usage).get("Volumes") or ()
        sizes = {volume["Name"]: volume["UsageData"]["Size"] for volume in measured}
        node = view.node(answer.node)
        for volume in msgspec.json.decode(answer.items)["Volumes"] or ():
            name, created = volume["Name"], volume.get("CreatedAt")
            item = InventoryItem(
                id=f"{answer.node}/{name}",
                name=name,
                nodes=(answer.node,),
                detail=volume["Driver"],
                driver=volume["Driver"],
                mounts_device=_mounts_device(volume.get("Options") or {}),
                is_anonymous=ANONYMOUS_LABEL in (volume.get("Labels") or {}),
                size=sizes.get(name),
                created_at=_time(created),
                app=(volume.get("Labels") or {}).get(APP_LABEL, ""),
                hostname=node.name if node is not None else answer.node,
                state=OUTDATED if (answer.node, name) in outdated else "",
            )
            yield users.of(item, item.nodes, name)


def _mounts_device(options: Mapping[str, str]) -> bool:
    return bool(options.get("device")) and options.get("type") not in ("tmpfs", "ramfs")


def _reported_volumes(view: View, nodes: Iterable[Node]) -> Iterator[InventoryItem]:
    """Yield the volumes that nodes have last reported; a service's mount tells the app."""
    users = _Users(view, named_volumes)
    apps = {
        mount.source: mount.volume_options.labels.get(APP_LABEL, "")
        for service in view.services()
        for mount in volume_mounts(service.spec)
        if mount.volume_options is not None and APP_LABEL in mount.volume_options.labels
    }
    for node in nodes:
        report = report_of(view, node.id)
        for name in (*report.local, *report.other):
            item = InventoryItem(
                id=f"{node.id}/{name}",
                name=name,
                nodes=(node.id,),
                detail="local" if name in report.local else "",
                app=apps.get(name, ""),
                hostname=node.name,
                state=NODE_DOWN,
            )
            yield users.of(item, (), name)


def _with_replicated_volumes(view: View, items: list[InventoryItem]) -> list[InventoryItem]:
    """Replace what nodes list of a replicated volume by one item, also if they are down."""
    by_id = {
        item.id: item
        for item in items
        if not is_being_deleted(view, NodeID(item.nodes[0]), item.name)
    }
    for status in volume_statuses(view):
        primary = status.copies[0]
        nodes = tuple(copy.node for copy in status.copies)
        listed = [by_id.pop(id_) for node in nodes if (id_ := f"{node}/{status.name}") in by_id]
        item = InventoryItem(
            id=f"{primary.node}/{status.name}",
            name=status.name,
            nodes=nodes,
            detail=REPLICATED,
            size=status.used,
            created_at=next((copy.created_at for copy in listed if copy.created_at), None),
            services=tuple(
                sorted({*status.services, *(s for c in listed for s in c.services)})
            ),
            containers=tuple(name for copy in listed for name in copy.containers),
            app=status.app,
            hostname=primary.hostname,
            replication=status,
        )
        by_id[item.id] = item
    return list(by_id.values())


def _time(text: str | None) -> datetime | None:
    try:
        return datetime.fromisoformat(text or "")
    except ValueError:  # volume drivers may use any format
        return None


def _networks(view: View, answers: Sequence[HostAnswer]) -> Iterator[InventoryItem]:
    users = _Users(
        view, lambda spec: [network.target for network in spec.task_template.networks]
    )
    users.add(answers, lambda container: container["NetworkSettings"]["Networks"] or ())
    publishing = sorted(s.spec.name for s in view.services() if ingress_ports(s.endpoint.ports))
    for network in visible_networks(view):
        item = InventoryItem(
            id=network.id,
            name=network.name,
            detail=", ".join((network.spec.driver, *(pool.subnet for pool in network.pools))),
            created_at=network.created_at,
            built_in=network.spec.ingress,
        )
        item = users.of(item, (answer.node for answer in answers), network.id, network.name)
        yield replace(item, services=tuple(publishing)) if network.spec.ingress else item
    for item in _local_networks(answers):
        yield users.of(item, item.nodes, item.name, PREDEFINED_IDS.get(item.name, item.name))


def _local_networks(answers: Sequence[HostAnswer]) -> Iterable[InventoryItem]:
    """Return node-local networks; each built-in one is listed only once."""
    found: dict[str, InventoryItem] = {}
    for answer in answers:
        for network in msgspec.json.decode(answer.items):
            if network["Scope"] == "swarm":
                continue
            name, is_built_in = network["Name"], network["Name"] in _BUILT_IN
            key = name if is_built_in else f"{answer.node}/{name}"
            pools = () if is_built_in else network["IPAM"]["Config"] or ()
            found[key] = InventoryItem(
                id=key,
                name=name,
                nodes=(*(found[key].nodes if key in found else ()), answer.node),
                detail=", ".join(
                    (network["Driver"], *(pool.get("Subnet", "") for pool in pools))
                ),
                created_at=None if is_built_in else _time(network["Created"]),
                built_in=is_built_in,
            )
    return found.values()


def _payloads(view: View, payloads: Iterable[Secret | Config]) -> Iterator[InventoryItem]:
    users = _Users(view, lambda spec: secret_and_config_ids(spec.task_template))
    for payload in payloads:
        item = InventoryItem(
            id=payload.id,
            name=payload.name,
            detail="earlier content" if payload.replaced else "",
            size=len(payload.data) if isinstance(payload, Config) else None,
            created_at=payload.created_at,
        )
        item = users.of(item, (), payload.id)
        if item.services or not payload.replaced:
            yield item


KINDS: Mapping[str, Callable[[View, Sequence[HostAnswer]], Iterable[InventoryItem]]] = {
    "images": _images,
    "volumes": _volumes,
    "networks": _networks,
    "secrets": lambda view, _: _payloads(view, view.secrets()),
    "configs": lambda view, _: _payloads(view, view.configs()),
}


def items_of(
    kind: str, view: View, answers: Sequence[HostAnswer], *, of_silent_nodes: bool = False
) -> tuple[InventoryItem, ...]:
    """Return the items of one of `KINDS`, sorted by name."""
    items = list(KINDS[kind](view, sorted(answers, key=lambda answer: answer.node)))
    if of_silent_nodes and kind == "volumes":
        answered = {answer.node for answer in answers}
        items += _reported_volumes(view, (n for n in view.nodes() if n.id not in answered))
    if kind == "volumes":
        items = _with_replicated_volumes(view, items)
    return tuple(sorted(items, key=lambda item: (item.name, item.id)))
