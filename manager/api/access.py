"""Users, OIDC and enabling the dashboard: HTTP handlers over `manager.access`."""

import asyncio
from contextlib import closing

from aiohttp import web
from msgspec.structs import replace

from manager.access import deployer_images
from manager.api.backend import Backend
from manager.state.source_grants import held_grants, made_digests
from shoal.common.aio.late_imports import import_in_thread
from shoal.common.engine_http import reverse_proxy
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.callers import caller_apps, current_caller
from shoal.common.engine_http.router import handles
from shoal.model.access import api
from shoal.model.access.image_names import ImageAccess, NameChanges
from shoal.model.api.routes import shoal_routes
from shoal.model.api.tokens import TokenRequest
from shoal.model.errors import FailedPrecondition
from shoal.model.formats.image_reference import parse_reference


class AccessHandlers:
    """Handlers for users, tokens, OIDC and the dashboard. They never return a stored secret."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._access = backend.access

    @handles(shoal_routes.IMAGE_USE_CHECK)
    async def check_use(self, call: Call) -> web.StreamResponse:
        """Reject privileged use of an image that a deployer supplied. Needs no quorum."""
        image = parse_reference(call.text("image"))
        view = self._access.operations.memory
        own = made_digests(view, held_grants(view, current_caller()))
        if deployer_images.is_from_deployer(view, image) and image.digest not in own:
            raise deployer_images.refusal(image, call.text("use"))
        return call.empty()

    @handles(shoal_routes.IMAGE_NAMES_CHECK)
    async def check_names(self, call: Call) -> web.StreamResponse:
        changes = await call.body(NameChanges)
        await self._access.operations.barrier.wait()
        await self._backend.checks.admit_names(changes)
        return call.empty()

    @handles(shoal_routes.IMAGE_ACCESS_CHECK)
    async def check_access(self, call: Call) -> web.StreamResponse:
        asked = await call.body(ImageAccess)
        if caller_apps():
            await self._access.images.check_use(asked.image, asked.login)
        return call.empty()

    @handles(shoal_routes.ACCESS_STATUS)
    async def status(self, call: Call) -> web.StreamResponse:
        await self._backend.read(call)
        return call.json(self._access.status())

    @handles(shoal_routes.USER_ADD)
    async def add_user(self, call: Call) -> web.StreamResponse:
        added = await self._access.users.add(await call.body(api.UserRequest))
        return call.json(await self._access.with_port_open(added), 201)

    @handles(shoal_routes.USER_UPDATE)
    async def update_user(self, call: Call) -> web.StreamResponse:
        request = await call.body(api.UserRequest)
        changed = await self._access.users.update(call.parts["name"], request)
        return call.json(await self._access.with_port_open(changed))

    @handles(shoal_routes.USER_REMOVE)
    async def remove_user(self, call: Call) -> web.StreamResponse:
        await self._access.users.remove(call.parts["name"])
        return call.empty()

    @handles(shoal_routes.TOKEN_LIST)
    async def list_tokens(self, call: Call) -> web.StreamResponse:
        await self._backend.read(call)
        return call.json(self._access.tokens.statuses())

    @handles(shoal_routes.TOKEN_CREATE)
    async def create_token(self, call: Call) -> web.StreamResponse:
        created = await self._access.tokens.create(await call.body(TokenRequest))
        warning = await self._access.port_warning(created.port)
        return call.json(replace(created, warning=warning), 201)

    @handles(shoal_routes.TOKEN_REMOVE)
    async def remove_token(self, call: Call) -> web.StreamResponse:
        await self._access.tokens.remove(call.parts["name"])
        return call.empty()

    @handles(shoal_routes.OIDC_CONFIGURE)
    async def configure_oidc(self, call: Call) -> web.StreamResponse:
        await import_in_thread("manager.access.oidc")
        from manager.access.oidc import Oidc

        await Oidc(self._access).configure(await call.body(api.OidcSettings))
        return call.empty()

    @handles(shoal_routes.OIDC_REMOVE)
    async def remove_oidc(self, call: Call) -> web.StreamResponse:
        await import_in_thread("manager.access.oidc")
        from manager.access.oidc import Oidc

        await Oidc(self._access).remove()
        return call.empty()

    @handles(shoal_routes.DASHBOARD_ENABLE)
    async def invite(self, call: Call) -> web.StreamResponse:
        request = await call.optional_body(api.DashboardRequest) or api.DashboardRequest()
        return call.json(await self._access.invite(request, current_caller()))

    @handles(shoal_routes.DASHBOARD_DISABLE)
    async def switch_off(self, call: Call) -> web.StreamResponse:
        await self._access.switch_off()
        return call.empty()

    @handles(shoal_routes.DASHBOARD_TUNNEL)
    async def tunnel(self, call: Call) -> web.StreamResponse:
        listener = self._access.listener
        if listener.port is None:
            raise FailedPrecondition(
                "the dashboard is off: run `shoal dashboard` to turn it on"
            )
        host = {"": "127.0.0.1", "::": "::1"}.get(listener.host, listener.host)
        reader, writer = await asyncio.open_connection(host, listener.port)
        with closing(writer):
            client, port = call.upgrade("tcp"), reverse_proxy.PlainUpstream(reader, writer)
            await reverse_proxy.copy_both_ways(client, port, upgraded=True)
            return client.close()
