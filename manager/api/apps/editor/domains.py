"""The domains of apps and of the dashboard: HTTP handlers over `manager.apps`."""

from collections.abc import Sequence

from aiohttp import web
from msgspec.structs import replace

from manager.api.apps.editor.settings_rollout import SettingsRollouts
from manager.api.backend import Backend
from manager.apps.api_views import domains as listing
from manager.apps.history.versions import missing_app
from manager.ingress.status import ingress_status
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.model.api.apps.domains import DashboardDomainRequest, DomainChange, DomainStatus
from shoal.model.api.routes import shoal_routes
from shoal.model.errors import FailedPrecondition


class DomainHandlers:
    """The handlers of domains."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._view = backend.operations.memory
        self._rollouts = SettingsRollouts(backend)

    @handles(shoal_routes.DOMAIN_CHANGE)
    async def change(self, call: Call) -> web.StreamResponse:
        request = await call.body(DomainChange)
        return await self._rollouts.apply_domains(call, call.parts["app"], request)

    @handles(shoal_routes.DOMAIN_LIST)
    async def of_app(self, call: Call) -> web.StreamResponse:
        await self._backend.read(call)
        rows = listing.domains_of_app(self._view, app := call.parts["app"])
        if not rows and not self._view.services_of_app(app):
            raise missing_app(self._view, app)
        return await self._checked(call, rows)

    @handles(shoal_routes.DASHBOARD_DOMAIN)
    async def of_dashboard(self, call: Call) -> web.StreamResponse:
        await self._backend.read(call)
        return await self._checked(call, listing.domains_of_dashboard(self._view))

    @handles(shoal_routes.DASHBOARD_DOMAIN_SET)
    async def set_for_dashboard(self, call: Call) -> web.StreamResponse:
        request = await call.body(DashboardDomainRequest)
        access = self._backend.access
        await self._backend.operations.barrier.wait()
        access.domain.checked(request.domain)
        status = ingress_status(self._view)
        if status.configured and not status.on:
            raise FailedPrecondition("the ingress was turned off: run `shoal ingress on` first")
        ingress = self._backend.operations.ingress
        login = ingress.needed_login(request.credentials)
        if not status.on or login or request.email not in ("", status.spec.email):
            spec = replace(status.spec, email=request.email or status.spec.email)
            await ingress.turn_on(spec, login)
        await access.settings.change(lambda settings: replace(settings, dashboard=True))
        await access.domain.set(request.domain)
        return await self._checked(call, listing.domains_of_dashboard(self._view))

    @handles(shoal_routes.DASHBOARD_DOMAIN_REMOVE)
    async def remove_for_dashboard(self, call: Call) -> web.StreamResponse:
        await self._backend.operations.barrier.wait()
        await self._backend.access.domain.remove()
        return call.empty(204)

    async def _checked(self, call: Call, rows: Sequence[DomainStatus]) -> web.StreamResponse:
        now = self._backend.clock.now()
        return call.json(await listing.checked(self._view, rows, self._backend.resolve, now))
