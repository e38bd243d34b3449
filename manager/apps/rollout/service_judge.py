"""Acts on the verdict about a written service: it succeeds, is rolled back, or fails. Pure."""

from msgspec.structs import replace

from manager.apps.compose.app_spec import Condition
from manager.apps.plan.steps import Action
from manager.apps.rollout.canary.standing import message_of
from manager.apps.rollout.reporting.update_notices import update_notices
from manager.apps.rollout.reporting.wording import state_word
from manager.apps.rollout.service_decider import Peers, ServiceDecider, Situation
from manager.apps.rollout.states import Effect
from manager.apps.services.waiting_notices import waiting_warnings
from manager.apps.verdict.blame import cause_of, node_faults
from manager.apps.verdict.verdict import (
    Failed,
    ServiceVerdict,
    Waiting,
    Working,
    new_watch,
    verdict,
)
from manager.orchestration.services import one_shots
from manager.orchestration.tasks.readiness import update_state
from manager.orchestration.tasks.slots import has_same_tasks
from manager.orchestration.tasks.unrestored import lacks_restored_data
from manager.orchestration.tasks.update_rules import ROLLBACK_STATES
from manager.orchestration.updates.app_rollbacks import is_restoring
from manager.orchestration.updates.rollback_target import (
    earlier_working_spec,
    fallback_spec,
    has_working_tasks,
)
from manager.state.app_policies.begun_migrations import forbids_rollback
from manager.state.app_policies.waiting_replicas import has_present_task
from manager.state.view import View
from shoal.model.apps.scale import with_scale_of
from shoal.model.defaults import is_job, update_rule
from shoal.model.objects import Service
from shoal.model.rollouts import Phase, Trouble
from shoal.model.sidecars import owner_names
from shoal.model.states import FailureAction, UpdateState


class ServiceJudge:
    """Moves one service on from the phase `WATCHING`. It lasts for one step."""

    def __init__(self, at: Situation, own: ServiceDecider, others: Peers) -> None:
        self._at, self._view = at, at.view
        self._own = own
        self._others = others

    def check(self, *, room_is_coming: bool) -> None:
        """Judge the service by its tasks."""
        view, own, alarm = self._view, self._own, self._at.alarm
        if self._at.rollout.only_starts or self._at.rollout.is_followed(own.step.spec.name):
            self._check_started()
            return
        if (service := own.service) is None:
            own.fail(Trouble("it was removed during the deploy"))
            return
        if one_shots.conversion(view, service, alarm.now) is not None:
            return  # it is about to become a job, so its exit is not a crash
        watch, harm = own.timers.watch or new_watch(view, service, alarm.now), self._harm()
        planned = with_scale_of(own.step.spec, service.spec)
        if own.timers.rolls_back_for is None and service.spec != planned:
            if update_state(service) in ROLLBACK_STATES:
                if not own.write(Effect.RESTORE_CREDENTIALS):
                    return
                cause = harm or watch.trouble or cause_of(view, service, watch)
                own.timers = replace(own.timers, rolls_back_for=cause)
                watch = new_watch(view, service, alarm.now)
            elif not has_same_tasks(service.spec, own.step.spec):
                own.fail(Trouble("it was changed during the deploy"))
                return
        owners = filter(None, map(self._others.get, owner_names(own.step.spec)))
        policy = replace(
            self._at.rollout.policy_of(service),
            timeout=self._at.rollout.timeout,
            awaits_owner=any(
                o.phase is Phase.WATCHING
                and not (o.meets(Condition.HEALTHY) or o.awaits_sidecar)
                for o in owners
            ),
            room_is_coming=room_is_coming,
            may_all_wait=lambda: self._may_wait_entirely(service),
        )
        look = verdict(view, service, watch, policy, alarm)
        own.timers = replace(own.timers, watch=look.watch)
        self._at.notices.extend(update_notices(view, service, look))
        self._conclude(service, look, harm)

    def _check_started(self) -> None:
        """Judge a service of which the rollout has written no spec. Its advice is a notice."""
        view, own, at = self._view, self._own, self._at
        if (service := own.service) is None:
            own.show("Removed", phase=Phase.SUCCEEDED)
            return
        look = verdict(view, service, own.timers.watch, at.rollout.policy_of(service), at.alarm)
        own.timers = replace(own.timers, watch=look.watch)
        if isinstance(look, Failed):
            own.fail(look.trouble)
            return
        self._show(service, look)
        if isinstance(look, Working):
            at.notices.extend(waiting_warnings(view, service, look.tasks.waiting))
        elif look.advice:
            at.notices.append(look.advice)

    def _may_wait_entirely(self, service: Service) -> bool:
        """Whether the rollout can succeed although no task of this service has a node.

        Its tasks must have worked, and the rollout must change others that do not need it.
        """
        name, stored = service.spec.name, self._at.rollout.stored
        changed = [o for o in self._others.values() if o.step.action is not Action.KEEP]
        needed = {d.service for o in changed for d in o.step.depends_on if d.required}
        return (
            name not in (*needed, *(stored.stopped if stored else ()))
            and has_working_tasks(self._view, service)
            and any(
                not o.service
                or is_job(o.service.spec)
                or has_present_task(self._view, o.service)
                for o in changed
            )
        )

    def _conclude(self, service: Service, look: ServiceVerdict, harm: Trouble | None) -> None:
        own = self._own
        # `--timeout` is the user's limit for this service's own start, and for nothing else.
        has_timed_out = bool(self._at.rollout.timeout) and isinstance(look, Failed)
        must_stay = not has_timed_out and forbids_rollback(self._view, service)
        if (cause := own.timers.rolls_back_for) is not None:
            own.show("Rolling back", cause.message)
            if isinstance(look, Working) and cause.message == own.timers.undone_for:
                own.skip(cause.message, "Rolled back")
            elif not isinstance(look, Waiting):
                own.fail(cause)
        elif harm and not must_stay and fallback_spec(self._view, service) is not None:
            own.write(Effect.ROLL_BACK)
        elif own.timers.undone_for and must_stay and isinstance(look, Waiting):
            # It goes back once its migration is over. Until then, it meets no dependency.
            own.show(state_word(self._view, own.step, service, look), look.detail)
        elif harm and service.previous_spec is not None:
            own.fail(harm)
        elif not isinstance(look, Failed):
            own.tasks = look.tasks
            is_marked = update_state(service) is UpdateState.ROLLBACK_COMPLETED
            if isinstance(look, Waiting) or not is_marked or own.write(Effect.CLEAR_ROLLBACK):
                self._show(service, look)
                self._note_node_faults(look)
        elif not must_stay and _may_roll_back(self._view, service):
            own.write(Effect.ROLL_BACK)
        else:
            own.fail(look.trouble)

    def _show(self, service: Service, look: Working | Waiting) -> None:
        own = self._own
        own.tasks = look.tasks
        phase = Phase.SUCCEEDED if isinstance(look, Working) else Phase.WATCHING
        own.show(state_word(self._view, own.step, service, look), look.detail, phase)

    def _note_node_faults(self, look: Working | Waiting) -> None:
        if isinstance(look, Working):
            self._at.notices.extend(
                f"node {node} could not start a task of {self._own.name}, so the task was"
                f" replaced: {error}"
                for node, error in node_faults(self._view, look.tasks, look.watch).items()
            )

    def _harm(self) -> Trouble | None:
        """Return why the update must be rolled back, whatever its tasks show."""
        canary = self._own.canary()
        failure = message_of(canary) if canary and canary.has_failed else ""
        message = self._own.timers.undone_for or failure
        return Trouble(message) if message else self._own.timers.errors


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
        return fallback_spec(view, service) is not None
    working = earlier_working_spec(view, service) if update_state(service) is None else None
    return working is not None and not has_same_tasks(working, service.spec)
