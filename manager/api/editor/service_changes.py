"""`/shoal/v1/services/ID/VERB`: HTTP handlers over `manager.apps.commands.single_changes`."""

from functools import partial

from aiohttp import web

from manager.api.backend import Backend
from manager.apps.commands.single_changes import Decide, SingleChanges
from manager.apps.commands.version_recorder import VersionRecorder
from manager.apps.specs.service_risks import service_risks
from manager.control.lookup import find_service
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.model.api import shoal_routes
from shoal.model.api.services import SecretChange, ServiceChange
from shoal.model.changes import Group, Update
from shoal.model.errors import InvalidArgument
from shoal.model.formats.numbers import parse_integer
from shoal.model.ids import ServiceID
from shoal.model.spec.service import ServiceSpec


class ChangeHandlers:
    """Handlers that change one service: pause, resume, roll back, restart, update."""

    def __init__(self, backend: Backend) -> None:
        self._operations = backend.operations
        self._clock = backend.clock
        self._changes = SingleChanges(backend.operations, backend.clock)

    @handles(shoal_routes.SERVICE_PAUSE)
    async def pause(self, call: Call) -> web.StreamResponse:
        return await self._write(call, self._changes.pause, "paused")

    @handles(shoal_routes.SERVICE_RESUME)
    async def resume(self, call: Call) -> web.StreamResponse:
        return await self._write(call, self._changes.resume, "resumed")

    @handles(shoal_routes.SERVICE_ROLLBACK)
    async def rollback(self, call: Call) -> web.StreamResponse:
        return await self._write(call, self._changes.rollback, "rolled back")

    @handles(shoal_routes.SERVICE_RESTART)
    async def restart(self, call: Call) -> web.StreamResponse:
        return await self._write(call, self._changes.restart, "restarted")

    @handles(shoal_routes.SERVICE_CHANGE)
    async def change(self, call: Call) -> web.StreamResponse:
        change = partial(self._changes.change, await call.body(ServiceChange))
        return await self._write(call, change, "updated")

    @handles(shoal_routes.SERVICE_RISKS)
    async def risks(self, call: Call) -> web.StreamResponse:
        if (replicas := parse_integer(text := call.text("replicas"))) is None:
            raise InvalidArgument(
                f"replicas: expected a number, not {text!r}", field="replicas"
            )
        await self._operations.barrier.wait()
        service = find_service(self._operations.memory, call.parts["id"])
        scaled = self._changes.change(ServiceChange(replicas=replicas), service)
        return call.json(service_risks(self._operations.memory, service, scaled.spec))

    @handles(shoal_routes.SERVICE_SET_SECRET)
    async def secret(self, call: Call) -> web.StreamResponse:
        wanted = await call.body(SecretChange)
        await self._operations.barrier.wait()
        service = find_service(self._operations.memory, call.parts["id"])
        change = await self._changes.create_successor(wanted, service)
        return await self._write(call, change, "given a new secret")

    async def _write(self, call: Call, change: Decide, done: str) -> web.StreamResponse:
        view = self._operations.memory

        def decide(identity: ServiceID) -> tuple[Group, tuple[ServiceSpec, ServiceSpec]]:
            service = find_service(view, identity)
            changed = change(service)
            group = Group((Update(changed),), f"service {service.spec.name} {done}")
            return group, (service.spec, changed.spec)

        await self._operations.barrier.wait()
        named = (find_service(view, name) for name in (call.parts["id"], *call.texts("also")))
        versions = VersionRecorder(self._operations, self._clock)
        for service in {found.id: found for found in named}.values():
            await versions.before_write(service.spec)
            before, after = await self._operations.writer.write(partial(decide, service.id))
            await versions.after_update(before, after)
        return call.empty(204)
