"""Helpers for tests of where an app's tasks are placed. Deploys are sent to m1."""

import asyncio
import copy
import re
from typing import Any

from msgspec.structs import replace

from manager.cluster_objects.services import ServiceUpdate
from manager.orchestration.scheduler.app_nodes import live_tasks
from shoal.model.apps.placement import AppPlacement
from shoal.model.changes import Delete, Update
from shoal.model.objects import Node, Service
from shoal.model.spec.service import Replicated, ServiceSpec
from shoal.model.states import TaskState
from tests.unit.manager.apps.app_cluster import APP, AppCluster, project

ALL = ("m1", "m2", "w1")


def bind(path: str, *, read_only: bool = False, **options: bool) -> dict[str, Any]:
    return {
        "type": "bind",
        "source": path,
        "target": path,
        "read_only": read_only,
        "bind": options,
    }


def volume(name: str) -> dict[str, Any]:
    return {"type": "volume", "source": name, "target": f"/{name}"}


def loopback(port: int) -> list[dict[str, Any]]:
    return [{"host_ip": "127.0.0.1", "published": str(port), "target": 80}]


def service(*mounts: Any, on: str = "", cpus: float = 0, **more: Any) -> dict[str, Any]:
    """Return a service that reserves `cpus`; each node has 2."""
    deploy = more.pop("deploy", {}) | {"resources": {"reservations": {"cpus": str(cpus)}}}
    deploy |= {"placement": {"constraints": [f"node.hostname=={on}"]}} if on else {}
    return {"image": "app", "volumes": list(mounts), "deploy": deploy, **more}


def app(**services: dict[str, Any]) -> dict[str, Any]:
    """Return a document that declares the volumes of its services."""
    mounts = [mount for spec in services.values() for mount in spec["volumes"]]
    names = [mount["source"] for mount in mounts if mount["type"] == "volume"]
    return project(**services) | {"volumes": {name: {} for name in names}}


def node_named(shop: AppCluster, hostname: str) -> Node:
    return next(node for node in shop.memory.nodes() if node.hostname == hostname)


def hosts(shop: AppCluster, *services: str, of: str = APP) -> set[str]:
    names = {node.id: node.hostname for node in shop.memory.nodes()}
    tasks = live_tasks(shop.memory, [f"{of}_{name}" for name in services])
    return {names[task.node_id] for task in tasks if task.node_id}


def waiting(shop: AppCluster, name: str) -> str:
    tasks = shop.memory.tasks_of_service(shop.service(name).id)
    pending = [task for task in tasks if task.wanted and task.status.state is TaskState.PENDING]
    return "\n".join(task.status.err for task in pending)


async def set_availability(shop: AppCluster, hostname: str, availability: str) -> None:
    node = node_named(shop, hostname)
    spec = replace(node.spec, availability=availability)
    await shop.manager.write(Update(replace(node, spec=spec)))
    await asyncio.sleep(30)


async def forget_placement(shop: AppCluster) -> None:
    """Delete the placement records, as if version 0.2 had deployed the app."""
    await shop.manager.write(*map(Delete, shop.memory.all_keyed(AppPlacement)))


def with_advice(document: dict[str, Any], name: str, advice: str, node: str) -> dict[str, Any]:
    """Return the project with the items that the advice says to add to a service."""
    edited = copy.deepcopy(document)
    deploy = edited["services"][name].setdefault("deploy", {})
    added = re.findall(rf"add `(\S+)` to `services\.{name}\.deploy\.(\S+)`", advice)
    items = {key: item.replace("NODE", node) for item, key in added}
    deploy["placement"] = {"constraints": [items.pop("placement.constraints")]}
    deploy["labels"] = dict([items.pop("labels").split("=", 1)])
    assert not items
    return edited


async def scale(shop: AppCluster, name: str, replicas: int) -> None:
    stored = shop.service(name)
    mode = replace(stored.spec.mode, replicated=Replicated(replicas=replicas))
    await _update(shop, stored, replace(stored.spec, mode=mode))


async def _update(shop: AppCluster, stored: Service, spec: ServiceSpec) -> None:
    await shop.manager.operations.services.update(
        stored.id, ServiceUpdate(spec=spec, version=stored.version)
    )
    await asyncio.sleep(30)
