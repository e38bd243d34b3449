"""Decides whether a service that has exited with 0 starts again with its whole app. Pure.

With `restart: "no"` or `on-failure`, it may be a server that was told to exit, or a seed that
must not run twice on its data. A job never starts again once it has completed.
"""

from collections.abc import Sequence

from manager.state.lifecycle.dependencies import all_dependencies, stored_dependencies
from manager.state.lifecycle.job_reruns import why_not_again
from manager.state.lifecycle.one_shots import is_certain_member, is_reachable
from manager.state.view import View
from shoal.model.apps.one_shot import ServiceUptime
from shoal.model.apps.versions import app_of, short_name
from shoal.model.defaults import is_job
from shoal.model.objects import Service, Task
from shoal.model.spec.service import ServiceSpec
from shoal.model.stored_causes import Why, parse_cause


def is_server(view: View, service: Service) -> bool:
    """Whether the service's settings, or those of its app, show that it must keep running."""
    name, waits = service.spec.name, stored_dependencies(view, app_of(service.spec.labels))
    return not is_job(service.spec) and (
        is_reachable(service.spec)
        or any(of_one.get(name) == "service_healthy" for of_one in waits.values())
        or is_certain_member(view, service)
    )


def starts_with_deploy(view: View, service: Service, completed: Sequence[Task]) -> bool:
    """Whether a deploy starts the unchanged service, whose `completed` tasks have exited."""
    if is_job(service.spec) or not completed:
        return False
    messages = (parse_cause(task.status.message).kind for task in completed)
    if all(kind is Why.STOPPED_BY_HAND for kind in messages) or is_server(view, service):
        return True
    uptime = view.keyed(ServiceUptime, service.id)
    return uptime is not None and uptime.is_server and not _why_not_twice(view, service)


def why_not_started(view: View, service: Service, completed: Sequence[Task]) -> str:
    """Return why a start that does not name the service leaves it ended, or ""."""
    return "" if starts_with_deploy(view, service, completed) else _why_not_twice(view, service)


def _why_not_twice(view: View, service: Service) -> str:
    waits = stored_dependencies(view, app_of(service.spec.labels))
    names = all_dependencies(waits, service.spec.name)
    return why_not_again(view, service, filter(None, map(view.service_named, names)))


def left_to_admin(spec: ServiceSpec) -> str:
    """Return the notice about a privileged service that a deployer's command leaves ended."""
    return f"service {short_name(spec)} has ended, and only an admin may start it"
