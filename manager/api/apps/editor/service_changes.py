"""`/shoal/v1/services/ID/VERB`: HTTP handlers over `manager.apps.commands`."""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial

from aiohttp import web

from manager.api.backend import Backend
from manager.api.query_consent import naming_parameters, require_query_consent
from manager.apps.commands.deployer import Deployer
from manager.apps.commands.fixes import Fixes
from manager.apps.commands.single_changes import Decide, SingleChanges, owning_app
from manager.apps.plan.container_data import deletion_risks, removal_risks, restart_risks
from manager.apps.plan.databases.harmless_changes import remaining_risks
from manager.apps.plan.risk_confirmation import identified
from manager.apps.services.service_risks import service_risks
from manager.cluster_objects.lookup import find_service
from manager.orchestration.tasks.readiness import update_state
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.model.api.apps.services import SecretChange, ServiceChange
from shoal.model.api.routes import shoal_routes
from shoal.model.apps.risks import RiskyChange
from shoal.model.errors import InvalidArgument
from shoal.model.formats.numbers import parse_integer
from shoal.model.objects import Service
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import UpdateState

_UNFINISHED = (UpdateState.UPDATING, UpdateState.PAUSED)
_InApp = Callable[[Fixes], Awaitable[None]]


class ChangeHandlers:
    """Handlers that change one service: pause, resume, roll back, restart, update."""

    def __init__(self, backend: Backend) -> None:
        self._operations = backend.operations
        self._clock = backend.clock
        self._ask = backend.ask_agent
        self._changes = SingleChanges(backend.operations, backend.clock)
        self._deployer = Deployer(backend.operations, backend.clock, backend.ask_agent)

    @handles(shoal_routes.SERVICE_PAUSE)
    async def pause(self, call: Call) -> web.StreamResponse:
        for service in await self._named(call):
            await self._changes.write(service, self._changes.pause, "paused")
        return call.empty(204)

    @handles(shoal_routes.SERVICE_RESUME)
    async def resume(self, call: Call) -> web.StreamResponse:
        return await self._write(call, self._changes.resume, "resumed", Fixes.resume)

    @handles(shoal_routes.SERVICE_ROLLBACK)
    async def rollback(self, call: Call) -> web.StreamResponse:
        view, named = self._operations.memory, await self._named(call)
        # No plan covers the end of an unfinished update.
        ended = [s for s in named if owning_app(view, s) and update_state(s) in _UNFINISHED]
        risks = [risk for s in ended for risk in await removal_risks(view, s, self._ask)]
        require_query_consent(self._operations, call, risks)
        return await self._write(call, self._changes.rollback, "rolled back", Fixes.roll_back)

    @handles(shoal_routes.SERVICE_RESTART)
    async def restart(self, call: Call) -> web.StreamResponse:
        view, services = self._operations.memory, await self._named(call)
        require_query_consent(
            self._operations, call, await restart_risks(view, services, self._ask)
        )
        return await self._write(call, self._changes.restart, "restarted", Fixes.restart)

    @handles(shoal_routes.SERVICE_CHANGE)
    async def change(self, call: Call) -> web.StreamResponse:
        wanted = await call.body(ServiceChange)
        change = partial(self._changes.change, wanted)
        return await self._write(call, change, "updated", lambda app: app.change(wanted))

    @handles(shoal_routes.SERVICE_SET_SPEC)
    async def spec(self, call: Call) -> web.StreamResponse:
        spec = await call.body(ServiceSpec)
        change = partial(self._changes.replace_spec, spec, call.number("base", 0))
        return await self._write(call, change, "updated", lambda app: app.edit(change))

    @handles(shoal_routes.SERVICE_RISKS)
    async def risks(self, call: Call) -> web.StreamResponse:
        if (replicas := parse_integer(text := call.text("replicas"))) is None:
            raise InvalidArgument(
                f"replicas: expected a number, not {text!r}", field="replicas"
            )
        await self._operations.barrier.wait()
        service = find_service(self._operations.memory, call.parts["id"])
        scaled = self._changes.change(ServiceChange(replicas=replicas), service)
        view = self._operations.memory
        lost = await deletion_risks(view, service, scaled.spec, self._ask)
        risks = (*await self._risks(service, scaled.spec), *lost)
        return call.json(identified(self._operations.sealer, owning_app(view, service), risks))

    @handles(shoal_routes.SERVICE_SET_SECRET)
    async def secret(self, call: Call) -> web.StreamResponse:
        wanted = await call.body(SecretChange)
        services = await self._named(call)
        self._changes.mounted_secret(wanted.name, services[0])
        groups, left = self._by_app(services), list[Service]()
        left += groups.pop("", ())
        for group in groups.values():
            app = self._fixes(call, group)
            if key := app.stored_secret(wanted.name):
                with naming_parameters():
                    await app.set_secret(key, wanted.value)
            else:
                app.check_may_edit()  # before a secret is created for it
                left += group
        if left:
            change = await self._changes.create_successor(wanted, services[0])
            await self._apply(
                call, left, change, "given a new secret", lambda a: a.edit(change)
            )
        return call.empty(204)

    async def _risks(self, service: Service, spec: ServiceSpec) -> Sequence[RiskyChange]:
        risks = service_risks(self._operations.memory, service, spec)
        return await remaining_risks(self._operations, self._ask, service, spec, risks)

    async def _named(self, call: Call) -> list[Service]:
        await self._operations.barrier.wait()
        view = self._operations.memory
        named = (find_service(view, name) for name in (call.parts["id"], *call.texts("also")))
        return list({found.id: found for found in named}.values())

    def _by_app(self, services: Sequence[Service]) -> dict[str, list[Service]]:
        groups: dict[str, list[Service]] = {}
        for service in services:
            groups.setdefault(owning_app(self._operations.memory, service), []).append(service)
        return groups

    def _fixes(self, call: Call, services: Sequence[Service]) -> Fixes:
        return Fixes(
            self._operations,
            self._clock,
            self._deployer,
            services,
            force=call.flag("force"),
            confirmed=tuple(call.texts("confirmed")),
        )

    async def _write(
        self, call: Call, change: Decide, done: str, in_app: _InApp
    ) -> web.StreamResponse:
        await self._apply(call, await self._named(call), change, done, in_app)
        return call.empty(204)

    async def _apply(
        self, call: Call, services: Sequence[Service], change: Decide, done: str, in_app: _InApp
    ) -> None:
        """Run `in_app` once for each app, and then write `change` for services of no app."""
        groups = self._by_app(services)
        standalone = groups.pop("", ())
        risks = [r for own in standalone for r in await self._risks(own, change(own).spec)]
        require_query_consent(self._operations, call, risks)
        for group in groups.values():
            with naming_parameters():
                await in_app(self._fixes(call, group))
        for service in standalone:
            await self._changes.write(service, change, done)
