"""Finds the services that a canary's own deploy has taken down for now. Pure."""

from manager.apps.plan.steps import Action
from manager.state.lifecycle.service_calls import needs, used_services
from manager.state.serving import count_tasks, gets_requests
from manager.state.view import View
from shoal.model.canary.records import Canary, CanaryMode
from shoal.model.defaults import is_job
from shoal.model.objects import Service
from shoal.model.rollouts import AppRollout, Phase, StoredStep


def services_in_gap(view: View, canary: Canary) -> list[str]:
    """Return the full names. A hold has none, because its dependencies are updated first."""
    rollout = view.keyed(AppRollout, canary.app)
    if rollout is None or canary.mode is not CanaryMode.AUTOMATIC:
        return []
    return [name for name, step in rollout.services.items() if _is_in_gap(view, name, step)]


def backends_in_gap(view: View, canary: Canary) -> list[str]:
    """Return those services in a gap that the old or the new version is known to call."""
    names = services_in_gap(view, canary)
    service, candidate = map(view.service, (canary.service_id, canary.candidate))
    if not names or service is None or candidate is None:
        return []
    used = used_services(view, canary.app).get(service.spec.name, ())
    return [n for n in names if n in used or _calls(view, candidate, view.service_named(n))]


def _calls(view: View, client: Service, server: Service | None) -> bool:
    return server is not None and needs(view, client.spec, server.spec)


def _is_in_gap(view: View, name: str, step: StoredStep) -> bool:
    is_replaced = step.action in (Action.UPDATE, Action.RECREATE)
    if not is_replaced or step.now.phase not in (Phase.REMOVING, Phase.WATCHING):
        return False
    if (service := view.service_named(name)) is None:
        return True
    if is_job(service.spec) or not count_tasks(view, service).desired:
        return False
    return not any(gets_requests(view, task) for task in view.tasks_of_service(service.id))
