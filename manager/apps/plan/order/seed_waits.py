"""Holds back a service with one attempt while its dependencies do not listen yet. Pure."""

from datetime import datetime

from manager.apps.plan.steps import ServiceStep
from manager.apps.services.alarm import Alarm
from manager.state.app_policies.limited_attempts import (
    gets_one_attempt,
    may_get_one_attempt,
    may_serve,
    port_wait,
    up_since,
)
from manager.state.app_policies.roles import is_reachable
from manager.state.serving import is_wanted_and_starting
from manager.state.view import View
from shoal.model.apps.versions import short_name
from shoal.model.defaults import has_health_check
from shoal.model.objects import Service
from shoal.model.spec.service import ServiceSpec


def silent_dependencies(view: View, step: ServiceStep, alarm: Alarm) -> list[str]:
    """Return the dependencies that run without a health check, and have yet to open a port.

    One that is not healthy yet is not awaited, because its check may need this very service.
    """
    if not may_get_one_attempt(step.spec) or is_reachable(step.spec):
        return []
    present = view.service_named(step.spec.name)
    if present is not None and not gets_one_attempt(view, present):
        return []
    others = filter(None, (view.service_named(wait.service) for wait in step.depends_on))
    return [
        short_name(other.spec)
        for other in others
        if may_serve(view, other) and not has_health_check(other.spec)
        if (end := _end_of_wait(view, other, step.spec)) is not None and not alarm.reached(end)
    ]


def _end_of_wait(view: View, server: Service, client: ServiceSpec) -> datetime | None:
    """A task that is still starting gets a limit too: its image may have a health check."""
    tasks = view.tasks_of_service(server.id)
    first = min(
        (task.created_at for task in tasks if is_wanted_and_starting(task)), default=None
    )
    return up_since(view, server, client) or (first and first + port_wait(view, server, client))
