"""Decides when a service with `min: 0` is idle, and what keeps it from sleeping. Pure."""

import msgspec

from manager.automation.autoscaling.observation import is_in_release
from manager.ingress.traefik_service import proxy_service
from manager.state.app_policies.found_data import has_found_data
from manager.state.serving import gets_requests
from manager.state.view import View
from shoal.model.ids import TaskID
from shoal.model.objects import Service
from shoal.model.traffic import Traffic


class Quiet(msgspec.Struct, frozen=True, kw_only=True):
    """A period without use: its start on the monotonic clock, and what would end it.

    Attributes:
        is_closed: it has lasted long enough, so the tasks were taken out of the routes.
        closed_at: when the store first showed that.
    """

    since: float
    requests: int
    spec_version: int
    tasks: frozenset[TaskID]
    is_closed: bool = False
    closed_at: float | None = None


def quiet_after(
    before: Quiet | None, view: View, service: Service, traffic: Traffic, now: float
) -> Quiet | None:
    """Return the service's period without use after a reading; None while it is in use.

    A new task or spec begins a new period, so a slow start does not count as idle time, and a
    service that keeps crashing stays awake and is reported. A silent node does not: its
    requests are counted when it reports again.
    """
    serving = (t.id for t in view.tasks_of_service(service.id) if gets_requests(view, t))
    tasks = frozenset(serving)
    if not tasks or traffic.connections or is_in_release(view, service):
        return None
    if service.update is not None:  # it is paused: a woken task would get the failed spec
        return None
    if has_found_data(view, service):
        return None
    if before is None and traffic.silent:  # its requests are not being counted yet
        return None
    quiet = Quiet(
        since=now, requests=traffic.requests, spec_version=service.spec_version, tasks=tasks
    )
    is_same = (
        before is not None
        and (before.requests, before.spec_version) == (quiet.requests, quiet.spec_version)
        and tasks <= before.tasks
    )
    return before if is_same else quiet


def obstacle_to_waking(view: View, service: Service) -> str:
    """Return why the service must be awake although it is idle; "" if it need not be."""
    if proxy_service(view) is None:
        return "the ingress is off, so no request can wake it"
    if view.sidecars_of(service.spec.name):
        return "other services use its namespaces"
    return ""
