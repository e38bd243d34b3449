"""Services and apps as Compose files: HTTP handlers over `manager.editing`.

Files are read and written in threads: for a large app that takes seconds.
"""

import asyncio
from collections.abc import Sequence
from functools import partial
from urllib.parse import quote

from aiohttp import web

from manager.api import agent_http
from manager.api.backend import Backend
from manager.apps.deployer import Deployer
from manager.apps.images import ImagePinner
from manager.apps.target import Target
from manager.compose.app_spec import AppService, AppSpec
from manager.control.credentials import registry_auth_of
from manager.control.lookup import find_service
from manager.editing.edits import Edit, edited
from manager.editing.preview import base_of, difference, named, preview
from manager.editing.service_versions import kept_spec, spec_versions
from manager.store.tables import tables_of
from shoal.common.engine_http.call import Call
from shoal.model.app_api import APPS_PATH, DeployRequest, RollbackRequest
from shoal.model.apps import short_name
from shoal.model.compose.compose_text import compose_text
from shoal.model.defaults import image_of, image_registry
from shoal.model.errors import Conflict, InvalidArgument, NotFound
from shoal.model.numbers import parse_integer
from shoal.model.objects import Service
from shoal.model.problems import Request
from shoal.model.registry_auth import decode_auth
from shoal.model.service_api import Preview, Source
from shoal.model.spec.service import ServiceSpec


class SourceHandlers:
    """None of these handlers changes anything."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._operations = backend.operations
        self._view = backend.operations.memory
        self._ask_agent = partial(agent_http.get, backend.agents)
        self._deployer = Deployer(backend.operations, backend.clock, self._ask_agent)

    async def service(self, call: Call) -> web.StreamResponse:
        (service,), version = await self._services(call), call.text("version")
        if version not in ("", "previous"):
            raise InvalidArgument(f"version: give previous or nothing, not {version!r}")
        if (spec := service.previous_spec if version else service.spec) is None:
            raise NotFound(f"service {service.spec.name} does not have a previous spec")
        return await self._source(call, [service], [spec])

    async def app(self, call: Call) -> web.StreamResponse:
        services = await self._services(call)
        specs = [one.spec for one in services]
        if number := call.text("version"):
            specs = _specs(await self._version(call, number))
        return await self._source(call, services, specs)

    async def preview(self, call: Call) -> web.StreamResponse:
        source, services = await call.body(Source), await self._services(call)
        if source.base not in ("", base_of(services)):
            raise Conflict("somebody has changed this since you opened it; load it again")
        objects, stored = (
            self._view.objects(),
            named(self._view, (one.spec for one in services)),
        )
        edit = await asyncio.to_thread(edited, stored, source.text)
        if "id" in call.parts and [spec.name for spec in edit.specs] != [stored[0].name]:
            raise InvalidArgument(
                f"services: this file must have {short_name(stored[0])}, and no other"
            )
        edit = await self._pinned(edit, services)
        today = await asyncio.to_thread(tables_of, objects)
        now, ids = self._backend.clock.now(), self._operations.ids
        return call.json(await asyncio.to_thread(preview, today, services, edit, now, ids))

    async def versions(self, call: Call) -> web.StreamResponse:
        (service,) = await self._services(call)
        return call.json(spec_versions(self._view, service))

    async def preview_version(self, call: Call) -> web.StreamResponse:
        services = await self._services(call)
        spec = kept_spec(self._view, services[0], call.parts["number"])
        edit = Edit(named(self._view, [spec]), ())
        today = await asyncio.to_thread(tables_of, self._view.objects())
        now, ids = self._backend.clock.now(), self._operations.ids
        return call.json(await asyncio.to_thread(preview, today, services, edit, now, ids))

    async def preview_rollback(self, call: Call) -> web.StreamResponse:
        today = named(self._view, [one.spec for one in await self._services(call)])
        target = await self._version(call, call.parts["number"])
        plan = await self._deployer.dry_run(target)
        lines = await asyncio.to_thread(difference, today, named(self._view, _specs(target)))
        changes = tuple(one for one in plan.changes if one.action != "keep")
        path = f"{APPS_PATH}/{quote(target.app.name, safe='')}/rollback"
        requests = (Request(path=path, body={"Version": target.restores}),) if changes else ()
        return call.json(
            Preview(difference=lines, changes=changes, notices=plan.notices, requests=requests)
        )

    async def _services(self, call: Call) -> Sequence[Service]:
        await self._backend.read(call)
        if "id" in call.parts:
            return [find_service(self._view, call.parts["id"])]
        if services := self._view.services_of_app(call.parts["app"]):
            return list(services)
        raise NotFound(f"app {call.parts['app']} not found")

    async def _version(self, call: Call, text: str) -> Target:
        if (number := parse_integer(text)) is None:
            raise InvalidArgument(f"version: give a number, not {text!r}")
        return await self._deployer.version(call.parts["app"], RollbackRequest(version=number))

    async def _source(
        self, call: Call, services: Sequence[Service], specs: Sequence[ServiceSpec]
    ) -> web.StreamResponse:
        text = await asyncio.to_thread(compose_text, named(self._view, specs))
        return call.json(Source(text=text, base=base_of(services)))

    async def _pinned(self, edit: Edit, services: Sequence[Service]) -> Edit:
        """Give new images their digests. Like Docker's client, only warn if one is missing."""
        images = {one.spec.name: image_of(one.spec) for one in services}
        new = {
            s.name: AppService(spec=s) for s in edit.specs if image_of(s) != images.get(s.name)
        }
        logins = {
            image_registry(one.spec): login
            for one in services
            if one.spec.name in new
            if (login := decode_auth(registry_auth_of(self._operations.sealer, one)))
        }
        request = DeployRequest(document={}, credentials=logins)
        pinner = ImagePinner(self._view, self._operations.me, self._ask_agent, request)
        try:
            app = (await pinner.pinned(Target(app=AppSpec(name="", services=new)))).app
        except InvalidArgument as error:
            return Edit(edit.specs, (*edit.notices, str(error)))
        specs = [app.services[one.name].spec if one.name in new else one for one in edit.specs]
        return Edit(specs, (*edit.notices, *app.notices))


def _specs(target: Target) -> list[ServiceSpec]:
    return [one.spec for one in target.app.services.values()]
