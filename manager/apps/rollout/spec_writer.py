"""The one module that writes the specs of an app's services, apart from the Engine API.

Writes are idempotent, and go on until a later request overrules them. There is no lock, so a
dead client or manager blocks nothing. A started write completes even if its task is cancelled,
because other users' writes may share its transaction.
"""

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from datetime import datetime

from msgspec.structs import replace

from manager.apps.desired_state.app_records import AppRecords
from manager.apps.plan.planner import service_change
from manager.apps.plan.steps import Action, ServiceStep, refreshed
from manager.apps.rollout.arrivals import arriving
from manager.apps.rollout.scaling import overriding, scaled_rollout, still_updating
from manager.apps.rollout.service_stops import starting, stopping
from manager.apps.services.service_specs import with_force_update
from manager.apps.volumes.volume_removal import keeping_anonymous_volumes
from manager.cluster_objects.credentials import registry_auth_of, seal_registry_auth
from manager.cluster_objects.image_logins import kept_login
from manager.cluster_objects.operations import ClusterOperations
from manager.cluster_objects.services import ServiceUpdate, changed_service, new_service
from manager.ingress.handover_records import regaining_routes
from manager.orchestration.scheduler.anonymous_claims import pinning_paths
from manager.orchestration.tasks.readiness import update_state
from manager.orchestration.updates.journal_entries import (
    created_again,
    entries_of,
    is_unpromoted,
    last_version,
    newest_version,
    undone,
)
from manager.orchestration.updates.rollback_target import fallback_spec
from manager.orchestration.updates.rolled_back_images import rejecting
from manager.state.kept_networks import has_task_on_left_network, merged
from manager.state.keyed_changes import delete, edit
from manager.state.view import View, is_stopped
from manager.store.commit import fold
from manager.store.draft import Draft
from manager.store.tables import Tables
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.clock import Clock
from shoal.common.engine_http.callers import caller_is_limited
from shoal.model.apps.change_order import KeptNetworks
from shoal.model.apps.scale import is_same_spec
from shoal.model.apps.versions import short_name
from shoal.model.changes import Change, Create, Delete, Group, Update
from shoal.model.defaults import image_of, image_registry, mode_of
from shoal.model.errors import Conflict, FailedPrecondition, PermissionDenied, ResourceExhausted
from shoal.model.ids import ServiceID
from shoal.model.objects import Service, UpdateStatus
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import UpdateMark, UpdateState
from shoal.model.stored_causes import Why


class SpecWriter:
    """Writes an app's services. With `starts`, writing a stopped service starts it."""

    def __init__(
        self, operations: ClusterOperations, clock: Clock, app: str, *, starts: bool = True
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
        """Raise `Conflict` if a later command has taken over. Only `Ownership` can tell."""

    def _refreshed(self, step: ServiceStep) -> ServiceSpec:
        return refreshed(self._memory, step, {}).spec

    def _check_not_overridden(self, step: ServiceStep, present: Service) -> None:
        """Raise if writing the step would revert what a client has changed since its plan."""
        if not is_same_spec(present.spec, step.spec):
            raise Conflict(f"service {short_name(step.spec)} was changed meanwhile")

    def _entering(
        self, before: Service | None, after: Service, now: datetime
    ) -> tuple[Change, ...]:
        """Return the journal's entry for a write. Starts and restarts have none."""
        del before, after, now
        return ()

    async def _close_clients_version(self, step: ServiceStep) -> None:
        """What clients have changed meanwhile is a release of its own."""
        view, app = self._memory, self._app
        if step.action is not Action.KEEP and newest_version(view, app) > last_version(
            view, app
        ):
            await AppRecords(self._operations, self._clock, self._app).store_history()

    async def apply(self, step: ServiceStep) -> None:
        """Write a service's spec and registry credentials."""

        def decide() -> Group:
            view, now = self._memory, self._clock.now()
            present, changed = self._present(step), None
            if present is None or step.action is not Action.KEEP:
                if present is not None:
                    self._check_not_overridden(step, present)
                changed = service_change(view, self._refreshed(step), now, self._operations.ids)
            if changed and present and step.is_at_once and not is_stopped(view, present):
                begun = UpdateStatus(
                    state=UpdateState.UPDATING,
                    started_at=now,
                    message=Why.AT_ONCE().text,
                    mark=UpdateMark.AT_ONCE,
                )
                changed = replace(changed, update_status=begun)
            change = self._with_credentials(step, present, changed or present)
            changes: tuple[Change, ...] = (change,) if change else ()
            entry = self._entering(present, changed, now) if changed else ()
            entry += _keeping_networks(view, present, step)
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
                    return Group((*starting(view, service, now), *entry), "started")
                if isinstance(wanted, Service):
                    changes = stopping(view, wanted, now)
            return Group((*changes, *entry), f"deploy of {self._app}")

        await self._close_clients_version(step)
        await self.commit(decide)
        if self._starts:
            self._stopped.discard(step.spec.name)

    async def bind_to_data(self, step: ServiceStep) -> None:
        """Write the spec that fits the new data. It stays stopped, without a previous spec."""

        def decide() -> Group:
            view, now = self._memory, self._clock.now()
            if (present := view.service_named(step.spec.name)) is None:
                return Group(())
            changed = service_change(view, self._refreshed(step), now, self._operations.ids)
            bound = replace(changed or present, previous_spec=None, previous_spec_version=0)
            changes = (*stopping(view, bound, now), *self._entering(present, bound, now))
            return Group(changes, f"deploy of {self._app}")

        await self.commit(decide)
        self._stopped.add(step.spec.name)

    def _present(self, step: ServiceStep) -> Service | None:
        """Return the step's service. Only one that the step creates may be missing."""
        present = self._memory.service_named(step.spec.name)
        if present is None and step.action in (Action.UPDATE, Action.KEEP):
            raise FailedPrecondition("it was removed during the deploy")
        return present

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
            header = header or kept_login(self._memory, sealer, step.before, wanted.spec)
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

    async def release_networks(self, service: Service) -> None:
        """End a service's kept networks and aliases. Only new tasks can leave a network."""

        def decide() -> Group:
            view, now = self._memory, self._clock.now()
            changes = delete(view, KeptNetworks, service.id)
            present = view.service(service.id)
            if changes and present is not None and has_task_on_left_network(view, present):
                spec = present.spec
                forced = with_force_update(spec, spec.task_template.force_update + 1)
                changes += (Update(restarted(view, present, forced, now, is_in_rollout=True)),)
            return Group(changes, f"deploy of {self._app}")

        await self.commit(decide)

    async def restore(self, step: ServiceStep) -> None:
        """Create a removed service again. One that has failed in its new mode goes first."""
        if (spec := step.order.old_spec) is None:
            return

        def decide() -> Group:
            view, now = self._memory, self._clock.now()
            if view.service_named(spec.name) is not None:
                return Group(())
            old = new_service(view, spec, ServiceID(self._operations.ids.new()), now)
            created = self._with_credentials(step, None, old)
            records = arriving(view, old, now, may_stop=False, by_admin=not caller_is_limited())
            changes = (created or Create(old), *records, *created_again(view, old))
            changes += regaining_routes(view, self._app, spec.name)
            return Group(changes, f"deploy of {self._app}")

        failed = self._memory.service_named(spec.name)
        if failed is not None and mode_of(failed.spec) is not mode_of(spec):
            await self.remove(failed)
        await self.commit(decide)

    async def roll_back(self, service: Service, *, by_user: bool = False) -> None:
        """Restore the last spec that worked, unless the service has changed meanwhile."""

        def decide() -> Group:
            view, now = self._memory, self._clock.now()
            present = view.service(service.id)
            if present is None or present.spec_version != service.spec_version:
                return Group(())
            request = ServiceUpdate(
                spec=present.spec, version=present.version, rollback="previous"
            )
            entries = entries_of(view, present)
            has_failed = not (by_user or is_unpromoted(view, present, entries[-1]))
            earlier = replace(
                present, previous_spec=fallback_spec(view, present) or present.previous_spec
            )
            old = changed_service(view, earlier, request, now)
            left = {image_of(present.spec)} - {image_of(old.spec)}
            changes = (
                *(stopping(view, old, now) if is_stopped(view, present) else [Update(old)]),
                *undone(view, present, old, now, has_failed=has_failed),
                *(overriding(view, present, old) if by_user else ()),
                *(rejecting(view, self._app, left) if by_user else ()),
            )
            return Group(changes, f"deploy of {self._app}")

        await self.commit(decide)

    async def hasten(
        self, service: Service, hastened: Callable[[Service], Service | None]
    ) -> None:
        """Write an update's status that saves time, if `hastened` still returns one."""

        def decide() -> Change | None:
            present = self._memory.service(service.id)
            changed = present and hastened(present)
            return Update(changed) if changed else None

        with suppress(PermissionDenied, ResourceExhausted):  # the update then takes longer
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


def restarted(
    view: View, service: Service, spec: ServiceSpec, now: datetime, *, is_in_rollout: bool
) -> Service:
    """Return the service with a spec that only restarts it. A rollout may need its old spec."""
    request = ServiceUpdate(spec=spec, version=service.version)
    changed = changed_service(view, service, request, now)
    if not is_in_rollout:
        return changed
    return replace(
        changed,
        previous_spec=service.previous_spec,
        previous_spec_version=service.previous_spec_version,
    )


def _keeping_networks(
    view: View, present: Service | None, step: ServiceStep
) -> tuple[Change, ...]:
    """Return the change by which a service keeps what its new spec drops."""
    if present is None or not step.order.kept:
        return ()
    earlier = view.keyed(KeptNetworks, present.id)
    aliases = merged(earlier.aliases if earlier else {}, step.order.kept)
    return edit(view, KeptNetworks, present.id, None, aliases=aliases)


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
