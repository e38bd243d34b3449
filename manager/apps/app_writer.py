"""Writes a deploy's changes to the store, idempotently, until a newer deploy supersedes it.

There is no lock, so a dead client or manager blocks nothing. A started write completes even if
the client disconnects, because other users' writes may share its transaction.
"""

from collections.abc import Callable
from contextlib import suppress

from msgspec.structs import replace

from manager.apps.planner import ServiceStep, service_change
from manager.apps.readiness import update_state
from manager.apps.versions import stored_versions
from manager.control.credentials import registry_auth_of, seal_registry_auth
from manager.control.operations import Operations
from manager.control.services import ServiceUpdate, changed_service
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.clock import Clock
from shoal.model.apps.versions import ENGINE_API, AppVersion, VersionState
from shoal.model.changes import Change, Create, Delete, Group, Update
from shoal.model.defaults import image_registry
from shoal.model.errors import Conflict, PermissionDenied
from shoal.model.objects import Service
from shoal.model.states import UpdateState


class AppWriter:
    """Store writes for one deploy; they fail once a deploy newer than `version` starts."""

    def __init__(self, operations: Operations, clock: Clock, version: AppVersion) -> None:
        self._operations = operations
        self._memory = operations.memory
        self._clock = clock
        self._version = version

    def check_newest(self) -> None:
        """Raise `Conflict` if another deploy or rollback has begun since this one."""
        if not stored_versions(self._memory, self._version.app):
            raise Conflict(f"app {self._version.app} was removed")
        for other in stored_versions(self._memory, self._version.app):
            if other.number > self._version.number and other.source != ENGINE_API:
                raise Conflict(f"superseded by version {other.number} ({other.source})")

    async def apply(self, step: ServiceStep) -> None:
        """Write a service's spec and registry credentials."""

        def decide() -> Change | None:
            present = self._memory.service_named(step.spec.name)
            changed = service_change(
                self._memory, step.spec, self._clock.now(), self._operations.ids
            )
            return self._with_credentials(step, present, changed or present)

        await self._write(decide)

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

    async def finish(self, state: VersionState) -> None:
        """Store the deploy's result. A version that succeeded once stays deployed."""

        def decide() -> Change | None:
            version = self._memory.find(self._version.id)
            if not isinstance(version, AppVersion) or version.state in (
                state,
                VersionState.DEPLOYED,
            ):
                return None
            return Update(replace(version, state=state, updated_at=self._clock.now()))

        await self._write(decide)

    async def _write(self, decide: Callable[[], Change | None]) -> None:
        def fenced() -> tuple[Group, None]:
            self.check_newest()
            change = decide()
            changes = (change,) if change is not None else ()
            return Group(changes, f"deploy of {self._version.app}", (self._version.id,)), None

        await uninterrupted(self._operations.writer.write(fenced))
