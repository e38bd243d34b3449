"""Resolves `APP[/SERVICE[.REPLICA]]` to services and tasks."""

import argparse
import json
import re
from collections.abc import Sequence
from datetime import datetime

from msgspec import Struct

from shoal.cli.client.api import Client
from shoal.model.api.apps import AppStatus, ServiceStatus
from shoal.model.api.shoal_routes import APP_INSPECT
from shoal.model.errors import NotFound
from shoal.model.formats.json_names import SwarmJSON
from shoal.model.spec.service import ServiceSpec

_APP = re.compile(r"\w[\w.-]*")


class _Container(SwarmJSON, frozen=True, kw_only=True):
    container_id: str = ""


class _TaskStatus(SwarmJSON, frozen=True, kw_only=True):
    timestamp: datetime
    state: str
    err: str = ""
    container_status: _Container = _Container()


class _Task(SwarmJSON, frozen=True, kw_only=True):
    id: str
    service_id: str
    desired_state: str
    status: _TaskStatus
    slot: int = 0
    node_id: str = ""


class _Description(SwarmJSON, frozen=True, kw_only=True):
    hostname: str = ""


class _Node(SwarmJSON, frozen=True, kw_only=True):
    id: str
    description: _Description = _Description()


class _Service(SwarmJSON, frozen=True, kw_only=True):
    spec: ServiceSpec


class Replica(Struct, frozen=True, kw_only=True):
    """A task. Its name is `web.2`, or `web.HOST` if it has no slot."""

    name: str
    task_id: str
    container_id: str
    host: str
    state: str
    since: datetime
    error: str
    is_wanted: bool

    @property
    def is_live(self) -> bool:
        """Whether the task's container runs; a task is `starting` until healthy."""
        return bool(self.container_id) and self.state in ("starting", "running")


class Target(Struct, frozen=True):
    """Services of one app; `replica` is the name of one of their tasks, or "" for all."""

    services: Sequence[ServiceStatus]
    replica: str = ""


def app_name(text: str) -> str:
    """Validate an app name argument."""
    if not _APP.fullmatch(text):
        raise argparse.ArgumentTypeError(f"{text!r} is not a valid app name: see shoal ps")
    return text


def target_name(text: str) -> str:
    """Validate an argument that starts with an app name."""
    app_name(text.partition("/")[0])
    return text


async def app_status(client: Client, app: str) -> AppStatus:
    return await client.get(APP_INSPECT.path(app=app), AppStatus)


async def service_spec(client: Client, service: ServiceStatus) -> ServiceSpec:
    return (await client.get(f"/services/{service.id}", _Service)).spec


async def find_target(client: Client, text: str) -> Target:
    app, _, rest = text.partition("/")
    services = (await app_status(client, app)).services
    if not rest:
        return Target(services)
    for service in services:
        # dots in Compose service names become dashes
        if service.name == rest.replace(".", "-"):
            return Target([service])
    for service in services:
        if rest.startswith(f"{service.name}."):
            return Target([service], rest)
    names = ", ".join(service.name for service in services)
    raise NotFound(f"app {app} has no service {rest!r}, only {names}")


async def list_replicas(client: Client, target: Target) -> list[Replica]:
    """Return the tasks by service and slot, the newest of a slot first."""
    names = {service.id: service.name for service in target.services}
    filters = json.dumps({"service": list(names)})
    tasks = await client.get("/tasks", list[_Task], query={"filters": filters})
    hosts = {n.id: n.description.hostname for n in await client.get("/nodes", list[_Node])}
    tasks.sort(key=lambda t: (names[t.service_id], t.slot, -t.status.timestamp.timestamp()))
    replicas = [
        Replica(
            name=f"{names[task.service_id]}.{task.slot or hosts.get(task.node_id, 0)}",
            task_id=task.id,
            container_id=task.status.container_status.container_id,
            host=hosts.get(task.node_id, ""),
            state=task.status.state,
            since=task.status.timestamp,
            error=task.status.err,
            is_wanted=task.desired_state not in ("shutdown", "remove"),
        )
        for task in tasks
    ]
    chosen = [replica for replica in replicas if target.replica in ("", replica.name)]
    if target.replica and not chosen:
        known = ", ".join(dict.fromkeys(replica.name for replica in replicas)) or "none"
        raise NotFound(f"there is no replica {target.replica!r}; the service has {known}")
    return chosen
