"""Selects the services that a request names, with their `depends_on` order. Pure."""

from collections.abc import Collection

from msgspec.structs import replace

from manager.apps.compose.app_spec import Condition, Dependency, in_order
from manager.apps.history.releases import History
from manager.apps.history.versions import missing_app
from manager.state.app_policies.dependencies import stored_dependencies
from manager.state.view import View
from shoal.model.apps.names import service_key
from shoal.model.apps.versions import short_name
from shoal.model.errors import NotFound
from shoal.model.formats.wording import with_suggestion
from shoal.model.objects import Service


def named_services(view: View, app: str, names: Collection[str]) -> dict[str, Service]:
    """Return the services with these names in the project, or all, by their full names."""
    services = {short_name(service.spec): service for service in view.services_of_app(app)}
    if not services:
        raise missing_app(view, app)
    keys = [service_key(name) for name in names] or sorted(services)
    if unknown := [key for key in keys if key not in services]:
        known = ", ".join(sorted(services))
        sentence = f"app {app} has no service {unknown[0]!r}, only {known}"
        raise NotFound(with_suggestion(sentence, unknown[0], services))
    return {services[key].spec.name: services[key] for key in keys}


def dependencies(view: View, app: str) -> dict[str, tuple[Dependency, ...]]:
    """Return the dependencies of each service, with dependencies before their dependents."""
    names = sorted(service.spec.name for service in view.services_of_app(app))
    return in_order(names, stored_dependencies(view, app))


def for_running_release(history: History, name: str, wait: Dependency) -> Dependency:
    """Return a service's dependency for a command that leaves the release as it is.

    After a failed migration, the service has worked without the job's code. The job would fail
    again, and must not keep the service stopped or on an old value.
    """

    def has_worked(service: str) -> bool:
        working, live = history.working(service), history.live.get(service)
        return history.release_number(working) == history.release_number(live)

    is_spare = wait.condition is Condition.COMPLETED and not has_worked(wait.service)
    return replace(wait, required=False) if is_spare and has_worked(name) else wait
