"""The store writes of one stored rollout. They fail once another request has overruled it."""

from collections.abc import Callable, Collection, Iterator
from datetime import datetime
from typing import override

from msgspec.structs import replace

from manager.apps.desired_state.failed_values import with_rollout_judged
from manager.apps.history.adoption import adopted_history
from manager.apps.history.history_store import history_changes
from manager.apps.history.journal_outcomes import with_outcomes
from manager.apps.history.outcomes import marking_steps, with_verdict
from manager.apps.history.versions import stored_versions, why_replaced
from manager.apps.plan.steps import ServiceStep, refreshed
from manager.apps.rollout.reporting.failure_records import recording_failure
from manager.apps.rollout.service_stops import deploy_fills_slots, starting_again
from manager.apps.rollout.spec_writer import SpecWriter
from manager.cluster_objects.operations import ClusterOperations
from manager.orchestration.updates.journal_entries import journaled
from manager.state.app_policies.role_table import left_to_admin
from manager.state.caller_rights import lost_rights
from manager.state.data_locks import awaited_work
from manager.state.keyed_changes import delete, put
from manager.state.running_commands import running_command
from manager.state.view import View, is_stopped
from manager.store.draft import Draft
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.clock import Clock
from shoal.model.apps.change_order import RolloutOrder
from shoal.model.apps.scale import is_same_spec
from shoal.model.apps.versions import AppVersion, VersionState, short_name
from shoal.model.changes import Change, Delete, Group, Update
from shoal.model.errors import Conflict, FailedPrecondition, PermissionDenied, Unavailable
from shoal.model.objects import KeyedObject, Service
from shoal.model.rollouts import AppRollout, Phase, RolloutCheck, RolloutTimers, RunningCommands
from shoal.model.spec.service import ServiceSpec


class RecordWriter(SpecWriter):
    """Writes a rollout's services and its record, while `is_in_charge` returns true."""

    def __init__(
        self,
        operations: ClusterOperations,
        clock: Clock,
        rollout: AppRollout,
        is_in_charge: Callable[[], bool],
    ) -> None:
        super().__init__(operations, clock, rollout.app, starts=rollout.starts)
        self._rollout = rollout
        self._is_in_charge = is_in_charge
        self._version_id = AppVersion.id_for(f"{rollout.app}/{rollout.app_version}")
        written = (Phase.WATCHING, Phase.SUCCEEDED)
        self._stopped = set(rollout.stopped) - {
            name
            for name, step in rollout.services.items()
            if rollout.starts and step.now.phase in written
        }

    def stored(self) -> AppRollout | None:
        """Return the record, unless the rollout has ended or was replaced."""
        stored = self._memory.keyed(AppRollout, self._app)
        is_mine = stored is not None and stored.uid == self._rollout.uid and stored.is_running
        return stored if is_mine else None

    def version(self) -> AppVersion:
        version = self._memory.find(self._version_id)
        if not isinstance(version, AppVersion):
            reason = why_replaced(self._memory, self._app, self._rollout.app_version)
            raise Conflict(reason or f"app {self._app} was removed")
        return version

    @override
    def check_current(self) -> None:
        self._check_in_charge()
        self.version()  # a removal deletes the history first
        if self.stored() is None:
            reason = why_replaced(self._memory, self._app, self._rollout.app_version)
            raise Conflict(reason or "another request has taken over")
        if (work := awaited_work(self._memory, self._app)) is not None and work.job:
            self._stopped.update(work.stopped)  # `DataStage` ends it at a safe point
        elif reason := lost_rights(self._memory, self._rollout):
            raise Conflict(reason)
        own = running_command(self._memory, self._app, self._rollout.uid)
        for service in self._memory.services_of_app(self._app):
            name = service.spec.name  # a restore stops a job without being its owner
            is_lost = name not in self._stopped or (own is not None and name in own.lost)
            if is_lost and is_stopped(self._memory, service):
                raise Conflict(f"service {short_name(service.spec)} was stopped meanwhile")

    @override
    async def apply(self, step: ServiceStep) -> None:
        def decide() -> Group:
            view, now, ids = self._memory, self._clock.now(), self._operations.ids
            service = view.service_named(step.spec.name)
            if service is None or not deploy_fills_slots(view, service):
                return Group(())
            return Group(starting_again(view, service, now, ids, completed=True), "started")

        await super().apply(step)
        keeps_tasks = self._starts and not step.replaces_tasks
        if keeps_tasks and deploy_fills_slots(self._memory, step.before):
            try:
                await self.commit(decide)
            except PermissionDenied:
                await self.notify(left_to_admin(step.spec))

    async def notify(self, notice: str) -> None:
        """Store a notice without the states, which may yet be taken back."""
        await self.save(lambda rollout: rollout.with_notes([notice]))

    @override
    def _entering(
        self, before: Service | None, after: Service, now: datetime
    ) -> tuple[Change, ...]:
        return journaled(self._memory, before, after, now, rollout=self._rollout)

    @override
    def _refreshed(self, step: ServiceStep) -> ServiceSpec:
        specs = self.version().services if self._rollout.is_last_version else {}
        return refreshed(self._memory, step, specs).spec

    @override
    def _check_not_overridden(self, step: ServiceStep, present: Service) -> None:
        planned = (self.stored() or self._rollout).services[step.spec.name]
        if present.spec_version == planned.spec_version or is_same_spec(
            step.spec, present.spec
        ):
            return
        # Without the mark, an earlier spec is that of an automatic rollback or a restart.
        if planned.is_overridden or not any(
            is_same_spec(version.services.get(step.spec.name), present.spec)
            for version in stored_versions(self._memory, self._app)
            if version.number <= self._rollout.app_version
        ):
            raise FailedPrecondition(
                "it was changed during the deploy: deploy again to replace that"
            )

    def _check_in_charge(self) -> None:
        if not self._is_in_charge():
            raise Unavailable("another manager carries the rollout out now")

    @override
    def _guarded(self, group: Group) -> Group:
        guards = (*group.unchanged_objects, self._version_id, self._rollout.id)
        return replace(group, unchanged_objects=(*guards, RunningCommands.id_for(self._app)))

    async def save(
        self,
        changed: Callable[[AppRollout], AppRollout],
        timers: RolloutTimers | None = None,
        check: RolloutCheck | None = None,
    ) -> bool:
        """Store what is new, even if the rollout was overruled; return whether anything was."""

        def changes(stored: AppRollout) -> Iterator[Change]:
            view, rollout = self._memory, changed(stored)
            if rollout != stored:
                yield from self._updates(rollout)
            if timers is not None and self._is_new(timers):
                yield put(view, timers)
            if check is not None and self._is_new(check):
                yield from self._checking(rollout, check)

        def decide() -> tuple[Group, bool]:
            self._check_in_charge()
            if (stored := self.stored()) is None:
                return Group(()), False
            is_removed = not stored_versions(self._memory, self._app)  # it goes with its app
            news = (Delete(stored),) if is_removed else tuple(changes(stored))
            return Group(news, f"deploy of {self._app}", unchanged_objects=(stored.id,)), bool(
                news
            )

        return decide()[1] and await uninterrupted(self._operations.writer.write(decide))

    def _is_new(self, record: KeyedObject) -> bool:
        stored = self._memory.keyed(type(record), self._app)
        return stored is None or replace(stored, version=0, guard=0) != replace(
            record, version=0, guard=0
        )

    def _checking(self, rollout: AppRollout, check: RolloutCheck) -> tuple[Change, ...]:
        """A spec counts as silent at once, because another request may cut the check short."""
        view, before = self._memory, self._memory.keyed(RolloutCheck, self._app)
        names = {
            *check.silent,
            *(before.silent if before and before.rollout == check.rollout else ()),
        }
        history = adopted_history(view, self._app)
        return put(view, check), *marking_steps(
            view, history, rollout, sorted(names), check.silent
        )

    async def finish(
        self,
        state: VersionState,
        ended: Callable[[View, AppRollout], AppRollout],
        unanswered: Collection[str] = (),
        check: RolloutCheck | None = None,
    ) -> None:
        """Store the result together with what it means for the app's history.

        `unanswered` has the full names of the services that run, but do not respond.
        """

        def decide() -> Group:
            changes = list(self._outcome(state, ended, unanswered))
            after = Draft(self._memory)
            after.apply(changes)
            if (stored := self.stored()) is not None:
                changes += self._updates(ended(after, stored))
            if check is not None:
                changes.append(put(self._memory, replace(check, is_done=True)))
            return Group(tuple(changes), f"deploy of {self._app}")

        await self.commit(decide)

    def _outcome(
        self,
        state: VersionState,
        ended: Callable[[View, AppRollout], AppRollout],
        unanswered: Collection[str],
    ) -> tuple[Change, ...]:
        """It stores no version of the Engine API, for which a full store has no room."""
        view, now = Draft(self._memory), self._clock.now()
        rollout = ended(view, self.stored() or self._rollout)
        history = with_outcomes(view, adopted_history(view, self._app))
        marks = tuple(marking_steps(view, history, rollout, rollout.services, unanswered))
        view.apply(marks)
        history = with_outcomes(view, adopted_history(view, self._app))
        history = with_verdict(view, history, rollout, state, now)
        history = with_rollout_judged(view, self._operations.sealer, history, rollout)
        return *marks, *history_changes(view, history)

    def _updates(self, rollout: AppRollout) -> Iterator[Change]:
        if not rollout.is_running:
            rollout = replace(rollout, sealed=b"", is_held=False)
            sealer, now = self._operations.sealer, self._clock.now()
            yield from recording_failure(self._memory, sealer, rollout, now)
            yield from delete(self._memory, RolloutTimers, self._app)
            yield from delete(self._memory, RolloutOrder, self._app)
        yield Update(replace(rollout, updated_at=self._clock.now()))
