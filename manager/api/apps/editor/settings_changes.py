"""Changes of an app's variables and secrets: HTTP handlers over `manager.apps`."""

from functools import partial

from aiohttp import web

from manager.api.apps.editor.settings_rollout import SettingsRollouts
from manager.api.backend import Backend
from manager.apps.commands.settings_requests import SettingsRequests
from manager.apps.history.settings import SECRET, VARIABLE
from manager.apps.plan.node_versions import require_new_managers
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.model.api.apps.settings import SecretsChange, VariablesChange
from shoal.model.api.routes import shoal_routes
from shoal.model.capabilities import Capability


class SettingsChangeHandlers:
    """Each streams `DeployEvent`s, ending with a verdict."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._rollouts = SettingsRollouts(backend)

    async def _requests(self, app: str) -> SettingsRequests:
        """An older manager would deploy the app without its settings."""
        backend = self._backend
        requests = SettingsRequests(backend.operations, backend.clock, app)
        feature = Capability.APP_SETTINGS
        await require_new_managers(backend.operations.memory, backend.ask_agent, feature)
        return requests

    @handles(shoal_routes.VARIABLES_CHANGE)
    async def variables(self, call: Call) -> web.StreamResponse:
        app = call.parts["app"]
        request = await call.body(VariablesChange)
        requests = await self._requests(app)
        checked = await requests.of_variables(request)
        audit = partial(requests.audit, "variable", checked)
        return await self._rollouts.apply(
            call, checked.intent(app, VARIABLE), request, checked.notices, audit
        )

    @handles(shoal_routes.SECRETS_CHANGE)
    async def secrets(self, call: Call) -> web.StreamResponse:
        app = call.parts["app"]
        request = await call.body(SecretsChange)
        requests = await self._requests(app)
        checked = await requests.of_secrets(request)
        audit = partial(requests.audit, "secret", checked)
        return await self._rollouts.apply(
            call, checked.intent(app, SECRET), request, checked.notices, audit
        )
