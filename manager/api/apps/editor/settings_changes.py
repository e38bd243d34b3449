"""Changes of an app's variables and secrets: HTTP handlers over `manager.apps`."""

from functools import partial

from aiohttp import web

from manager.api.apps.editor.settings_rollout import SettingsRollouts
from manager.api.backend import Backend
from manager.apps.commands.settings_requests import SettingsRequests
from manager.apps.history.settings import SECRET, VARIABLE
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.model.api.apps.settings import SecretsChange, VariablesChange
from shoal.model.api.routes import shoal_routes


class SettingsChangeHandlers:
    """Each streams `DeployEvent`s, ending with a verdict."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._rollouts = SettingsRollouts(backend)

    def _requests(self, app: str) -> SettingsRequests:
        return SettingsRequests(self._backend.operations, self._backend.clock, app)

    @handles(shoal_routes.VARIABLES_CHANGE)
    async def variables(self, call: Call) -> web.StreamResponse:
        app = call.parts["app"]
        request = await call.body(VariablesChange)
        requests = self._requests(app)
        checked = await requests.of_variables(request)
        audit = partial(requests.audit, "variable", checked)
        return await self._rollouts.apply(
            call, checked.intent(app, VARIABLE), request, checked.notices, audit
        )

    @handles(shoal_routes.SECRETS_CHANGE)
    async def secrets(self, call: Call) -> web.StreamResponse:
        app = call.parts["app"]
        request = await call.body(SecretsChange)
        requests = self._requests(app)
        checked = await requests.of_secrets(request)
        audit = partial(requests.audit, "secret", checked)
        return await self._rollouts.apply(
            call, checked.intent(app, SECRET), request, checked.notices, audit
        )
