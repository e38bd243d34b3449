"""Decides whether a service that has exited with 0 starts again with its whole app. Pure.

With `restart: "no"` or `on-failure`, it may be a server that was told to exit, or a seed that
must not run twice on its data. A job never starts again once it has completed.
"""

from collections.abc import Mapping, Sequence

from manager.lifecycle.job_reruns import why_not_again
from manager.lifecycle.one_shots import is_member, is_reachable
from manager.view import View
from shoal.model.apps.one_shot import ServiceUptime
from shoal.model.apps.versions import AppVersion, app_of
from shoal.model.defaults import is_job
from shoal.model.objects import Service, Task
from shoal.model.stored_causes import Why, parse_cause


def is_server(view: View, service: Service) -> bool:
    """Whether the service's settings, or those of its app, show that it must keep running."""
    name = service.spec.name
    return not is_job(service.spec) and (
        is_reachable(service.spec)
        or any(waits.get(name) == "service_healthy" for waits in _waits(view, service).values())
        or is_member(view, service)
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
    waits, names = _waits(view, service), [service.spec.name]
    for name in names:
        names += [other for other in waits.get(name, ()) if other not in names]
    return why_not_again(view, service, filter(None, map(view.service_named, names[1:])))


def _waits(view: View, service: Service) -> Mapping[str, Mapping[str, str]]:
    versions = view.all_keyed(AppVersion, app_of(service.spec.labels))
    last = max(versions, key=lambda version: version.number, default=None)
    return last.depends_on if last is not None else {}
