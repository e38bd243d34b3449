"""Selects the services that a request names, with their `depends_on` order. Pure."""

from collections.abc import Collection
from graphlib import CycleError, TopologicalSorter

from manager.apps.compose.app_spec import Condition, Dependency
from manager.apps.records.versions import missing_app, stored_versions
from manager.view import View
from shoal.model.apps.names import service_key
from shoal.model.apps.versions import short_name
from shoal.model.errors import NotFound
from shoal.model.objects import Service


def named_services(view: View, app: str, names: Collection[str]) -> dict[str, Service]:
    """Return the services with these names in the project, or all, by their full names."""
    services = {short_name(service.spec): service for service in view.services_of_app(app)}
    if not services:
        raise missing_app(view, app)
    keys = [service_key(name) for name in names] or sorted(services)
    if unknown := [key for key in keys if key not in services]:
        known = ", ".join(sorted(services))
        raise NotFound(f"app {app} has no service {unknown[0]!r}, only {known}")
    return {services[key].spec.name: services[key] for key in keys}


def dependencies(view: View, app: str) -> dict[str, tuple[Dependency, ...]]:
    """Return the dependencies of each service, with dependencies before their dependents."""
    names = sorted(service.spec.name for service in view.services_of_app(app))
    stored = next((version.depends_on for version in stored_versions(view, app)[-1:]), {})
    waits = {
        name: {other: when for other, when in stored.get(name, {}).items() if other in names}
        for name in names
    }
    try:
        order = list(TopologicalSorter(waits).static_order())
    except CycleError:  # deploying single services from different files can create a cycle
        return dict.fromkeys(names, ())
    return {
        name: tuple(
            Dependency(service=other, condition=Condition(when))
            for other, when in waits[name].items()
        )
        for name in order
    }
