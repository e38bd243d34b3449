"""Lists an app's variables and secrets: HTTP handlers over `manager.apps`."""

from aiohttp import web
from msgspec.structs import replace

from manager.api.backend import Backend
from shoal.common.aio.late_imports import import_in_thread
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.model.api.apps.settings import SettingsList
from shoal.model.api.routes import shoal_routes
from shoal.model.apps.settings import AppSettings, check_not_withheld
from shoal.model.errors import NotFound
from shoal.model.formats.wording import did_you_mean


class SettingsHandlers:
    """An app without settings costs no import."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend

    @handles(shoal_routes.SETTINGS_LIST)
    async def list(self, call: Call) -> web.StreamResponse:
        return call.json(await self._listed(call, with_values=False))

    @handles(shoal_routes.SETTINGS_REVEAL)
    async def reveal(self, call: Call) -> web.StreamResponse:
        app, found = call.parts["app"], await self._listed(call, with_values=True)
        if name := call.text("name"):
            if not (
                chosen := tuple(
                    variable for variable in found.variables if variable.name == name
                )
            ):
                hint = did_you_mean(name, (variable.name for variable in found.variables))
                raise NotFound(
                    f"app {app} has no such variable" + (f": {hint}" if hint else "")
                )
            check_not_withheld(chosen[0].value or "", [name])
            found = replace(found, variables=chosen, running=())
        if found.variables:
            await self._backend.operations.writer.record(
                "variable", "reveal", app, name or "all"
            )
        return call.json(found)

    async def _listed(self, call: Call, *, with_values: bool) -> SettingsList:
        operations = await self._backend.read(call)
        app = call.parts["app"]
        if operations.memory.keyed(AppSettings, app) is None:
            return SettingsList()
        await import_in_thread("manager.apps.commands.settings_requests")
        from manager.apps.commands.settings_requests import SettingsRequests

        requests = SettingsRequests(operations, self._backend.clock, app)
        return await requests.listed(with_values=with_values)
