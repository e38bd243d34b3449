"""Writes an app's services to the store, idempotently, until a later request overrules that.

There is no lock, so a dead client or manager blocks nothing. A started write completes even if
its task is cancelled, because other users' writes may share its transaction.
"""

from collections.abc import Callable
from contextlib import suppress

from msgspec.structs import replace

from manager.apps.plan.planner import ServiceStep, service_change
from manager.apps.rollout.service_stops import starting, stopping
from manager.apps.specs.readiness import update_state
from manager.control.credentials import registry_auth_of, seal_registry_auth
from manager.control.operations import Operations
from manager.control.services import ServiceUpdate, changed_service
from manager.view import is_stopped
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.clock import Clock
from shoal.model.apps.lifecycle import ServiceStop
from shoal.model.apps.versions import app_of, short_name
from shoal.model.changes import Change, Create, Delete, Group, Update
from shoal.model.defaults import image_registry
from shoal.model.errors import Conflict, PermissionDenied
from shoal.model.ids import ServiceID
from shoal.model.objects import Service
from shoal.model.states import UpdateState


class ServiceWriter:
    """Writes an app's services. With `starts`, writing a stopped service starts it."""

    def __init__(
        self, operations: Operations, clock: Clock, app: str, *, starts: bool = True
    ) -> None:
        self._operations = operations
        self._memory = operations.memory
        self._clock = clock
        self._app = app
        self._starts = starts
        self._stopped = {
            service.spec.name
            for service in self._memory.services_of_app(app)
            if is_stopped(self._memory, service)
        }

    def check_current(self) -> None:
        """Raise `Conflict` if a later request has overruled this one."""
        for record in self._memory.all_keyed(ServiceStop):
            service = self._memory.service(ServiceID(record.id.partition("/")[2]))
            if service is None or app_of(service.spec.labels) != self._app:
                continue
            if is_stopped(self._memory, service) and service.spec.name not in self._stopped:
                raise Conflict(f"service {short_name(service.spec)} was stopped meanwhile")

    async def apply(self, step: ServiceStep) -> None:
        """Write a service's spec and registry credentials."""

        def decide() -> Group:
            view, now = self._memory, self._clock.now()
            present = view.service_named(step.spec.name)
            changed = service_change(view, step.spec, now, self._operations.ids)
            change = self._with_credentials(step, present, changed or present)
            changes: tuple[Change, ...] = (change,) if change else ()
            if present is not None and is_stopped(view, present):
                wanted = change.object if change else None
                if self._starts:
                    service = wanted if isinstance(wanted, Service) else present
                    return Group(starting(view, service, now), "started")
                if isinstance(wanted, Service):
                    changes = stopping(view, wanted, now)
            return Group(changes, f"deploy of {self._app}")

        await self.commit(decide)
        if self._starts:
            self._stopped.discard(step.spec.name)

    async def restore_credentials(self, step: ServiceStep) -> None:
        """Restore a rolled-back service's credentials for its previous image."""

        def decide() -> Change | None:
            present = self._memory.service_named(step.spec.name)
            return self._with_credentials(step, present, present)

        await self._write(decide)

    def _with_credentials(
        self, step: ServiceStep, present: Service | None, wanted: Service | None
    ) -> Change | None:
        """Return a change that stores `wanted` with credentials for its registry."""
        if wanted is None:
            return None
        sealer, registry = self._operations.sealer, image_registry(wanted.spec)
        header = step.credentials if registry == image_registry(step.spec) else ""
        if step.before is not None and registry == image_registry(step.before.spec):
            header = header or registry_auth_of(sealer, step.before)
        if header != registry_auth_of(sealer, wanted):
            wanted = replace(
                wanted, registry_auth=seal_registry_auth(sealer, wanted.id, header, wanted.spec)
            )
        if wanted is present:
            return None
        return Create(wanted) if present is None else Update(wanted)

    async def remove(self, service: Service) -> None:
        """Remove a service, if it is still there."""

        def decide() -> Change | None:
            present = self._memory.service(service.id)
            return Delete(present) if present is not None else None

        await self._write(decide)

    async def roll_back(self, service: Service) -> None:
        """Roll back a service, unless its spec has changed since it was read."""

        def decide() -> Change | None:
            present = self._memory.service(service.id)
            if present is None or present.spec_version != service.spec_version:
                return None
            request = ServiceUpdate(
                spec=present.spec, version=present.version, rollback="previous"
            )
            return Update(changed_service(self._memory, present, request, self._clock.now()))

        await self._write(decide)

    async def clear_rollback(self, step: ServiceStep) -> None:
        """Clear the rollback status of a service that already has the desired spec."""

        def decide() -> Change | None:
            present = self._memory.service_named(step.spec.name)
            if present is None or update_state(present) is not UpdateState.ROLLBACK_COMPLETED:
                return None
            return Update(replace(present, update_status=None, updated_at=self._clock.now()))

        with suppress(PermissionDenied):  # a deployer leaves a privileged service as it is
            await self._write(decide)

    async def _write(self, decide: Callable[[], Change | None]) -> None:
        def group() -> Group:
            change = decide()
            return Group((change,) if change is not None else (), f"deploy of {self._app}")

        await self.commit(group)

    async def commit(self, decide: Callable[[], Group]) -> None:
        """Write the changes, unless the request was overruled."""

        def fenced() -> tuple[Group, None]:
            self.check_current()
            return self._guarded(decide()), None

        await uninterrupted(self._operations.writer.write(fenced))

    def _guarded(self, group: Group) -> Group:
        return group
