"""Resolves the names that users type to apps, services, tasks and volumes.

A service is `shop/web`, `shop_web`, or `web` in the selected app; `.2` after it selects a task.
An app with exactly the given name wins, unless it has several services and one is needed.
"""

import argparse
import json
from collections.abc import Container, Mapping, Sequence
from datetime import datetime
from typing import override

from msgspec import Struct

from shoal.cli.apps.app_selection import (
    ALL_APPS,
    app_flag,
    app_name,
    current_app,
    list_apps,
    selected_app,
)
from shoal.cli.client.api import Client, Query
from shoal.cli.client.near_names import suggest_app
from shoal.model.api.apps.status import AppStatus, ServiceStatus
from shoal.model.api.routes.shoal_routes import APP_INSPECT
from shoal.model.apps.names import service_key, service_name
from shoal.model.errors import ClusterError, InvalidArgument, NotFound
from shoal.model.formats.json_names import SwarmJSON
from shoal.model.formats.wording import with_suggestion
from shoal.model.stored_causes import Why, parse_cause

_LIVE, _UNWANTED = ("starting", "running"), ("shutdown", "remove")


class _Container(SwarmJSON, frozen=True, kw_only=True):
    container_id: str = ""


class _TaskStatus(SwarmJSON, frozen=True, kw_only=True):
    timestamp: datetime
    state: str
    message: str = ""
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
    slot: int = 0
    node_id: str = ""

    @override
    def __str__(self) -> str:
        return f"{self.name} on {self.host}" if self.host else self.name

    @property
    def is_live(self) -> bool:
        """Whether the task's container runs; a task is `starting` until healthy."""
        return bool(self.container_id) and self.state in _LIVE


class Target(Struct, frozen=True):
    """Services of one app; `replica` is the name of one of their tasks, or "" for all."""

    services: Sequence[ServiceStatus]
    replica: str = ""


def target_name(text: str) -> str:
    """Validate an argument that starts with an app name."""
    app_name(text.partition("/")[0])
    return text


async def app_status(client: Client, app: str) -> AppStatus:
    return await client.get(APP_INSPECT.path(app=app), AppStatus)


async def qualified_name(
    client: Client,
    arguments: argparse.Namespace,
    text: str | None,
    *,
    is_service: bool = False,
    prefers_service: bool = False,
    may_be_gone: bool = False,
    listed: Sequence[AppStatus] | None = None,
) -> str:
    """Return a name as `APP` or `APP/SERVICE[.REPLICA]`. Without a name, the selected app.

    With `is_service`, the command takes one service: `web` is looked up in the selected app,
    and then in the app `web`. If that app has only one service, it comes first, unless the
    command `prefers_service`. With `may_be_gone`, an unknown name is returned, since logs and
    volumes outlive their app. `listed` is the result of `list_apps`, if the caller has it.
    """
    if not text:
        return await selected_app(client, arguments)
    flag = app_flag(arguments)
    if "/" in text:
        if flag not in ("", text.partition("/")[0]):
            raise InvalidArgument(f"{text} is not in app {flag}: leave out --app")
        return text
    listed = await list_apps(client) if listed is None else listed
    apps = {app.name: app for app in listed if flag in ("", app.name)}
    if text in apps and not (is_service and (prefers_service or len(apps[text].services) > 1)):
        return text
    qualified = (name for app in apps.values() if (name := _from_cluster_name(app, text)))
    if text not in apps and (found := next(qualified, "")):
        return found
    current = apps.get(current_app(arguments))
    if current and _match(current.services, text):
        return f"{current.name}/{text}"
    namesake = apps.get(text.rpartition(".")[0] if text not in apps else text)
    if is_service and namesake and _match(namesake.services, text):
        return f"{namesake.name}/{text}"
    if flag not in ("", text):
        return f"{flag}/{text}"
    if current and current.services and text not in apps and not may_be_gone:
        names = [service.name for service in current.services]
        sentence = f"app {text} not found, and app {current.name} has only {', '.join(names)}"
        raise NotFound(with_suggestion(sentence, text, (*names, *apps)))
    return text


def reads_of_target(
    arguments: argparse.Namespace, text: str | None
) -> list[str | tuple[str, Query]]:
    """Return the reads that find a name and its app's status, if it starts with an app."""
    status = APP_INSPECT.path(app=(text or app_flag(arguments)).partition("/")[0])
    return [ALL_APPS, status] if text and "/" not in text else [status]


async def qualified_service(client: Client, arguments: argparse.Namespace, text: str) -> str:
    """Return the `qualified_name` for a command that reaches the tasks of one service."""
    return await qualified_name(client, arguments, text, is_service=True)


async def named_app(client: Client, arguments: argparse.Namespace, text: str | None) -> str:
    """Return the app that an optional `APP` argument names, or else the selected app."""
    if text and app_flag(arguments) not in ("", text):
        raise InvalidArgument(f"name one app, not {text} and --app {app_flag(arguments)}")
    return text or await selected_app(client, arguments)


def _from_cluster_name(app: AppStatus, text: str) -> str:
    """Return `shop/web.2` for `shop_web.2`, or "" if the app has no such service."""
    name, dot, replica = text.partition(".")
    for service in app.services:
        if name == service_name(app.name, service.name):
            return f"{app.name}/{service.name}{dot}{replica}"
    rest = text.removeprefix(f"{app.name}_")
    return f"{app.name}/{rest}" if rest != text and _match(app.services, rest) else ""


def _match(services: Sequence[ServiceStatus], text: str) -> Target | None:
    for service in services:
        if service.name == service_key(text):
            return Target([service])
    for service in services:
        if text.startswith(f"{service.name}."):
            return Target([service], text)
    return None


def listed_target(apps: Sequence[AppStatus], text: str) -> Target | None:
    """Return the target of a `qualified_name`, if one of these apps has such services."""
    name, _, rest = text.partition("/")
    if not (services := next((app.services for app in apps if app.name == name), ())):
        return None
    return _match(services, rest) if rest else Target(services)


async def find_target(client: Client, text: str) -> Target:
    """Return the services and the replica of a `qualified_name`."""
    app, _, rest = text.partition("/")
    try:
        services = (await app_status(client, app)).services
    except ClusterError as error:
        await suggest_app(client, error, app)
        raise
    if not rest:
        return Target(services)
    if target := _match(services, rest):
        return target
    names = [service.name for service in services]
    sentence = f"app {app} has no service {rest!r}, only {', '.join(names)}"
    raise NotFound(with_suggestion(sentence, rest.partition(".")[0], names))


async def find_service(
    client: Client, arguments: argparse.Namespace, text: str | None
) -> tuple[str, ServiceStatus]:
    """Return a deployed service and its app. An app of one service stands for it."""
    name = await qualified_name(client, arguments, text, is_service=True, prefers_service=True)
    app = name.partition("/")[0]
    target = await find_target(client, name)
    if target.replica:
        service = target.services[0].name
        raise InvalidArgument(f"{text} is a task: name its service, {app}/{service}")
    if len(target.services) > 1:
        choices = ", ".join(f"{app}/{service.name}" for service in target.services)
        raise InvalidArgument(f"specify which service: {choices}")
    return app, target.services[0]


def service_of(app: str, text: str, known: Container[str] = ()) -> str:
    """Return `web` for `web`, `shop/web` or `shop_web`; the app need not be deployed.

    `known` has the app's services, one of which may itself start with `shop_`.
    """
    owner, slash, rest = text.partition("/")
    if slash and owner != app:
        raise InvalidArgument(f"{text} is not a service of app {app}")
    if slash or service_key(text) in known:
        return service_key(rest if slash else text)
    return service_key(text.removeprefix(f"{app}_"))


def volume_name(text: str, app: str = "", known: Container[str] = ()) -> str:
    """Return `shop_data` for `shop/data`, and for `data` if `app` has such a `known` volume.

    A `known` volume with exactly the given name wins.
    """
    if text in known:
        return text
    owner, slash, rest = text.partition("/")
    if slash and owner and rest:
        return f"{owner}_{rest}"
    return f"{app}_{text}" if app and f"{app}_{text}" in known else text


async def node_names(client: Client) -> dict[str, str]:
    """Return the hostname of each node, by ID."""
    return {n.id: n.description.hostname for n in await client.get("/nodes", list[_Node])}


async def is_serving(client: Client, replica: Replica) -> bool:
    """Whether a task still runs, and is not being replaced."""
    try:
        task = await client.get(f"/tasks/{replica.task_id}", _Task)
    except NotFound:
        return False
    return task.desired_state not in _UNWANTED and task.status.state in _LIVE


def _why_killed(status: _TaskStatus) -> str:
    return status.message if parse_cause(status.message).kind is Why.KILLED else ""


async def list_replicas(client: Client, target: Target) -> list[Replica]:
    """Return the tasks by service and slot, the newest of a slot first."""
    [replicas] = await list_replicas_of_each(client, [target])
    return replicas


async def list_replicas_of_each(
    client: Client, targets: Sequence[Target]
) -> list[list[Replica]]:
    """Return the `list_replicas` of each target, in one round trip."""
    if not targets:
        return []
    services = dict.fromkeys(service.id for target in targets for service in target.services)
    query = {"filters": json.dumps({"service": list(services)})}
    client.read_ahead(("/tasks", query), "/nodes")
    tasks = await client.get("/tasks", list[_Task], query=query)
    hosts = await node_names(client)
    return [_replicas(target, tasks, hosts) for target in targets]


def _replicas(
    target: Target, listed: Sequence[_Task], hosts: Mapping[str, str]
) -> list[Replica]:
    names = {service.id: service.name for service in target.services}
    tasks = [task for task in listed if task.service_id in names]
    tasks.sort(key=lambda t: (names[t.service_id], t.slot, -t.status.timestamp.timestamp()))
    replicas = [
        Replica(
            name=f"{names[task.service_id]}.{task.slot or hosts.get(task.node_id, 0)}",
            task_id=task.id,
            container_id=task.status.container_status.container_id,
            host=hosts.get(task.node_id, ""),
            state=task.status.state,
            since=task.status.timestamp,
            error=task.status.err or _why_killed(task.status),
            is_wanted=task.desired_state not in _UNWANTED,
            slot=task.slot,
            node_id=task.node_id,
        )
        for task in tasks
    ]
    chosen = [replica for replica in replicas if target.replica in ("", replica.name)]
    if target.replica and not chosen:
        known = ", ".join(dict.fromkeys(replica.name for replica in replicas)) or "none"
        raise NotFound(f"there is no replica {target.replica!r}; the service has {known}")
    return chosen
