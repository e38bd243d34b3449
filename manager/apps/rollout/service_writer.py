"""The one module that writes the specs of an app's services, apart from the Engine API.

Writes are idempotent, and go on until a later request overrules them. There is no lock, so a
dead client or manager blocks nothing. A started write completes even if its task is cancelled,
because other users' writes may share its transaction.
"""

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from datetime import datetime

from msgspec.structs import replace
from typing_extensions import override

from manager.apps.plan.planner import service_change
from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.rollout.arrivals import arriving
from manager.apps.rollout.early_end import completed_early
from manager.apps.rollout.scaling import overriding, scaled_rollout, still_updating, was_written
from manager.apps.rollout.service_stops import starting, stopping
from manager.apps.specs.health import was_rolled_back
from manager.apps.specs.service_specs import with_force_update
from manager.apps.state.app_records import AppRecords
from manager.apps.state.failed_values import first_run_failures
from manager.apps.volumes.volume_removal import keeping_anonymous_volumes
from manager.control.credentials import registry_auth_of, seal_registry_auth
from manager.control.operations import Operations
from manager.control.services import ServiceUpdate, changed_service
from manager.control.waking import waking
from manager.orchestration.orchestrator.fallback import fallback_spec
from manager.orchestration.orchestrator.readiness import update_state
from manager.orchestration.scheduler.anonymous_claims import pinning_paths
from manager.replicas import is_asleep
from manager.serving import AT_ONCE
from manager.store.commit import fold
from manager.store.draft import Draft
from manager.store.tables import Tables
from manager.view import is_stopped
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.clock import Clock
from shoal.common.engine_http.callers import caller_is_limited
from shoal.model.apps.ledger import AppLedger
from shoal.model.apps.lifecycle import ServiceStop
from shoal.model.apps.scale import is_same_spec, with_scale_of
from shoal.model.apps.versions import AppVersion, app_of, short_name
from shoal.model.canary.records import Canary
from shoal.model.changes import Change, Create, Delete, Group, Update
from shoal.model.defaults import image_registry
from shoal.model.errors import Conflict, PermissionDenied, ResourceExhausted
from shoal.model.ids import ServiceID
from shoal.model.objects import Service, UpdateStatus
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import UpdateState

_VERSIONS_PER_WRITE = 2
"""More might not fit into a transaction."""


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

    def refreshed(self, step: ServiceStep) -> ServiceStep:
        """Return an unwritten step with the scaling and the restarts since it was planned."""
        present = self._memory.service_named(step.spec.name)
        if present is None or step.action is Action.REMOVE:
            return step
        if step.action is Action.KEEP and is_same_spec(step.spec, present.spec):
            return replace(step, spec=present.spec)
        restarts = max(spec.task_template.force_update for spec in (step.spec, present.spec))
        scaled = with_scale_of(step.spec, self._wanted_scale(step, present))
        return replace(step, spec=with_force_update(scaled, restarts))

    def _wanted_scale(self, step: ServiceStep, present: Service) -> ServiceSpec:
        del step
        return present.spec

    def _check_not_overridden(self, step: ServiceStep, present: Service) -> None:
        """Raise if writing the step would revert what a client has changed since its plan."""
        if not is_same_spec(present.spec, step.spec):
            raise Conflict(f"service {short_name(step.spec)} was changed meanwhile")

    def _follows_canary(self, step: ServiceStep, present: Service) -> bool:
        """Clients may have changed other services during it, which is a release of its own."""
        canary = self._memory.keyed(Canary, present.id)
        return step.action is Action.UPDATE and canary is not None and not canary.has_ended

    async def _keep_evidence(self, step: ServiceStep) -> None:
        """Record what a write would hide: that the old spec works, or that an update failed."""
        view, name = self._memory, step.spec.name
        present, ledger = view.service_named(name), view.keyed(AppLedger, self._app)
        number = ledger.working.get(name, 0) if ledger is not None else 0
        version = view.keyed(AppVersion, f"{self._app}/{number}")
        working = version.services.get(name) if version is not None else None
        if present is None:
            return
        is_new = step.action is Action.UPDATE and not is_same_spec(working, present.spec)
        if is_new or was_rolled_back(present) or self._follows_canary(step, present):
            await AppRecords(self._operations, self._clock, self._app).catch_up()

    async def apply(self, step: ServiceStep) -> None:
        """Write a service's spec and registry credentials."""

        def decide() -> Group:
            view, now = self._memory, self._clock.now()
            present = view.service_named(step.spec.name)
            changed = None
            if present is None or step.action is not Action.KEEP:
                if present is not None:
                    self._check_not_overridden(step, present)
                changed = service_change(
                    view, self.refreshed(step).spec, now, self._operations.ids
                )
            if changed and present and step.is_at_once and not is_stopped(view, present):
                begun = UpdateStatus(
                    state=UpdateState.UPDATING, started_at=now, message=AT_ONCE
                )
                changed = replace(changed, update_status=begun)
            change = self._with_credentials(step, present, changed or present)
            changes: tuple[Change, ...] = (change,) if change else ()
            if present is None and changed is not None:
                may_stop = not self._starts and step.spec.name in self._stopped
                by_admin = not caller_is_limited()
                changes += (
                    *arriving(view, changed, now, may_stop=may_stop, by_admin=by_admin),
                )
            if present is not None and is_stopped(view, present):
                wanted = change.object if change else None
                if self._starts:
                    service = wanted if isinstance(wanted, Service) else present
                    return Group(starting(view, service, now), "started")
                if isinstance(wanted, Service):
                    changes = stopping(view, wanted, now)
            return Group(changes, f"deploy of {self._app}")

        await self._keep_evidence(step)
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
        """Remove a service, if it is still there. Written anonymous volumes stay."""

        def decide() -> Group:
            view = self._memory
            if (present := view.service(service.id)) is None:
                return Group(())
            changes: list[Change] = [Delete(present)]
            if pinning_paths(view, present):
                changes += keeping_anonymous_volumes(view, present, self._clock.now())
            return Group(tuple(changes), f"deploy of {self._app}")

        await self.commit(decide)

    async def roll_back(self, service: Service, *, by_user: bool = False) -> None:
        """Restore the last spec that worked, unless the service has changed meanwhile."""
        is_complete = False

        def decide() -> Group:
            nonlocal is_complete
            view, now = self._memory, self._clock.now()
            present, is_complete = view.service(service.id), True
            if present is None or present.spec_version != service.spec_version:
                return Group(())
            request = ServiceUpdate(
                spec=present.spec, version=present.version, rollback="previous"
            )
            present = replace(present, previous_spec=fallback_spec(view, present))
            failures = first_run_failures(view, self._operations.sealer, present.spec, now)
            old = changed_service(view, present, request, now)
            restoring = stopping(view, old, now) if is_stopped(view, present) else [Update(old)]
            changes = (
                *restoring,
                *failures,
                *(overriding(view, present, old) if by_user else ()),
            )
            versions = [
                c
                for c in failures
                if isinstance(c, Update) and isinstance(c.object, AppVersion)
            ]
            if len(versions) > _VERSIONS_PER_WRITE:
                changes, is_complete = (versions[0],), False
            return Group(changes, f"deploy of {self._app}")

        while not is_complete:
            await self.commit(decide)

    async def complete_early(self, service: Service) -> None:
        """Mark an update as completed, if its canary allows that by now."""

        def decide() -> Change | None:
            present = self._memory.service(service.id)
            changed = present and completed_early(self._memory, present, self._clock.now())
            return Update(changed) if changed else None

        with suppress(PermissionDenied, ResourceExhausted):  # the updater completes it later
            await self._write(decide)

    async def clear_rollback(self, step: ServiceStep) -> None:
        """Clear the rollback status of a service that already has the desired spec."""

        def decide() -> Change | None:
            present = self._memory.service_named(step.spec.name)
            if present is None or update_state(present) is not UpdateState.ROLLBACK_COMPLETED:
                return None
            return Update(replace(present, update_status=None, updated_at=self._clock.now()))

        await self._keep_evidence(step)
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


class StartWriter(ServiceWriter):
    """Starts a service for the action `create`, and replaces its tasks for `update`."""

    _has_caught_up = False

    @override
    async def apply(self, step: ServiceStep) -> None:
        def decide() -> tuple[Change, ...]:
            view, now = self._memory, self._clock.now()
            if (service := view.service_named(step.spec.name)) is None:
                raise Conflict(f"service {short_name(step.spec)} was removed meanwhile")
            self._check_not_overridden(step, service)
            if step.action is Action.UPDATE:
                request = ServiceUpdate(spec=self.refreshed(step).spec, version=service.version)
                restarted = changed_service(view, service, request, now)
                if was_written(view, service):  # the rollout may yet need its old spec
                    restarted = replace(
                        restarted,
                        previous_spec=service.previous_spec,
                        previous_spec_version=service.previous_spec_version,
                    )
                return (Update(restarted),)
            if is_asleep(view, service):
                return waking(view, service.id, "it was started", now).changes
            return starting(view, service, now) if is_stopped(view, service) else ()

        if step.action is Action.UPDATE and not self._has_caught_up:
            # The previous spec shows what a client has changed, and a restart replaces it.
            await AppRecords(self._operations, self._clock, self._app).catch_up()
            self._has_caught_up = True
        if step.action is not Action.KEEP:
            await self._keep_evidence(step)
            await self.commit(lambda: Group(decide(), "started"))
            self._stopped.discard(step.spec.name)


def scaling(
    view: Tables, planned: Sequence[Change], specs: Iterable[ServiceSpec], now: datetime
) -> tuple[Change, ...]:
    """Return the `planned` changes, and those that give services the replicas of `specs`."""
    draft, changes = Draft(view), list(planned)
    draft.apply(planned)
    for spec in specs:
        if (service := draft.service_named(spec.name)) is None:
            continue
        scaled, own = service, list[Change]()
        if service.spec != spec:
            request = ServiceUpdate(spec=spec, version=service.version)
            scaled = still_updating(
                draft, service, changed_service(draft, service, request, now)
            )
            own += (
                stopping(draft, scaled, now) if is_stopped(draft, service) else [Update(scaled)]
            )
        elif (confirmed := still_updating(draft, service, service)) != service:
            own.append(Update(confirmed))  # a rollback of the update keeps these replicas too
        own += scaled_rollout(draft, service, scaled)
        draft.apply(own)
        changes += own
    return fold(changes)
