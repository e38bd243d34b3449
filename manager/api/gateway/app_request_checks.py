"""Confines the requests of users who are limited to apps, by each route's `Scope`.

An object of another app gets the same 404 as one that does not exist. The name in the path is
replaced with the ID that was checked.
"""

from collections.abc import Callable, Mapping
from typing import Any
from urllib.parse import quote

from msgspec.structs import replace

from manager.access.app_images import is_image_id
from manager.access.control import AccessControl
from manager.access.visible_objects import VisibleObjects
from manager.cluster_objects import lookup
from manager.state.view import View
from shoal.common.engine_http import versions
from shoal.common.engine_http.callers import caller_apps
from shoal.common.engine_http.client import Client
from shoal.common.engine_http.client_request import Request, build_target
from shoal.model.api.routes.route import Route, Scope
from shoal.model.apps.versions import app_of
from shoal.model.errors import InvalidArgument, NotFound, PermissionDenied
from shoal.model.objects import Config, Network, Secret, Service, Task
from shoal.model.validate.spec_errors import not_found

_FINDERS: Mapping[Scope, Callable[[View, str], Service | Task | Network | Secret | Config]] = {
    Scope.SERVICE: lookup.find_service,
    Scope.TASK: lookup.find_task,
    Scope.NETWORK: lookup.find_network,
    Scope.SECRET: lookup.find_secret,
    Scope.CONFIG: lookup.find_config,
}


class AppRequests:
    """Checks the requests of the current caller, who is limited to apps."""

    def __init__(self, access: AccessControl, upstream: Client) -> None:
        self._images = access.images
        self._view = access.operations.memory
        self._upstream = upstream

    async def checked(
        self, route: Route, request: Request, parts: Mapping[str, str]
    ) -> tuple[Request, str]:
        """Return the request to forward, and the name or ID of the object in its path."""
        apps, name = caller_apps(), parts.get("id") or parts.get("name", "")
        limit = f"you are limited to {', '.join(apps)}"
        match scope := route.app_scope:
            case Scope.REFUSED:
                raise PermissionDenied(f"{route} is not for a single app, and {limit}")
            case Scope.APP if parts["app"] not in apps:
                raise PermissionDenied(f"you may not use app {parts['app']}: {limit}")
            case Scope.APP | Scope.OPEN | Scope.LIST | Scope.HANDLER:
                return request, name
            case Scope.VOLUME:
                await self._check_volume(name)
                return request, name
            case Scope.IMAGE:
                await self._check_image(name, request)
                return request, name
            case Scope.CONTAINER:
                found = await self._container_id(name)
            case Scope.EXEC:
                found = await self._exec_id(name)
            case _:
                found = self._stored_id(scope, name)
        path, mark, query = request.target.partition("?")
        version = versions.text_of(versions.split_path(path)[0])
        values = {key: quote(value, safe="") for key, value in parts.items()} | {"id": found}
        return replace(request, target=f"/v{version}{route.path(**values)}{mark}{query}"), found

    def _visible(self) -> VisibleObjects:
        return VisibleObjects(self._view, caller_apps())

    def _stored_id(self, scope: Scope, name: str) -> str:
        try:
            found = _FINDERS[scope](self._view, name)
        except NotFound, InvalidArgument:  # ambiguous: the matches may be other apps'
            found = None
        key = found.service_id if isinstance(found, Task) else found and found.id
        if found is None or key not in self._visible().ids:
            raise not_found(scope.name.lower(), name)
        return found.id

    async def _container_id(self, name: str) -> str:
        shown = await self._get("/containers", name, "json")
        if shown is None or not self._visible().has_container(shown["Config"]["Labels"]):
            raise NotFound(f"No such container: {name}")
        return str(shown["Id"])

    async def _exec_id(self, name: str) -> str:
        shown = await self._get("/exec", name, "json")
        container = shown and await self._get("/containers", shown["ContainerID"], "json")
        if not container or not self._visible().has_container(container["Config"]["Labels"]):
            raise NotFound(f"No such exec instance: {name}")
        return str(shown["ID"])

    async def _check_volume(self, name: str) -> None:
        shown = await self._get("/volumes", name)
        if shown is None or app_of(shown["Labels"] or {}) not in caller_apps():
            raise NotFound(f"get {name}: no such volume")

    async def _check_image(self, name: str, request: Request) -> None:
        """An ID counts as one of the names that the image has on this host."""
        shown = await self._get("/images", name, "json") if is_image_id(name) else None
        login = {key.lower(): value for key, value in request.headers}.get(
            "x-registry-auth", ""
        )
        for candidate in (shown["RepoTags"] or ()) if shown else (name,):
            try:
                return await self._images.check_use(
                    candidate, login, only_here=shown is not None
                )
            except PermissionDenied:
                continue
        raise NotFound(f"No such image: {name}")

    async def _get(self, path: str, *segments: str) -> Any:
        try:
            return await self._upstream.fetch_json(
                Request("GET", build_target(path, *segments))
            )
        except NotFound, InvalidArgument:
            return None
