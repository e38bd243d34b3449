"""The handlers of the grants and registry logins of git sources."""

from aiohttp import web
from msgspec.structs import replace

from manager.api.backend import Backend
from manager.automation.git.grants import changing, grants_status
from manager.cluster_objects.image_logins import stored_logins
from manager.state.source_grants import held_grants
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.callers import current_caller
from shoal.common.engine_http.router import handles
from shoal.model.api.apps.git_grants import GrantsChange
from shoal.model.api.routes import git_routes


class GrantHandlers:
    """Any manager answers them."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._operations = backend.operations
        self._view = backend.operations.memory

    @handles(git_routes.GRANT_LIST)
    async def list(self, call: Call) -> web.StreamResponse:
        await self._backend.catch_up(call)
        return call.json(grants_status(self._view, call.parts["app"]))

    @handles(git_routes.GRANT_CHANGE)
    async def change(self, call: Call) -> web.StreamResponse:
        app = call.parts["app"]
        request = await call.body(GrantsChange)
        backend = self._backend
        await self._operations.barrier.wait()
        notices = await self._operations.writer.write(
            lambda: changing(self._operations, app, request, backend.clock.now())
        )
        await self._operations.barrier.wait()
        return call.json(replace(grants_status(self._view, app), notices=notices))

    @handles(git_routes.BASE_IMAGE_LOGIN)
    async def base_image_login(self, call: Call) -> web.StreamResponse:
        """Only a builder can ask as a job: the route is closed to the job's own token."""
        held = held_grants(self._view, current_caller())
        logins = stored_logins(self._operations.sealer, held)
        return call.json({"Login": logins.get(call.text("repository"), "")})
