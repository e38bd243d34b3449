"""Follows `depends_on` through an app's services. Pure."""

from collections.abc import Iterable, Mapping, Sequence

from msgspec.structs import replace

from manager.state.view import View
from shoal.model.apps.versions import AppVersion, VersionState, app_of
from shoal.model.defaults import is_job, job_schedule
from shoal.model.sidecars import owner_names
from shoal.model.spec.service import ServiceSpec


def stored_dependencies(view: View, app: str) -> Mapping[str, Mapping[str, str]]:
    """Return each service's dependencies with their conditions, from the version that it runs.

    That is the newest one, unless it has failed and the service has an earlier one's tasks.
    """
    versions = _newest_first(view, app)
    if not versions:
        return {}
    if versions[0].state is not VersionState.FAILED:
        return versions[0].depends_on
    specs = (service.spec for service in view.services_of_app(app))
    stored = {spec.name: _version_of(spec, versions).depends_on for spec in specs}
    return {name: waits[name] for name, waits in stored.items() if name in waits}


def _newest_first(view: View, app: str) -> list[AppVersion]:
    return sorted(view.all_keyed(AppVersion, app), key=lambda version: -version.number)


def _version_of(spec: ServiceSpec, versions: Sequence[AppVersion]) -> AppVersion:
    """A restart changes only `force_update`, and makes no version."""
    template = replace(spec.task_template, force_update=0)
    same = (
        version
        for version in versions
        if version.state is not VersionState.FAILED
        if (stored := version.services.get(spec.name)) is not None
        if replace(stored.task_template, force_update=0) == template
    )
    return next(same, versions[0])


def is_awaited_job(view: View, spec: ServiceSpec) -> bool:
    """Whether a service depends on this job's completion, as on a migration.

    A failed version counts too: its job may run on while the service keeps its old tasks.
    """
    if not is_job(spec) or job_schedule(spec):
        return False
    app = app_of(spec.labels)
    waits = list(stored_dependencies(view, app).values())
    for newest in _newest_first(view, app)[:1]:
        waits += newest.depends_on.values()
    return any(own.get(spec.name) == "service_completed_successfully" for own in waits)


def all_dependencies(direct: Mapping[str, Iterable[str]], name: str) -> list[str]:
    """Return the direct and indirect dependencies of a service, the nearest first."""
    found = [name]
    for service in found:
        found += [other for other in direct.get(service, ()) if other not in found]
    return found[1:]


def stop_order(view: View, app: str) -> dict[str, tuple[str, ...]]:
    """Return the services that stop after each service of an app, if they stop with it.

    A sidecar and its owner stop as one, so each has the dependencies of both. Services that
    depend on each other in that way have no order.
    """
    stored = stored_dependencies(view, app)
    direct = {name: set(waits) for name, waits in stored.items()}
    for service in view.services_of_app(app) if stored else ():
        for owner in owner_names(service.spec):
            direct.setdefault(service.spec.name, set()).add(owner)
            direct.setdefault(owner, set()).add(service.spec.name)
    needed = {name: set(all_dependencies(direct, name)) for name in direct}
    return {
        name: tuple(sorted(other for other in others if name not in needed.get(other, ())))
        for name, others in needed.items()
    }
