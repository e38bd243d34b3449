"""`/shoal/v1/outdated`. Only a POST asks registries."""

from collections.abc import Callable, Iterable, Sequence

from aiohttp import web
from msgspec.structs import replace

from manager.api.backend import Backend
from manager.automation.outdated_images.check import check_apps, saving
from manager.automation.outdated_images.report import image_statuses, main_apps
from manager.monitoring.alerts.summaries import summary_channels
from manager.state.keyed_changes import delete, edit
from manager.store.draft import Draft
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.callers import caller_sees
from shoal.common.engine_http.router import handles
from shoal.model.api.apps.outdated import CheckRequest, OutdatedReport
from shoal.model.api.routes import shoal_routes
from shoal.model.apps.image_checks import DAILY, DailyImageCheck
from shoal.model.changes import Change, Group
from shoal.model.errors import NotFound, ResourceExhausted, Unavailable


class OutdatedHandlers:
    """Each handler answers with the stored results of the caller's apps."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._view = backend.operations.memory

    @handles(shoal_routes.OUTDATED_LIST)
    async def last(self, call: Call) -> web.StreamResponse:
        await self._backend.read(call)
        return call.json(self._report(self._apps(call.text("app"))))

    @handles(shoal_routes.OUTDATED_CHECK)
    async def check(self, call: Call) -> web.StreamResponse:
        request = await call.body(CheckRequest)
        operations = await self._backend.read(call)
        apps, now = self._apps(request.app), self._backend.clock.now()
        checks = await check_apps(
            operations, self._backend.ask_agent, apps, fresh=request.no_cache
        )
        try:
            await self._write(lambda: saving(self._view, checks, now))
        except (ResourceExhausted, Unavailable) as error:
            unsaved = Draft(self._view)
            unsaved.apply(saving(self._view, checks, now))
            images = tuple(image_statuses(unsaved, apps))
            warning = f"this check could not be stored: {error}"
            return call.json(replace(self._report(()), images=images, warning=warning))
        return call.json(self._report(apps))

    @handles(shoal_routes.DAILY_CHECK_ON)
    async def turn_on(self, call: Call) -> web.StreamResponse:
        view, backend = self._view, self._backend
        await self._write(lambda: edit(view, DailyImageCheck, DAILY, backend.clock.now()))
        return call.json(self._report(self._apps("")))

    @handles(shoal_routes.DAILY_CHECK_OFF)
    async def turn_off(self, call: Call) -> web.StreamResponse:
        await self._write(lambda: delete(self._view, DailyImageCheck, DAILY))
        return call.json(self._report(self._apps("")))

    def _apps(self, app: str) -> list[str]:
        if app and not caller_sees(app):
            raise NotFound("that is not one of your apps: `shoal ps` lists them")
        if app and not self._view.services_of_app(app):
            raise NotFound(f"app {app} not found: `shoal ps` lists the apps")
        return [app] if app else list(filter(caller_sees, main_apps(self._view)))

    def _report(self, apps: Sequence[str]) -> OutdatedReport:
        return OutdatedReport(
            images=tuple(image_statuses(self._view, apps)),
            daily=self._view.keyed(DailyImageCheck, DAILY) is not None,
            has_channel=bool(summary_channels(self._view)),
        )

    async def _write(self, decide: Callable[[], Iterable[Change]]) -> None:
        await self._backend.operations.writer.write(lambda: (Group(tuple(decide())), None))
