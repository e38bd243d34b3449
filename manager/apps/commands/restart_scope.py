"""Finds what a restart does beyond the services that it names, and what it leaves undone."""

import asyncio
from collections.abc import Collection, Iterator, Mapping

from msgspec import Struct

from manager.apps.files.uses import UseFinder
from manager.apps.history.history_store import read_history
from manager.apps.history.service_source import ServiceSource
from manager.apps.history.source_history import SourceHistory
from manager.apps.intents.selection import dependencies, named_services
from manager.apps.services.spec_entries import container_of
from manager.cluster_objects.operations import ClusterOperations
from manager.cluster_objects.store_writer import needs_admin
from manager.orchestration.tasks.readiness import readiness_of
from manager.state.app_policies.role_table import Occasion, command_for, ruling
from manager.state.replicas import is_asleep
from manager.state.view import View, is_stopped
from shoal.model.apps.files.project_binds import file_images
from shoal.model.apps.versions import app_of, short_name
from shoal.model.defaults import is_job
from shoal.model.formats.wording import first_names
from shoal.model.ids import ConfigID
from shoal.model.objects import Service
from shoal.model.spec.service import ServiceSpec

_NAMED = 5


class RestartScope(Struct, frozen=True):
    """`followers` are the full names of the dependents that `depends_on` restarts too."""

    followers: frozenset[str] = frozenset()
    notices: tuple[str, ...] = ()


class _FromFiles(Struct, frozen=True):
    """What a service's Compose files mean for a restart."""

    restarts_with: frozenset[str] = frozenset()
    has_secret_files: bool = False


async def restart_scope(
    operations: ClusterOperations, app: str, names: Collection[str]
) -> RestartScope:
    view = operations.memory
    sources = SourceHistory(view, operations.sealer, read_history(view, app))
    files = await asyncio.to_thread(_read, sources.history.live, sources.running())
    named, notices = named_services(view, app, names), list[str]()
    followers: dict[str, Service] = {}
    for service in _dependents(view, app, named, files):
        if why := _why_left(operations, service):
            key = short_name(service.spec)
            notices.append(f"{key} is not restarted with its dependency: {why}")
        elif not is_asleep(view, service):
            followers[service.spec.name] = service
    with_copies = sorted(
        short_name(service.spec)
        for name, service in (named | followers).items()
        if not is_job(service.spec)
        if _has_copies(view, service.spec) or files.get(name, _FromFiles()).has_secret_files
    )
    if with_copies:
        notices.append(
            f"a restart keeps the deployed copies of the project's files in"
            f" {first_names(with_copies, _NAMED)}: if you have edited one, run `shoal deploy`"
        )
    return RestartScope(frozenset(followers), tuple(notices))


def _read(
    specs: Mapping[str, ServiceSpec], sources: Mapping[str, ServiceSource]
) -> dict[str, _FromFiles]:
    finder, found = UseFinder(), {}
    for name, spec in specs.items():
        uses, applied = finder.of(sources[name], spec), sources[name].applied
        own = uses.secrets.keys() - applied.secrets - applied.named_secrets
        found[name] = _FromFiles(
            restarts_with=uses.image.restarts_with,
            has_secret_files=any(not uses.secrets[key] for key in own),
        )
    return found


def _dependents(
    view: View, app: str, named: Mapping[str, Service], files: Mapping[str, _FromFiles]
) -> Iterator[Service]:
    """Yield the services that have `restart: true` for a named one, also indirectly."""
    services = named_services(view, app, ())
    reached = {short_name(service.spec) for service in named.values()}
    for name in dependencies(view, app):
        if name not in named and reached & files.get(name, _FromFiles()).restarts_with:
            reached.add(short_name(services[name].spec))
            yield services[name]


def _why_left(operations: ClusterOperations, service: Service) -> str:
    view, spec = operations.memory, service.spec
    if is_stopped(view, service):
        return f"it is stopped. To start it, run {command_for('app start', spec)}"
    tasks = readiness_of(view, service)
    found = ruling(view, service, Occasion.RESTARTED_DEPENDENCY, tasks.completed)
    if is_job(spec) and not found.runs:
        return f"it is a job. To run it, use {command_for('run', spec)}"
    if needs_admin(operations.checks, view, spec):
        return f"it is privileged, so only an admin may run {command_for('app restart', spec)}"
    if tasks.completed and not (tasks.running or found.runs):
        return f"it has exited with 0. To run it again, use {command_for('app start', spec)}"
    return ""


def _has_copies(view: View, spec: ServiceSpec) -> bool:
    """Whether it has binds or configs from the project. A small bound file is a config."""
    container, app = container_of(spec), app_of(spec.labels)
    configs = (view.config(ConfigID(reference.config_id)) for reference in container.configs)
    return any(file_images(spec)) or any(
        config is not None and app_of(config.labels) == app for config in configs
    )
