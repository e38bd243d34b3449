"""The handlers that list and inspect apps."""

import asyncio

from aiohttp import web

from manager.api.backend import Backend
from manager.apps.api_views.app import app_status
from manager.apps.api_views.other_apps import apps_with_only_settings, other_folders
from manager.apps.api_views.rollout import rollout_status
from manager.apps.history.versions import missing_app
from manager.store.tables import tables_of
from shoal import __version__
from shoal.common.aio.pacing import paced
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.callers import caller_sees, current_caller
from shoal.common.engine_http.router import handles
from shoal.model.api.apps.status import AppStatus
from shoal.model.api.routes import shoal_routes
from shoal.model.api.routes.versions import API_VERSION, ApiVersions
from shoal.model.apps.versions import AppVersion, app_of
from shoal.model.git.reviews import ReviewApp


class AppListHandlers:
    """They write nothing."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend

    @handles(shoal_routes.API_VERSIONS)
    async def versions(self, call: Call) -> web.StreamResponse:
        return call.json(ApiVersions(versions=(API_VERSION,), release=__version__))

    @handles(shoal_routes.APP_LIST)
    async def list(self, call: Call) -> web.StreamResponse:
        operations = await self._backend.read(call)
        view = operations.memory
        apps = {app_of(service.spec.labels) for service in view.services()} - {""}
        apps |= {review.own_name for review in view.all_keyed(ReviewApp)}
        if call.flag("all"):
            apps |= {version.app for version in view.all_keyed(AppVersion)}
        listed = [
            app_status(view, app, operations.me)
            async for app in paced(sorted(filter(caller_sees, apps)))
        ]
        if call.flag("settings"):
            names = apps_with_only_settings(view, operations.sealer)
            listed += (
                AppStatus(name=app, has_only_settings=True)
                for app in names
                if caller_sees(app) and app not in apps
            )
        return call.json(listed)

    @handles(shoal_routes.APP_OTHER_FOLDERS)
    async def other_folders(self, call: Call) -> web.StreamResponse:
        operations, files = await self._backend.read(call), call.text("files")
        app, sealer = call.parts["app"], operations.sealer
        if not files:
            return call.json(other_folders(operations.memory, sealer, app))
        # Reading the files of every app would block the event loop.
        view = await asyncio.to_thread(tables_of, operations.memory.objects())
        return call.json(await asyncio.to_thread(other_folders, view, sealer, app, files))

    @handles(shoal_routes.APP_INSPECT)
    async def inspect(self, call: Call) -> web.StreamResponse:
        operations = await self._backend.read(call)
        status = app_status(operations.memory, call.parts["app"], operations.me)
        if not status.services:
            raise missing_app(operations.memory, status.name)
        return call.json(status)

    @handles(shoal_routes.APP_ROLLOUT)
    async def rollout(self, call: Call) -> web.StreamResponse:
        operations = await self._backend.read(call)
        app, is_viewer = call.parts["app"], current_caller().is_viewer
        return call.json(rollout_status(operations.memory, app, is_viewer=is_viewer))
