"""One service's part of a step: waits for its dependencies, and writes it. Pure.

waiting -> watching -> succeeded
 |  |  ^      |------> failed
 |  v  |      '------> rolling back -> failed
 | canary, held -> failed
 '-> failed (a dependency has, or the write was refused)
"""

from collections.abc import Callable, Container, Mapping
from datetime import timedelta
from functools import cached_property
from typing import NamedTuple

from msgspec.structs import replace

from manager.apps.compose.app_spec import Condition, Dependency
from manager.apps.plan.order.seed_waits import silent_dependencies
from manager.apps.plan.steps import Action, ServiceStep, refreshed
from manager.apps.rollout.canary.standing import canary_of, standing_of
from manager.apps.rollout.old_service import has_replaced_old_service, may_go_back
from manager.apps.rollout.reporting.failures import failed_state, is_job_given_up
from manager.apps.rollout.reporting.wording import stored_error
from manager.apps.rollout.states import Effect, Outcomes, Rollout, States, Write
from manager.apps.services.alarm import Alarm
from manager.apps.services.service_specs import with_force_update
from manager.apps.verdict.verdict import new_watch
from manager.orchestration.tasks.readiness import Readiness, finished_run, update_state
from manager.orchestration.tasks.slots import OutdatedTasks, has_same_tasks, unreachable
from manager.orchestration.tasks.update_rules import ROLLBACK_STATES
from manager.orchestration.updates.journal_entries import entries_of
from manager.orchestration.updates.rollback_target import has_working_spec
from manager.state.app_policies.first_starts import has_migrating_canary
from manager.state.app_policies.restart_policy import ended_by_itself
from manager.state.replicas import is_asleep
from manager.state.serving import gets_requests
from manager.state.sidecars import is_healthy
from manager.state.stop_times import stop_limit
from manager.state.view import View, is_stopped
from shoal.model.api.apps.deploys import ServiceFailure
from shoal.model.apps.one_shot import as_one_shot, is_one_shot, may_run_once
from shoal.model.apps.scale import is_same_spec
from shoal.model.apps.spec_journal import Writer
from shoal.model.apps.versions import short_name
from shoal.model.apps.warnings import Note
from shoal.model.canary.records import Canary
from shoal.model.defaults import WAKE_SECONDS, is_job, mounts_in, restart_rule, written_mounts
from shoal.model.errors import FailedPrecondition, InvalidArgument, ResourceExhausted
from shoal.model.formats.wording import first_names
from shoal.model.rollouts import UNWRITTEN, Phase, StepTimers, Trouble
from shoal.model.sidecars import owner_names
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import RestartCondition
from shoal.model.stored_causes import Why, parse_cause
from shoal.model.validate.spec_errors import plain_sentence

_NAMED = 3
_AWAITED = {
    Condition.STARTED: "start",
    Condition.HEALTHY: "be healthy",
    Condition.COMPLETED: "complete",
}
_CANARY_OBSTACLES = (FailedPrecondition, InvalidArgument, ResourceExhausted)

Peers = Mapping[str, "ServiceDecider"]


class Situation(NamedTuple):
    """What the parts of one step share. They add to `writes` and `notices`.

    `wanted` has the specs of the rollout's version, whose replicas follow `shoal scale`.
    """

    view: View
    rollout: Rollout
    states: States
    outcomes: Outcomes
    alarm: Alarm
    wanted: Mapping[str, ServiceSpec]
    writes: list[Write]
    notices: list[Note]


class ServiceDecider:
    """Works out one service's next `state` and `timers`. It lasts for one step.

    Attributes:
        tasks: set by the `ServiceJudge`, if the service has the spec that was written.
        refusal: why its write was rejected; the write is retried while other services progress.
        holds: its canary waits for `shoal promote`.
        guards: its canary, held or automatic, guards the other steps.
        precedes_promotion: set by the `CanaryGuard`, if it is held or a canary needs it.
    """

    def __init__(self, at: Situation, name: str) -> None:
        self._at, self._view, self._stored = at, at.view, at.rollout.stored
        self._planned, self._tried = at.rollout.steps[name], at.outcomes.get(name, {})
        self._is_writing = False
        self._canary_obstacle = self.refusal = ""
        self.name = short_name(self._planned.spec)
        self.service = at.view.service_named(name)
        self.state = at.states.services[name]
        self.timers = at.states.timers.services.get(name, StepTimers())
        self.tasks: Readiness | None = None
        self.is_removal = self._planned.action is Action.REMOVE
        self.holds = self._stored is not None and self._stored.services[name].holds
        self.guards = self._stored is not None and self._stored.services[name].guards
        self.precedes_promotion = False

    @cached_property
    def step(self) -> ServiceStep:
        """The planned step, with the scaling, restarts and conversion to a job since."""
        step = refreshed(self._view, self._planned, self._at.wanted)
        if self.timers.restarts is not None:
            step = replace(step, spec=with_force_update(step.spec, self.timers.restarts))
        job = self.service.spec if self.service and is_one_shot(self.service.spec) else None
        is_converted = job and may_run_once(step.spec) and job == as_one_shot(step.spec)
        return replace(step, spec=job) if is_converted else step

    @property
    def phase(self) -> Phase:
        return self.state.phase

    @property
    def failure(self) -> ServiceFailure | None:
        """Why it failed; None if it has not, or only because a dependency failed."""
        return self.state.failure

    @property
    def is_done(self) -> bool:
        return self.phase in (Phase.SUCCEEDED, Phase.FAILED)

    @property
    def is_under_way(self) -> bool:
        return self._is_writing or self.phase in (Phase.REMOVING, Phase.WATCHING)

    @property
    def is_written(self) -> bool:
        """Whether the rollout has begun to change or remove the service."""
        is_removed = self.is_removal and self.phase is Phase.SUCCEEDED
        return self.is_under_way or is_removed or self.timers.restarts is not None

    @property
    def awaits_sidecar(self) -> bool:
        """Whether one of its new tasks is ready, except for an added sidecar."""
        tasks = self._view.tasks_of_service(self.service.id) if self.service else ()
        return bool(self._planned.order.added_sidecars) and any(
            task.wanted and parse_cause(task.status.err).kind is Why.NO_SIDECAR_YET
            for task in tasks
        )

    @property
    def awaits_canary(self) -> bool:
        """Whether its spec may be written only after a canary."""
        is_update = self._stored is not None and self._planned.action is Action.UPDATE
        return is_update and not self.timers.is_cleared

    def show(self, word: str, detail: str = "", phase: Phase | None = None) -> None:
        self.state = replace(self.state, phase=phase or self.phase, state=word, detail=detail)

    def wait_for(self, what: str) -> None:
        self.show("Waiting", Why.STEP_WAITS(detail=what).text)

    def write(self, effect: Effect) -> bool:
        """Ask for an effect, unless it was just tried. Return whether it has succeeded."""
        if effect not in self._tried:
            self._at.writes.append(Write(effect, self.step, self.service, self.failure))
        return self.has_done(effect)

    def refusal_of(self, effect: Effect) -> str | None:
        """Return why an effect was just refused, if it was."""
        error = self._tried.get(effect)
        return plain_sentence(error) if error is not None else None

    def has_done(self, effect: Effect) -> bool:
        return effect in self._tried and self._tried[effect] is None

    def take_outcomes(self) -> None:
        """Move on after the writes that were made or refused, by this leader or another."""
        if self.phase in (*UNWRITTEN, Phase.REMOVING) and self._is_written():
            self._begin_watch()
        elif self.phase is Phase.WAITING and self.has_done(Effect.REMOVE):
            self.timers = replace(self.timers, since=self._at.alarm.now)
            self.show("Removing", phase=Phase.REMOVING)
        if self.phase is Phase.WAITING and (canary := self.canary()) and canary.has_failed:
            self.timers = replace(self.timers, is_cleared=False)  # it may have passed before
        if self.refusal_of(Effect.RESTORE) is not None:
            self.timers = replace(self.timers, rolls_back_for=None)
        for effect, error in self._tried.items():
            if effect is Effect.BEGIN_CANARY and isinstance(error, _CANARY_OBSTACLES):
                self._canary_obstacle = plain_sentence(error)
            elif error is not None and self.phase is Phase.WAITING:
                self.refusal = stored_error(error)
                self.timers = replace(self.timers, since=None, watch=None)
                self.show("Waiting", self.refusal)
            elif error is not None and not self.is_done:
                self.fail(Trouble(stored_error(error)))
        self._follow_conversion()

    def _is_written(self) -> bool:
        uid, service = self._stored and self._stored.uid, self.service
        entries = entries_of(self._view, service) if uid and service else ()
        return self.has_done(Effect.APPLY) or any(
            entry.rollout == uid and entry.by is Writer.ROLLOUT and not entry.has_new_data
            for entry in entries
        )

    def _begin_watch(self) -> None:
        spec, watch = self.step.spec, self.timers.watch
        if watch is None and self.service is not None:
            planned = self._stored.services[spec.name] if self._stored else None
            is_same = planned is not None and planned.service_id == self.service.id
            before = planned.spec_version if planned and is_same else 0
            watch = new_watch(self._view, self.service, self._at.alarm.now, before)
        self.timers = StepTimers(
            is_cleared=True,
            restarts=spec.task_template.force_update,
            may_convert=may_run_once(self._planned.spec),
            watch=watch and replace(watch, progress_at=self._at.alarm.now),  # writes take time
        )
        is_update = self.step.action is Action.UPDATE
        self.show("Updating" if is_update else "Starting", phase=Phase.WATCHING)

    def _follow_conversion(self) -> None:
        """Keep watching a service that exited with 0 and was converted to a job."""
        if self.phase is Phase.FAILED or not (self.timers.may_convert and self.service):
            return
        if is_one_shot(self.service.spec) and self.service.spec == self.step.spec:
            self.timers = replace(self.timers, may_convert=False)
            self.show("Starting", phase=Phase.WATCHING)
            self._at.notices.append(
                f"service {self.name} exited with status 0 and has no restart policy, so it is"
                " now a job, and is not restarted. If it should keep running, add restart:"
                " unless-stopped"
            )

    def prepare(
        self, others: Peers, running_peers: Container[str], awaits_backend: Callable[[], bool]
    ) -> bool:
        """Wake an unwritten service and run its canary. Return whether it may be written.

        A member that is down need not wait for its `running_peers`.
        """
        if self.phase is Phase.WAITING and self._is_waking():
            self.show("Waking", "the old version first")
            return False
        if self.phase is Phase.WAITING and not self._may_begin(others, running_peers):
            return False
        if self.phase is Phase.WAITING and awaits_backend():
            return False
        needed = (others[wait.service] for wait in self._planned.depends_on if wait.required)
        failed = next((other for other in needed if other.failure is not None), None)
        is_tested = self.guards and self.phase is not Phase.WAITING
        if failed and is_tested and not has_migrating_canary(self._view, self.step.spec.name):
            self.skip(f"it depends on {failed.name}")  # a promotion would not update it
        elif self.awaits_canary and self._stored is not None:
            standing = standing_of(self._view, self._stored, self.step, self._canary_obstacle)
            if standing is None:
                self.write(Effect.BEGIN_CANARY)
                return False
            self._at.notices.extend(filter(None, [standing.notice]))
            self.state = standing.state
            self.timers = replace(self.timers, is_cleared=self.phase is Phase.WAITING)
            is_free = self.phase is Phase.WAITING and self._may_begin(others, running_peers)
            return is_free and not awaits_backend()
        return self.phase is Phase.WAITING

    def _is_waking(self) -> bool:
        """Wake a sleeping service, since a rollback and a canary need an old task.

        The wait ends at the first failure, because the deploy may be the fix.
        """
        view, service, alarm = self._view, self.service, self._at.alarm
        if service is None or self._planned.action is not Action.UPDATE:
            return False
        is_needed = is_asleep(view, service) and self.step.replaces_tasks
        if is_needed and not self.write(Effect.WAKE):
            self.timers = replace(self.timers, since=alarm.now)
        if (since := self.timers.since) is None:
            return False
        return not alarm.reached(since + timedelta(seconds=WAKE_SECONDS)) and not any(
            gets_requests(view, task) or ended_by_itself(task) or task.status.err
            for task in view.tasks_of_service(service.id)
            if task.created_at >= since
        )

    def meets(self, condition: Condition) -> bool:
        """Whether this service meets a dependent's `depends_on` condition."""
        if self.phase is not Phase.WATCHING:
            return self.phase is Phase.SUCCEEDED
        if self.tasks is None or condition is Condition.COMPLETED:
            return False
        return self.tasks.has_started if condition is Condition.STARTED else self.tasks.is_ready

    def _may_begin(self, others: Peers, running_peers: Container[str]) -> bool:
        """Whether the `depends_on` conditions are met; unchanged services wait too."""
        awaited: dict[str, list[str]] = {}
        for dependency in self._planned.depends_on:
            other = others[dependency.service]
            if other.phase is Phase.WAITING and dependency.service in running_peers:
                continue  # the other member cannot stop before this one is back
            if other.phase is not Phase.FAILED:
                if what := self.awaited(dependency, others):
                    awaited.setdefault(what, []).append(other.name)
            elif dependency.required and self._needs(dependency, other):
                self.skip(f"it depends on {other.name}")
                return False
        if not awaited and (
            silent := silent_dependencies(self._view, self.step, self._at.alarm)
        ):
            awaited["{} to listen on a port"] = silent
        if awaited:
            waits = (what.format(first_names(names, _NAMED)) for what, names in awaited.items())
            self.wait_for(", ".join(waits))
        return not awaited

    def _needs(self, dependency: Dependency, other: ServiceDecider) -> bool:
        """Whether the failure of `other` holds this service back. An unchanged one goes on.

        A stopped one stays so if it is a job, awaits a job, or `other` was not started.
        A restore or a recovery starts it even without `other`.
        """
        if self._planned.action is not Action.KEEP:
            return True
        is_about_job = is_job(self.step.spec) or dependency.condition is Condition.COMPLETED
        is_absent = other.service is None or is_stopped(self._view, other.service)
        is_off = self.service is not None and is_stopped(self._view, self.service)
        return is_off and (is_about_job or (is_absent and not self._at.rollout.only_starts))

    def awaited(self, dependency: Dependency, others: Peers) -> str:
        """Return what a dependency `{}` has yet to do; "" if nothing, or if it has failed."""
        other = others[dependency.service]
        if other.is_done:
            return ""
        if other.phase is Phase.HELD and self._goes_before_promotion():
            return ""  # the old version of the other service is running
        if dependency.service in self._planned.order.providers:
            return "{} to be ready"
        if not (
            other.meets(dependency.condition) or self._may_join(other) or self._outruns(other)
        ):
            return f"{{}} to {_AWAITED[dependency.condition]}"
        if self._would_reach_old_task(other):
            return "the old tasks of {} to stop"
        return ""

    def _outruns(self, other: ServiceDecider) -> bool:
        """Whether the rollback of this broken site may go on beside the running job `other`.

        It awaits a job that may restore its files. A task that needs the job in another way
        exits, and is restarted.
        """
        spec, job = self.step.spec, other.step.spec
        if spec.name not in self._at.states.timers.broken or not is_job(job):
            return False
        may_retry = restart_rule(spec).condition is not RestartCondition.NONE
        written = {mount.source for mount in written_mounts(job)}
        shares_files = any(
            mount.source in written or (written and mount.type == "bind")
            for mount in mounts_in(spec)
        )
        return other.phase is Phase.WATCHING and may_retry and not shares_files

    def _would_reach_old_task(self, other: ServiceDecider) -> bool:
        """Whether this job would run again for a task that a start-first update then stops."""
        view, old = self._view, other.service
        if other.phase is not Phase.WATCHING or old is None or self.service is None:
            return False
        if not self.step.replaces_tasks or old.spec.name in owner_names(self.step.spec):
            return False
        outdated = OutdatedTasks(view, old)
        return bool(finished_run(view, self.service)) and any(
            outdated.includes(task) and not (task.ended or unreachable(view, task))
            for task in view.tasks_of_service(old.id)
        )

    def _goes_before_promotion(self) -> bool:
        return self.awaits_canary if self.holds else self.precedes_promotion

    def _may_join(self, other: ServiceDecider) -> bool:
        """Whether this sidecar may be updated before its owner `other` is ready.

        Waiting would restart the sidecar twice when both get new tasks, and the owner may need
        a routed port that the sidecar opens. The agent still starts them in order.
        """
        if other.tasks is None or other.step.spec.name not in owner_names(self.step.spec):
            return False
        if self.step.spec.name in other.step.order.added_sidecars:
            return True
        is_up = other.tasks.has_started and all(map(is_healthy, other.tasks.coming))
        gets_new_tasks = other.step.replaces_tasks or other.step.action is Action.RECREATE
        return is_up or (self.step.replaces_tasks and gets_new_tasks)

    def begin(self) -> None:
        """Make the first write of a service whose turn it is."""
        if self.step.before and self.step.action in (Action.REMOVE, Action.RECREATE):
            self._is_writing = not self.write(Effect.REMOVE)
        else:
            self._apply()

    def await_removal(self) -> None:
        """Go on once the tasks of the removed service have ended."""
        view, before, alarm = self._view, self.step.before, self._at.alarm
        since = self.timers.since or alarm.now
        self.timers = replace(self.timers, since=since)
        if before is None or all(
            task.ended
            or unreachable(view, task)
            or alarm.expired(since, stop_limit(view, task.service_spec))
            for task in view.tasks_of_service(before.id)
        ):
            self._apply()

    def _apply(self) -> None:
        if self.is_removal:
            self.show("Removed", phase=Phase.SUCCEEDED)
            return
        if self.service is not None:  # before a new task can exit
            watch = new_watch(self._view, self.service, self._at.alarm.now)
            self.timers = replace(self.timers, watch=watch)
        self._is_writing = not self.write(Effect.APPLY)

    def canary(self) -> Canary | None:
        return canary_of(self._view, self._stored.uid, self._planned) if self._stored else None

    def finish(self) -> None:
        """End the step. A service that is done needs neither its canary nor its watch."""
        cause = self.timers.rolls_back_for if self.phase is Phase.WATCHING else None
        cause = cause or Trouble("")
        self.state = replace(
            self.state, rolls_back_for=cause.message, blamed_task=cause.task_id
        )
        if self.phase is Phase.SUCCEEDED or self.failure:
            self.timers = replace(self.timers, watch=None)
            if (canary := self.canary()) is not None and not canary.has_ended:
                self.write(Effect.END_CANARY)

    def skip(self, reason: str, word: str = "Skipped") -> None:
        """Leave the service as it is, because another one has failed."""
        self.show(word, reason, Phase.FAILED)

    def undo(self, reason: str) -> None:
        """Roll the update back, even after its success, because another service has failed."""
        service = self.service
        if self.phase is Phase.WAITING:
            self.skip(reason)
        elif self.phase is not Phase.FAILED and service and service.previous_spec:
            # After a user's own change, the previous spec is this update's too.
            is_own = has_same_tasks(service.spec, self.step.spec)
            is_own &= is_same_spec(service.spec, self.step.spec)
            is_own &= not is_same_spec(service.previous_spec, service.spec)
            is_own &= not has_working_spec(self._view, service)  # the previous one has not
            if is_own or update_state(service) in ROLLBACK_STATES:
                self.timers = replace(self.timers, undone_for=reason)
                self.show("Rolling back", reason, Phase.WATCHING)

    def restore(self, cause: Trouble) -> None:
        """Create the service that the rollout has removed again, and watch it."""
        self.timers = replace(self.timers, rolls_back_for=cause, watch=None)
        self.show("Rolling back", cause.message, Phase.WATCHING)
        self.write(Effect.RESTORE)

    def fail(self, trouble: Trouble) -> None:
        """Mark the service as failed, and record the reason and its current state."""
        is_first = self.timers.rolls_back_for is None and Effect.RESTORE not in self._tried
        is_undone = is_first and has_replaced_old_service(self.step, self.service, self.phase)
        if is_undone and may_go_back(self._view, self.service, self._at.rollout.timeout):
            self.restore(trouble)
            return
        is_written = not (self.phase is Phase.WAITING or self.awaits_canary)
        if is_written and is_job_given_up(self._view, self.step):
            self.write(Effect.GIVE_UP_JOB)
        self.state = failed_state(
            self._view, self.step, self.timers, trouble, is_written=is_written
        )
