"""Rolls out one service: waits for its dependencies, writes it, and monitors it.

waiting -> watching -> succeeded
 |  |  ^      |------> failed
 |  v  |      '------> rolling back -> failed
 | canary, held -> failed
 '-> failed (a dependency has, or the write was refused)
"""

from collections.abc import Callable, Mapping, Set
from datetime import timedelta

from msgspec.structs import replace

from manager.apps.compose.app_spec import Condition
from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.rollout.address_budget import AddressBudget
from manager.apps.rollout.canary.standing import CanaryGate, CanaryStage
from manager.apps.rollout.service_writer import ServiceWriter
from manager.apps.rollout.sleeping_services import OldVersionWake
from manager.apps.specs.service_watch import ServiceWatch, Trouble, is_lack_of_room
from manager.orchestration.orchestrator import one_shots
from manager.orchestration.orchestrator.app_rollbacks import is_restoring
from manager.orchestration.orchestrator.fallback import earlier_working_spec, has_working_spec
from manager.orchestration.orchestrator.readiness import Readiness, trouble_of, update_state
from manager.orchestration.orchestrator.slots import has_same_tasks, unreachable
from manager.orchestration.orchestrator.unrestored import lacks_restored_data
from manager.orchestration.orchestrator.update_rules import ROLLBACK_STATES
from manager.replicas import is_asleep
from manager.serving import count_tasks
from manager.sidecars import is_healthy
from manager.stop_times import stop_limit
from manager.view import View, is_stopped
from shoal.common.clock import Clock
from shoal.model.api.apps import Progress, ServiceFailure
from shoal.model.apps.one_shot import as_one_shot, is_one_shot, may_run_once
from shoal.model.apps.scale import is_same_spec, with_scale_of
from shoal.model.apps.versions import short_name
from shoal.model.defaults import (
    is_job,
    job_schedule,
    runs_in_utc,
    update_rule,
)
from shoal.model.errors import ClusterError, Conflict, Unavailable
from shoal.model.ids import TaskID
from shoal.model.objects import Service
from shoal.model.rollouts import UNWRITTEN, Phase, StepState
from shoal.model.sidecars import owner_names
from shoal.model.states import FailureAction, TaskState, UpdateOrder, UpdateState
from shoal.model.validate.spec_errors import plain_sentence

_AWAITED = {
    Condition.STARTED: "start",
    Condition.HEALTHY: "be healthy",
    Condition.COMPLETED: "complete",
}
_PHASES = {
    CanaryStage.RUNNING: Phase.CANARY,
    CanaryStage.HELD: Phase.HELD,
    CanaryStage.PASSED: Phase.WAITING,
    CanaryStage.FAILED: Phase.FAILED,
}


class ServiceRollout:
    """The rollout of one service in a deploy.

    Attributes:
        refusal: why its write was rejected; the write is retried while other services progress.
        notices: messages for the user.
        failure: why it failed; None if it has not, or only because a dependency failed.
        holds: its canary waits for `shoal promote`.
        awaits_canary: its spec may be written only after a canary.
        precedes_promotion: it is held, or a held service depends on it.
        has_turn: asked before the write; the member of a cluster waits for the others.
        running_peers: if it is a member that is down, those that it need not wait for.
    """

    def __init__(
        self,
        step: ServiceStep,
        view: View,
        writer: ServiceWriter,
        clock: Clock,
        timeout: timedelta,
    ) -> None:
        self.step = step
        self._view = view
        self._writer = writer
        self._clock = clock
        self.timeout = timeout
        self._wake = OldVersionWake(view, writer, clock)
        self._watch: ServiceWatch | None = None
        self._rolls_back_for: Trouble | None = None
        self._undone_for = ""
        self._removed_at = clock.now()
        self.name = short_name(step.spec)
        self.is_removal = step.action is Action.REMOVE
        self.phase = Phase.WAITING
        self.refusal = ""
        self.notices: list[str] = []
        self.failure: ServiceFailure | None = None
        self.progress = Progress(kind="service", name=self.name, state="Waiting")
        self._gate: CanaryGate | None = None
        self.holds = self.awaits_canary = self.precedes_promotion = False
        self.has_turn: Callable[[ServiceRollout], bool] = lambda _: True
        self.running_peers: Set[str] = frozenset()

    def resume(self, state: StepState, gate: CanaryGate, *, holds: bool) -> None:
        """Continue from a stored state. An update begins with a canary, if it gets one."""
        self.phase, self.failure, self.holds = state.phase, state.failure, holds
        self.show(state.state, state.detail)
        if state.rolls_back_for:
            task = self._view.task(TaskID(state.blamed_task))
            self._rolls_back_for = Trouble(state.rolls_back_for, task)
        if self.step.action is Action.UPDATE:
            self._gate = gate
            self.awaits_canary = self.phase not in (Phase.WATCHING, Phase.SUCCEEDED)

    @property
    def state(self) -> StepState:
        """What `resume` needs."""
        trouble = self._rolls_back_for if self.phase is Phase.WATCHING else None
        return StepState(
            phase=self.phase,
            state=self.progress.state,
            detail=self.progress.detail,
            rolls_back_for=trouble.message if trouble else "",
            blamed_task=trouble.task.id if trouble and trouble.task else "",
            failure=self.failure,
        )

    def meets(self, condition: Condition) -> bool:
        """Whether this service meets a dependent's `depends_on` condition."""
        if self.phase is not Phase.WATCHING or self._watch is None:
            return self.phase is Phase.SUCCEEDED
        if self._rolls_back_for is not None or condition is Condition.COMPLETED:
            return False
        tasks = self._watch.tasks
        return tasks.has_started if condition is Condition.STARTED else tasks.is_ready

    async def advance(
        self, others: Mapping[str, "ServiceRollout"], budget: AddressBudget
    ) -> None:
        """Advance as far as possible. Safe to retry after `Unavailable`."""
        self._follow_conversion()
        try:
            await self._advance(others, budget)
        except (Unavailable, Conflict):
            raise
        except ClusterError as error:
            if self.phase is Phase.WAITING:
                self.refusal = plain_sentence(error)
                self.show("Waiting", self.refusal)
            else:
                self.fail(Trouble(plain_sentence(error)))
        if self._gate is not None and (self.phase is Phase.SUCCEEDED or self.failure):
            await self._gate.end(self.step, self.failure)
            self._gate = None

    async def _advance(
        self, others: Mapping[str, "ServiceRollout"], budget: AddressBudget
    ) -> None:
        if self.phase in UNWRITTEN:
            self.step = self._writer.refreshed(self.step)
        if self.phase is Phase.WAITING and await self._wake.is_pending(self.step):
            self.show("Waking", "the old version first")
            return
        if self._gate is not None and self._is_canary_due(others):
            await self._advance_canary(self._gate)
        is_due = self.phase is Phase.WAITING and not self.awaits_canary
        if is_due and self._may_begin(others) and self.has_turn(self):
            if budget.allows(self.step):
                await self._begin()
                budget.reserve(self.step)
            else:
                self.show("Waiting", "for other services to finish their updates")
        if self.phase is Phase.REMOVING and self._old_tasks_ended():
            await self._apply()
        if self.phase is Phase.WATCHING and not self._is_about_to_convert():
            self._pause_for_owners(others)
            await self._check(budget)

    def _is_canary_due(self, others: Mapping[str, "ServiceRollout"]) -> bool:
        if self.phase is Phase.WAITING:
            return self.awaits_canary and self._may_begin(others)
        needed = (others[wait.service] for wait in self.step.depends_on if wait.required)
        failed = next((other for other in needed if other.failure is not None), None)
        if failed and self.holds and self.phase in (Phase.CANARY, Phase.HELD):
            self.skip(f"it depends on {failed.name}")  # a promotion would not update it
        return self.phase in (Phase.CANARY, Phase.HELD)

    async def _advance_canary(self, gate: CanaryGate) -> None:
        standing = await gate.advance(self.step)
        if standing.notice and standing.notice not in self.notices:
            self.notices.append(standing.notice)
        self.phase, self.failure, self.refusal = _PHASES[standing.stage], standing.failure, ""
        self.awaits_canary = standing.stage is not CanaryStage.PASSED
        if self.awaits_canary:
            self.show(standing.state, standing.detail)

    def _is_about_to_convert(self) -> bool:
        """Whether the service is about to become a job, so its exit is not a crash."""
        service, now = self._view.service_named(self.step.spec.name), self._clock.now()
        return (
            service is not None and one_shots.conversion(self._view, service, now) is not None
        )

    def _follow_conversion(self) -> None:
        """Keep watching a service that exited with 0 and was converted to a job."""
        spec = self.step.spec
        service = self._view.service_named(spec.name)
        if service is None or not (is_one_shot(service.spec) and may_run_once(spec)):
            return
        if self.phase in (Phase.WATCHING, Phase.SUCCEEDED) and service.spec == as_one_shot(
            spec
        ):
            self.step, self.phase = replace(self.step, spec=service.spec), Phase.WATCHING
            self.notices.append(
                f"service {self.name} exited with status 0 and has no restart policy, so it is"
                " now a job: it runs again only when it changes. If it should keep running,"
                " add restart: unless-stopped"
            )

    def _may_begin(self, others: Mapping[str, "ServiceRollout"]) -> bool:
        """Whether the `depends_on` conditions are met; unchanged services wait too."""
        awaited = []
        for dependency in self.step.depends_on:
            other = others[dependency.service]
            if other.phase is Phase.HELD and self._goes_before_promotion():
                continue  # the old version of the other service is running
            if other.phase is Phase.WAITING and dependency.service in self.running_peers:
                continue  # the other member cannot stop before this one is back
            if other.phase is not Phase.FAILED:
                if not (other.meets(dependency.condition) or self._may_join(other)):
                    awaited.append(f"{other.name} to {_AWAITED[dependency.condition]}")
            elif dependency.required and self.step.action is not Action.KEEP:
                self.skip(f"it depends on {other.name}")
                return False
        if awaited:
            self.show("Waiting", f"for {', '.join(awaited)}")
        return not awaited

    def _goes_before_promotion(self) -> bool:
        return self.awaits_canary if self.holds else self.precedes_promotion

    def skip(self, reason: str, word: str = "Skipped") -> None:
        """Leave the service as it is, because another one has failed."""
        self.phase = Phase.FAILED
        self.show(word, reason)

    def undo(self, reason: str) -> None:
        """Roll the update back, even after its success, because another service has failed."""
        service = self._view.service_named(self.step.spec.name)
        if self.phase is Phase.WAITING:
            self.skip(reason)
        elif self.phase is not Phase.FAILED and service and service.previous_spec:
            # After a user's own change, the previous spec is this update's too.
            is_own = has_same_tasks(service.spec, self.step.spec)
            is_own &= is_same_spec(service.spec, self.step.spec)
            is_own &= not is_same_spec(service.previous_spec, service.spec)
            is_own &= not has_working_spec(self._view, service)  # the previous one has not
            if is_own or update_state(service) in ROLLBACK_STATES:
                self.phase, self._undone_for = Phase.WATCHING, reason
                self.show("Rolling back", reason)

    def _may_join(self, other: "ServiceRollout") -> bool:
        """Whether this sidecar may be updated before its owner `other` is ready.

        Waiting would restart the sidecar twice when both get new tasks, and the owner may need
        a routed port that the sidecar opens. The agent still starts them in order.
        """
        is_written = other.phase is Phase.WATCHING and other._rolls_back_for is None
        is_owner = other.step.spec.name in owner_names(self.step.spec)
        if not (is_owner and is_written) or other._watch is None:
            return False
        tasks = other._watch.tasks
        is_up = tasks.has_started and all(map(is_healthy, tasks.coming))
        return is_up or (self.step.replaces_tasks and other._gets_new_tasks())

    def _gets_new_tasks(self) -> bool:
        return self.step.replaces_tasks or self.step.action is Action.RECREATE

    def _pause_for_owners(self, others: Mapping[str, "ServiceRollout"]) -> None:
        """Pause a sidecar's timeout while its owners start; they have their own."""
        for owner in filter(None, map(others.get, owner_names(self.step.spec))):
            is_coming = owner.phase is Phase.WATCHING and not owner.meets(Condition.HEALTHY)
            if is_coming and self._watch is not None:
                self._watch.restart_clock(self._clock.now())

    async def _begin(self) -> None:
        step = self.step
        if step.before is not None and step.action in (Action.REMOVE, Action.RECREATE):
            await self._writer.remove(step.before)
            self.phase, self._removed_at = Phase.REMOVING, self._clock.now()
            self.show("Removing")
        else:
            await self._apply()

    def _old_tasks_ended(self) -> bool:
        before, waited = self.step.before, self._clock.now() - self._removed_at
        return before is None or all(
            task.ended
            or unreachable(self._view, task)
            or waited > stop_limit(self._view, task.service_spec)
            for task in self._view.tasks_of_service(before.id)
        )

    async def _apply(self) -> None:
        if self.step.action is Action.REMOVE:
            self.phase = Phase.SUCCEEDED
            self.show("Removed")
            return
        if (present := self._view.service_named(self.step.spec.name)) is not None:
            self._watch = self._new_watch(present)  # before a new task can exit
        await self._writer.apply(self.step)
        if is_one_shot(self.step.spec) and self.step.action is Action.UPDATE:
            self.notices.append(
                f"service {self.name} is a job since it exited with status 0, so the deploy"
                " waits for it to complete. If it should keep running, add restart:"
                " unless-stopped"
            )
        self.phase, self.refusal = Phase.WATCHING, ""

    def _new_watch(self, service: Service) -> ServiceWatch:
        return ServiceWatch(self._view, service, self._clock.now(), self.timeout)

    async def _check(self, budget: AddressBudget) -> None:
        self._follow_conversion()
        service = self._view.service_named(self.step.spec.name)
        if service is None:
            self.fail(Trouble("it was removed during the deploy"))
            return
        watch = self._watch = self._watch or self._new_watch(service)
        harm = self._undone_for or (self._gate.harm(self.step) if self._gate else "")
        planned = with_scale_of(self.step.spec, service.spec)
        if self._rolls_back_for is None and service.spec != planned:
            if update_state(service) in ROLLBACK_STATES:
                await self._writer.restore_credentials(self.step)
                cause = Trouble(harm) if harm else watch.trouble
                self._rolls_back_for = cause or watch.cause(self._view, service)
                watch = self._watch = self._new_watch(service)
            elif not has_same_tasks(service.spec, self.step.spec):
                self.fail(Trouble("it was changed during the deploy"))
                return
        watch.look(self._view, service, self._clock.now(), room_is_coming=budget.frees_room)
        await self._conclude(service, watch, harm)

    async def _conclude(self, service: Service, watch: ServiceWatch, harm: str) -> None:
        if self._rolls_back_for is not None:
            self.show("Rolling back", self._rolls_back_for.message)
            if watch.is_settled and self._rolls_back_for.message == self._undone_for:
                self.skip(self._undone_for, "Rolled back")
            elif watch.is_settled or watch.trouble is not None:
                self.fail(self._rolls_back_for)
        elif harm and service.previous_spec is not None:
            await self._writer.roll_back(service)
        elif watch.trouble is None:
            if watch.is_settled and update_state(service) is UpdateState.ROLLBACK_COMPLETED:
                await self._writer.clear_rollback(self.step)
            if watch.is_settled:
                self.phase = Phase.SUCCEEDED
                self.notices += (
                    f"node {node} could not start a task of {self.name}, so the task was"
                    f" replaced: {error}"
                    for node, error in watch.node_faults(self._view).items()
                )
            self.show(self._word(watch), task_detail(watch.tasks, service))
        elif _may_roll_back(self._view, service):
            await self._writer.roll_back(service)
        else:
            self.fail(watch.trouble)

    def _word(self, watch: ServiceWatch) -> str:
        action = self.step.action
        if not watch.is_settled:
            return "Updating" if action is Action.UPDATE else "Starting"
        service = self._view.service_named(self.step.spec.name)
        if service is not None and is_asleep(self._view, service):
            return "Asleep"
        if service is not None and is_stopped(self._view, service):
            return "Stopped"
        if job_schedule(self.step.spec):
            return "Scheduled"
        if watch.tasks.completed and not watch.tasks.running:
            return "Completed"
        container = self.step.spec.task_template.container_spec
        check = container.healthcheck if container is not None else None
        if watch.tasks.running and check is not None and check.test and check.test[0] != "NONE":
            return "Healthy"
        return {Action.KEEP: "Running", Action.UPDATE: "Updated"}.get(action, "Started")

    def fail(self, trouble: Trouble) -> None:
        """Mark the service as failed, and record the reason and its current state."""
        task, message = trouble.task, trouble.message
        is_placed = task is not None and task.status.state > TaskState.PENDING
        starts_first = update_rule(self.step.spec).order is UpdateOrder.START_FIRST
        if (
            starts_first
            and self.step.replaces_tasks
            and not is_placed
            and is_lack_of_room(message)
        ):
            message += (
                "; a new task needs room beside the old one, unless deploy.update_config.order"
                " is stop-first"
            )
        self.failure = replace(
            failure_of(self._view, self.name, Trouble(message, task)),
            rolled_back=self._rolls_back_for is not None,
            outcome=self._outcome(),
        )
        self.phase = Phase.FAILED
        self.show("Rolled back" if self.failure.rolled_back else "Error", trouble.message)

    def _outcome(self) -> str:
        service = self._view.service_named(self.step.spec.name)
        if service is None:
            return f"{self.name} does not exist now"
        counts = count_tasks(self._view, service)
        stands = f"{counts.running} of {counts.desired} tasks running"
        if is_job(service.spec):
            stands = "the job has not completed"
        if self._rolls_back_for is not None:
            again = self._watch.trouble if self._watch is not None else None
            but = (
                f", but the previous version fails too ({again.message})"
                if again is not None
                else ""
            )
            if again is not None and is_restoring(self._view, service):
                stands += "; the rollback continues as soon as that version starts"
            return f"{self.name} was rolled back{but}: {stands}"
        if self.phase is Phase.WAITING or self.awaits_canary or self.step.action is Action.KEEP:
            return f"{self.name} was not changed: {stands}"
        if self.step.before is None:
            return f"{self.name} is new, so there is nothing to roll back to: {stands}"
        if is_restoring(self._view, service):
            return f"{self.name} continues its update as soon as this version starts: {stands}"
        paused = ", its update is paused" if update_state(service) is UpdateState.PAUSED else ""
        return f"{self.name} was not rolled back{paused}: {stands}"

    def show(self, state: str, detail: str = "") -> None:
        self.progress = progress_of(self.name, self.phase, state, detail)


def failure_of(view: View, name: str, trouble: Trouble) -> ServiceFailure:
    """Return a service's failure, with the task that shows it."""
    if (task := trouble.task) is None:
        return ServiceFailure(service=name, message=trouble.message)
    is_placed = task.status.state > TaskState.PENDING
    node = view.node(task.node_id) if task.node_id and is_placed else None
    return ServiceFailure(
        service=name,
        message=trouble.message,
        task_id=task.id,
        task_name=task.name,
        node=node.name if node is not None else "",
    )


def progress_of(name: str, phase: Phase, state: str, detail: str) -> Progress:
    """Return a service's progress line."""
    return Progress(
        kind="service",
        name=name,
        state=state,
        detail=detail,
        done=phase in (Phase.SUCCEEDED, Phase.FAILED),
        failed=phase is Phase.FAILED,
    )


def _may_roll_back(view: View, service: Service) -> bool:
    """Whether to roll back now. A service that had no tasks has no update that would do it."""
    if (
        is_job(service.spec)
        or is_restoring(view, service)
        or lacks_restored_data(view, service)
        or update_rule(service.spec).failure_action is not FailureAction.ROLLBACK
    ):
        return False
    if update_state(service) is UpdateState.UPDATING:
        return service.previous_spec is not None
    working = earlier_working_spec(view, service) if update_state(service) is None else None
    return working is not None and not has_same_tasks(working, service.spec)


def task_detail(tasks: Readiness, service: Service) -> str:
    """Describe a service's tasks for its progress line."""
    if schedule := job_schedule(service.spec):
        return f"{schedule} (UTC)" if runs_in_utc(service.spec) else schedule
    count = f"{tasks.ready}/{tasks.desired}"
    if not tasks.coming:
        return count
    task = tasks.blocked or tasks.coming[0]
    for crashed in tasks.crashed:
        if crashed.id == task.replaces:
            return f"{count}, restarting: {trouble_of(crashed)}"
    is_preparing = (
        task.status.state is TaskState.PREPARING
    )  # the message has the pull's progress
    doing = task.status.message if is_preparing else task.status.state.api_name
    return f"{count}, {task.status.err or doing}"
