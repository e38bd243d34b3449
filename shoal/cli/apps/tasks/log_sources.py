"""Finds what the names given to `shoal logs` stand for, also if it was removed."""

import argparse
from collections.abc import Iterator, Sequence
from contextlib import suppress

from msgspec import Struct
from msgspec.structs import replace

from shoal.cli.apps.app_selection import current_app, list_apps
from shoal.cli.apps.targets import (
    Replica,
    Target,
    find_target,
    list_replicas,
    list_replicas_of_each,
    listed_target,
    qualified_name,
)
from shoal.cli.apps.tasks.log_reader import search_logs
from shoal.cli.client.api import Client
from shoal.model.api.apps.status import ServiceStatus
from shoal.model.api.routes.docker_routes import SERVICE_INSPECT
from shoal.model.apps.names import service_name
from shoal.model.errors import NotFound, PermissionDenied
from shoal.model.formats.json_names import SwarmJSON
from shoal.model.formats.wording import did_you_mean, with_hint
from shoal.model.logs.search import LogEntry


class _Spec(SwarmJSON, frozen=True, kw_only=True):
    name: str = ""


class _Service(SwarmJSON, frozen=True, kw_only=True):
    spec: _Spec


class LogSource(Struct, frozen=True, kw_only=True):
    """An app, a service or a replica whose logs are wanted.

    Attributes:
        selection: the query parameters that select its logs.
        services: those that exist now, with their canaries; none if it was removed.
        replicas: the tasks of those services.
        replica: the name of the only replica that is wanted, if any.
        is_outside_apps: it is an existing service of no app, such as the ingress.
    """

    app: str
    selection: Sequence[tuple[str, str]]
    services: Sequence[ServiceStatus] = ()
    replicas: Sequence[Replica] = ()
    replica: str = ""
    is_outside_apps: bool = False

    @property
    def is_app(self) -> bool:
        return ("app", self.app) in self.selection

    @property
    def service_names(self) -> set[str]:
        """The names of `services` in the cluster, such as `shop_web`."""
        return {service_name(self.app, service.name) for service in self.services}


async def find_sources(
    client: Client, arguments: argparse.Namespace, texts: Sequence[str]
) -> list[LogSource]:
    """Return what the names stand for, or else the selected app.

    Any number of existing apps and services takes two round trips.
    """
    needs_list = len(texts) > 1 or any("/" not in text for text in texts)
    apps = await list_apps(client) if needs_list else []
    names = [
        await qualified_name(client, arguments, text, may_be_gone=True, listed=apps)
        for text in dict.fromkeys(texts or [""])
    ]
    targets = {
        name: _with_candidates(target)
        for name in names
        if (target := listed_target(apps, name))
    }
    existing: dict[str, LogSource] = {}
    with suppress(NotFound, PermissionDenied):  # `_find_source` then tells which name it is
        of_each = await list_replicas_of_each(client, list(targets.values()))
        for (name, target), replicas in zip(targets.items(), of_each, strict=True):
            existing[name] = _existing_source(name, target, replicas)
    found = [
        existing.get(name) or await _find_source(client, arguments, name) for name in names
    ]
    return [source for source in found if source is not None]


async def _find_source(
    client: Client, arguments: argparse.Namespace, name: str
) -> LogSource | None:
    """Return what a name stands for; None for an app that has neither services nor logs."""
    rest = name.partition("/")[2]
    try:
        target = _with_candidates(await find_target(client, name))
        if not target.services:
            return await _removed_source(client, name, "")
        replicas = await list_replicas(client, target)
    except (NotFound, PermissionDenied) as error:  # a word may be taken for a foreign app
        if not rest and await _is_service(client, name):
            return LogSource(app=name, selection=[("service", name)], is_outside_apps=True)
        if removed := await _removed_source(client, name, current_app(arguments)):
            return removed
        if not rest and (hint := await _near_service(client, current_app(arguments), name)):
            raise type(error)(with_hint(str(error), hint)) from error
        raise
    return _existing_source(name, target, replicas)


def _existing_source(name: str, target: Target, replicas: Sequence[Replica]) -> LogSource:
    app, _, rest = name.partition("/")
    # The manager adds the canaries, one-off tasks and other services as they come and go.
    selection = [("service", service.id) for service in target.services]
    return LogSource(
        app=app,
        selection=selection if rest else [("app", app), *selection],
        services=target.services,
        replicas=replicas,
        replica=target.replica,
    )


async def _is_service(client: Client, name: str) -> bool:
    """Whether a service has exactly this name. Docker's route also finds a prefix of an ID."""
    with suppress(NotFound, PermissionDenied):
        return (await client.get(SERVICE_INSPECT.path(id=name), _Service)).spec.name == name
    return False


def _with_candidates(target: Target) -> Target:
    """Add the new version of each service that has a canary, as `web-canary`."""
    candidates = (
        replace(service, name=f"{service.name}-canary", id=service.canary.candidate_id)
        for service in target.services
        if service.canary is not None and service.canary.candidate_id
    )
    return target if target.replica else Target([*target.services, *candidates])


async def _removed_source(client: Client, name: str, selected_app: str) -> LogSource | None:
    """Return the removed app, service or replica of that name, if it has left any lines."""
    for source in _removed_meanings(name, selected_app):
        query = [*source.selection, ("ended", "1"), ("tail", "1")]
        with suppress(NotFound, PermissionDenied):  # the app is hidden from this user
            pages = [page async for page in search_logs(client, query, "1", follow=False)]
            lines = (line for page in pages for line in page.lines)
            if any(source.replica.partition(".")[2] in ("", place_of(line)) for line in lines):
                return source
    return None


def place_of(line: LogEntry) -> str:
    """Return the slot of a line's task, or its node if it has no slot."""
    slot = line.task.rsplit(".", 2)[1]
    return slot if slot.isdigit() and int(slot) else line.host


def _removed_meanings(name: str, selected_app: str) -> Iterator[LogSource]:
    app, _, rest = name.partition("/")
    if not rest:
        yield LogSource(app=app, selection=[("service", app)])
        yield LogSource(app=app, selection=[("app", app)])
        app, rest = selected_app, name
    if app:
        selection = [("service", service_name(app, rest.partition(".")[0]))]
        yield LogSource(app=app, selection=selection, replica=rest if "." in rest else "")


async def _near_service(client: Client, selected_app: str, name: str) -> str:
    """Suggest the service that a word was meant to be, as it has to be typed."""
    apps = {
        app.name: [service.name for service in app.services] for app in await list_apps(client)
    }
    of_others = (did_you_mean(name, keys, f"{other}/") for other, keys in apps.items())
    return did_you_mean(name, apps.get(selected_app, ())) or next(filter(None, of_others), "")
