"""Tells which services a running rollback has found to answer only with errors. Pure.

Such a service has nothing to lose, so the first task of the earlier release gets all requests,
and need not wait for a job that cannot change its files.
"""

from manager.state.view import View
from shoal.model.apps.versions import app_of
from shoal.model.ingress.routes import urls_of
from shoal.model.rollouts import AppRollout, RolloutTimers
from shoal.model.spec.service import ServiceSpec


def is_broken_site(view: View, spec: ServiceSpec) -> bool:
    return _rollback_of(view, spec) is not None


def bypasses_broken_tasks(view: View, spec: ServiceSpec) -> bool:
    """Whether only the tasks of the earlier release are to get a broken site's requests.

    Its other pages may work, and need all replicas. So the others must follow at once, or the
    URL must be one that a release is known to have broken.
    """
    if (found := _rollback_of(view, spec)) is None:
        return False
    rollout, timers = found
    has_worked = not set(urls_of(spec)).isdisjoint(rollout.owed_urls.working)
    return has_worked or spec.name in timers.at_once


def _rollback_of(view: View, spec: ServiceSpec) -> tuple[AppRollout, RolloutTimers] | None:
    """Return the records of the app's rollback, if it has found the service broken."""
    app = app_of(spec.labels)
    timers, rollout = view.keyed(RolloutTimers, app), view.keyed(AppRollout, app)
    if timers is None or rollout is None or timers.rollout != rollout.uid:
        return None
    return (rollout, timers) if spec.name in timers.broken else None
