"""Finds the partly updated apps. It reads an app's history only after the app has changed."""

from collections.abc import Mapping

from manager.apps.api_views.history import services_behind
from manager.apps.history.history_store import read_history
from manager.apps.history.versions import running_rollout
from manager.monitoring.problems.facts import PartialApp
from manager.orchestration.tasks.readiness import PAUSED, update_state
from manager.state.view import View
from shoal.common.aio.pacing import paced
from shoal.common.engine_http.callers import caller_sees
from shoal.model.apps.spec_journal import SpecJournal
from shoal.model.apps.version_ledger import AppLedger
from shoal.model.apps.versions import AppVersion, app_of


class PartialApps:
    """`found` has the caller's partly updated apps, as of the last `update`."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._known: dict[str, tuple[object, PartialApp | None]] = {}
        self.found: Mapping[str, PartialApp] = {}

    async def update(self) -> None:
        apps = {app_of(service.spec.labels) for service in self._view.services()} - {""}
        known = {}
        async for app in paced(sorted(filter(caller_sees, apps))):
            if running_rollout(self._view, app) is None:
                inputs, cached = self._inputs(app), self._known.get(app)
                known[app] = (
                    cached if cached and cached[0] == inputs else (inputs, self._read(app))
                )
        self._known = known
        self.found = {app: partial for app, (_, partial) in known.items() if partial}

    def _inputs(self, app: str) -> object:
        view, services = self._view, tuple(self._view.services_of_app(app))
        return (
            [(one.id, one.spec_version, one.update_status) for one in services],
            [tuple(view.tasks_of_service(s.id)) for s in services if update_state(s) in PAUSED],
            [version.version for version in view.all_keyed(AppVersion, app)],
            view.keyed(AppLedger, app),
            tuple(view.all_keyed(SpecJournal, app)),
        )

    def _read(self, app: str) -> PartialApp | None:
        history = read_history(self._view, app)
        if not (behind := services_behind(self._view, history)):
            return None
        lag = history.lag(history.live)
        return PartialApp(
            behind=behind,
            is_of_values=bool(lag.stale) and not lag.behind,
            since=history.versions[-1].updated_at,
        )
