"""Diagnoses what is wrong with each service, and reports it as a `Problem`."""

from collections.abc import Sequence
from datetime import datetime, timedelta
from shlex import quote

from msgspec import Struct

from manager.monitoring.problems.advice import advice
from manager.monitoring.problems.causes import Cause, cause_of
from manager.monitoring.problems.facts import Facts, TaskOutput
from manager.monitoring.problems.full_disks import with_file_system
from manager.monitoring.problems.image_backups import is_returning
from manager.monitoring.problems.service_actions import ServiceActions
from manager.monitoring.problems.service_state import Standing, exit_code_of, was_rolled_back
from manager.monitoring.problems.slow_starts import SLOW, is_early, slowness
from manager.monitoring.problems.volume_backups import restore_advice
from manager.monitoring.problems.volumes import START_EMPTY
from manager.monitoring.problems.wording import listed, sentences
from manager.orchestration.restarts.unhealthy_members import is_member, why_kept
from manager.orchestration.scheduler.movable import has_other_node
from manager.orchestration.scheduler.volume_nodes import is_lost_disk_of_member
from manager.orchestration.tasks.readiness import NO_NODE, PAUSED, trouble_of, update_state
from manager.state.app_policies.failed_jobs import attempts_notice, repeat_notice
from manager.state.app_policies.unhealthy_tasks import keeps_published_ports, record_of
from manager.state.serving import is_unhealthy
from manager.state.slot_marks import was_given_up
from manager.state.view import View
from shoal.model.api.problems import Problem, ProblemKind, Severity
from shoal.model.apps.lifecycle import is_temporary
from shoal.model.apps.versions import app_of, short_name
from shoal.model.autoscaling.settings import active_scale_settings
from shoal.model.defaults import endpoint_of, ingress_ports, is_job, is_periodic, job_schedule
from shoal.model.objects import Task
from shoal.model.spec.service import ServiceSpec
from shoal.model.volumes.locations import VolumeClaim

ROLLBACK_SHOWN = timedelta(days=1)
_SHARED = {ProblemKind.IMAGE_MISSING: "image", ProblemKind.REGISTRY_LOGIN: "registry"}
_NO_OUTPUT = TaskOutput()
_NO_ATTEMPTS = "The restart policy allows no more attempts"
_ONE_ATTEMPT = "Without `restart`, a cron job gets one attempt for each scheduled time"
_RETURNING = (
    "The backups have this image. If no node has it, Shoal loads it from there by itself"
)
_AUTOSCALED = "Autoscaling has chosen this number, and adds no replicas until these have room"


class Trouble(Struct, frozen=True):
    """One service's diagnosis and an example task; `is_early`: may just be a slow start."""

    standing: Standing
    cause: Cause
    task: Task | None
    since: datetime
    is_early: bool = False

    @property
    def name(self) -> str:
        return self.standing.service.spec.name

    @property
    def problem_id(self) -> str:
        shared = _SHARED.get(self.cause.kind)
        return f"{shared}/{self.cause.subject}" if shared else f"service/{self.name}"

    @property
    def serving(self) -> int:
        """The number of serving tasks, without crash-looping ones, so it does not flap."""
        standing = self.standing
        looping = (
            failure
            for failure in standing.failures
            if failure.over_at and self.task and failure.over_at > self.task.status.timestamp
            if failure.task.status.timestamp - failure.task.created_at < SLOW
        )
        return max(standing.serving - sum(1 for _ in looping), 0)

    @property
    def is_unhealthy(self) -> bool:
        """Whether its task is unhealthy, and keeps running."""
        return self.task is not None and is_unhealthy(self.task)

    @property
    def is_failed_run(self) -> bool:
        """Whether its task is the end of a cron job's run, which is not tried again."""
        standing = self.standing
        last_tasks = (*standing.tasks.given_up, standing.failed_run)
        return (
            is_periodic(standing.service.spec) and bool(self.task) and self.task in last_tasks
        )

    @property
    def severity(self) -> Severity:
        if self.is_early:
            return Severity.WARNING
        if is_job(self.standing.service.spec):
            return Severity.WARNING if self.is_unhealthy else Severity.ERROR
        if self.serving and self.cause.kind in (
            ProblemKind.ROLLED_BACK,
            ProblemKind.ROLLOUT_STUCK,
        ):
            return Severity.WARNING
        return Severity.ERROR if self.serving else Severity.CRITICAL

    @property
    def effect(self) -> str:
        """The user-visible effect, used as the start of the title."""
        standing, desired = self.standing, self.standing.tasks.desired
        if self.is_early:
            return (
                f"The rollout of {self.name} is waiting"
                if standing.is_rolling_out
                else f"{self.name} is still starting"
            )
        if self.is_failed_run:
            return f"The last run of cron job {self.name} failed"
        if is_job(standing.service.spec):
            state = "is unhealthy" if self.is_unhealthy else "does not complete"
            return f"Job {self.name} {state}"
        if self.cause.kind is ProblemKind.ROLLED_BACK:
            return f"The update of {self.name} was rolled back"
        if self.is_unhealthy:
            return f"{self.name} is unhealthy"
        if not self.serving:
            return f"{self.name} is down"
        if (
            self.cause.kind is ProblemKind.ROLLOUT_STUCK
            and update_state(standing.service) not in PAUSED
        ):
            return f"The rollout of {self.name} is slow"
        if standing.is_rolling_out:
            return f"The rollout of {self.name} is stuck"
        if self.serving < desired:
            return f"{self.name} runs {self.serving} of {desired} tasks"
        return f"{self.name} is unstable"


def trouble_of_service(standing: Standing, facts: Facts) -> Trouble | None:
    """Diagnose a service; None if it is healthy or converging normally."""
    service, task, now = standing.service, standing.witness(facts.now), facts.now
    if is_temporary(service.spec.labels):  # its run or its deploy reports the result
        return None
    failure, status = standing.failure(now), service.update_status
    output = facts.outputs.get(task.id, _NO_OUTPUT) if task else _NO_OUTPUT
    cause = cause_of(task, output, failure.count if failure else 0) if task else None
    if task and cause and task is not standing.undone:
        since = facts.loop_starts.get(service.id, failure.since) if failure else task.created_at
        return Trouble(standing, cause, task, since)
    if given_up := next(filter(was_given_up, standing.tasks.given_up), None):
        reason = sentences(f"It was waiting: {given_up.status.err}" * bool(given_up.status.err))
        cause = Cause(ProblemKind.CANNOT_START, trouble_of(given_up), reason)
        return Trouble(standing, cause, given_up, given_up.updated_at)
    if standing.tasks.lacks_nodes:
        cause = Cause(
            ProblemKind.NO_HOST, "no node is suitable", sentences(NO_NODE.capitalize())
        )
        return Trouble(standing, cause, None, service.updated_at)
    if status and update_state(service) in PAUSED:
        reason = sentences(f"Its status is: {status.message}")
        cause = Cause(ProblemKind.ROLLOUT_STUCK, "it is paused", reason)
        return Trouble(standing, cause, task, service.updated_at)
    if (slow := standing.slowest) and (delay := slowness(standing, slow, facts)):
        return Trouble(standing, delay, slow, slow.created_at, is_early(standing, slow, now))
    if status and was_rolled_back(service) and now - status.started_at < ROLLBACK_SHOWN:
        if standing.undone and task is not standing.undone:
            cause = cause_of(standing.undone, _NO_OUTPUT, 0)
        summary = cause.summary if cause else "a new task failed to start"
        reason = sentences(
            cause.reason if cause else "", "The service is running its previous spec"
        )
        cause = Cause(ProblemKind.ROLLED_BACK, summary, reason)
        return Trouble(standing, cause, standing.undone, status.started_at)
    return None


def worst(*severities: Severity) -> Severity:
    return min(severities, key=list(Severity).index)


def service_problem(view: View, troubles: Sequence[Trouble], facts: Facts) -> Problem:
    """Combine the diagnoses of services with the same `problem_id` into one problem."""
    first, names = troubles[0], tuple(trouble.name for trouble in troubles)
    task, cause = first.task, first.cause
    if task is not None and cause.kind is ProblemKind.DISK_FILLING:
        cause = with_file_system(view, cause, task, facts)
    effect = first.effect if len(troubles) == 1 else f"{listed(names)} cannot start tasks"
    nodes = (
        view.node(trouble.task.node_id)
        for trouble in troubles
        if trouble.task and trouble.task.node_id
    )
    actions = advice(view, [trouble.standing for trouble in troubles], cause, task)
    reason = f"{cause.reason} {_outlook(view, first)}".strip()
    if task is not None and is_returning(view, task, cause):
        reason = sentences(cause.reason, _RETURNING)
        actions = (ServiceActions(view, [task.service_spec]).tasks(),)
    since = min(trouble.since for trouble in troubles)
    if task is not None and is_unhealthy(task):
        effect = f"Member {effect}" if is_member(view, task) else effect
        reason = f"{reason} {_outlook_of_unhealthy(view, task, facts.now)}"
        since = record.created_at if (record := record_of(view, task)) else facts.now
    recovery = restore_advice(
        view, names if cause.kind is ProblemKind.NO_HOST else (), facts.now
    )
    if recovery.services:
        reason = sentences(_why_volume_is_lost(view, first.name), *recovery.sentences)
        last_resort = (action for action in actions if action.label == START_EMPTY)
        actions = (*recovery.actions, *last_resort) if recovery.actions else actions
    return Problem(
        id=first.problem_id,
        kind=cause.kind,
        severity=worst(*(trouble.severity for trouble in troubles)),
        title=f"{effect}: {cause.summary}",
        reason=reason,
        since=since,
        services=names,
        hosts=tuple(dict.fromkeys(node.name for node in nodes if node)),
        task_id=task.id if task else "",
        exit_code=exit_code_of(task) if task else None,
        logs=facts.outputs.get(task.id, _NO_OUTPUT).logs if task else (),
        actions=actions,
    )


def _why_volume_is_lost(view: View, service: str) -> str:
    claims = view.all_keyed(VolumeClaim, service)
    if any(is_lost_disk_of_member(view, claim.node_id) for claim in claims):
        return "Its volume is missing on its node"
    return "Its node is down or was removed"


def _outlook_of_unhealthy(view: View, task: Task, now: datetime) -> str:
    fate = "It is being replaced"
    if why := why_kept(view, task, now, has_other_node):
        fate = f"It keeps running, because {why}"
    elif is_member(view, task):
        fate = "It will be replaced if the other members stay healthy"
    reach = "Until it is healthy, only the services of its app reach it"
    if ingress_ports(endpoint_of(task.service_spec).ports) and keeps_published_ports(
        view, task
    ):
        reach = "Until it is healthy, the ingress and other apps do not reach it"
    return sentences(fate, "" if is_job(task.service_spec) else reach)


def _outlook(view: View, trouble: Trouble) -> str:
    standing, tasks = trouble.standing, trouble.standing.tasks
    if trouble.is_failed_run:
        has_policy = standing.service.spec.task_template.restart_policy is not None
        return sentences(
            _NO_ATTEMPTS if has_policy else _ONE_ATTEMPT,
            "This problem ends when a run succeeds",
        )
    state = "is paused" if update_state(standing.service) in PAUSED else "waits"
    rollout = f"The rollout {state} with {tasks.ready} of {tasks.desired} tasks updated"
    is_repeating = trouble.task in tasks.crashed and not tasks.given_up
    is_exhausted = not all(map(was_given_up, tasks.given_up))
    is_autoscaled = active_scale_settings(standing.service.spec) is not None
    no_attempts = attempts_notice(view, standing.service) or _NO_ATTEMPTS
    return sentences(
        rollout if standing.is_rolling_out else "",
        _AUTOSCALED if trouble.cause.kind is ProblemKind.NO_ROOM and is_autoscaled else "",
        repeat_notice(view, standing.service) if is_repeating else "",
        no_attempts if is_exhausted else "",
        _how_to_start(standing.service.spec) if tasks.given_up else "",
    )


def _how_to_start(spec: ServiceSpec) -> str:
    if not (app := app_of(spec.labels)) or job_schedule(spec):
        return ""
    return f"Run `shoal app start {quote(f'{app}/{short_name(spec)}')}` to start it again"
