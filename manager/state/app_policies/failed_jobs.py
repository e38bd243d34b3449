"""Says what becomes of a job, or of a service that may be one, after it has failed. Pure.

A migration must not start hours after its deploy has failed, when a node returns. Without
`restart`, a seed cannot be told from a server that waits for its database, so it gets a few
attempts, and its owner is notified.
"""

from manager.state.app_policies.limited_attempts import attempts_of, gets_one_attempt
from manager.state.app_policies.restart_policy import ended_by_itself, restart_rule_of
from manager.state.app_policies.role_table import command_for
from manager.state.app_policies.roles import SERVER_UPTIME, Kind, role
from manager.state.serving import is_deployed_app
from manager.state.view import View
from shoal.model.apps.one_shot import may_run_once
from shoal.model.apps.versions import app_of, short_name
from shoal.model.objects import Service, Task
from shoal.model.states import RestartCondition, TaskState


def tasks_to_give_up(view: View, service: Service) -> list[Task]:
    """Return the tasks of a job that must not start, or start again, once its deploy fails.

    The retries of a restart policy that the user wrote go on.
    """
    if (kind := role(view, service).kind) is not Kind.JOB:
        return _unstarted_run(view, service) if kind is Kind.PROBABLE_JOB else []
    iteration = service.job_status.iteration if service.job_status else None
    tasks = [t for t in view.tasks_of_service(service.id) if t.job_iteration == iteration]
    failed = [t for t in tasks if ended_by_itself(t) and t.status.state is TaskState.FAILED]
    if failed and service.spec.task_template.restart_policy is not None:
        return []
    return [
        t for t in tasks if t.wanted and (t.status.state < TaskState.STARTING or t in failed)
    ]


def _unstarted_run(view: View, service: Service) -> list[Task]:
    """The guess may be wrong, so a probable job is given up only if it has not run at all."""
    tasks = view.tasks_of_service(service.id)
    own = [task for task in tasks if task.wanted or task.spec == service.spec.task_template]
    has_begun = any(task.status.state >= TaskState.STARTING for task in own)
    return [] if has_begun else [task for task in own if task.wanted]


def repeat_notice(view: View, service: Service) -> str:
    """Return how to end the repetition of a failing service that may be a job, or ""."""
    spec, rule = service.spec, restart_rule_of(view, service.spec)
    if rule.condition is RestartCondition.NONE or rule.max_attempts:
        return ""
    if gets_one_attempt(view, service):
        return ""
    to_stop = command_for("app stop", spec)
    once = 'If it should run only once, set restart: "no"'
    if limit := attempts_notice(view, service):
        return f"{limit}. {once}. To end the attempts now, run {to_stop}"
    is_deployed, kind = is_deployed_app(view, app_of(spec.labels)), role(view, service).kind
    if not is_deployed or not (kind.is_undecided or kind is Kind.JOB):
        return ""
    if may_run_once(spec):  # it has listened, so it is a server
        return ""
    return (
        f"Shoal keeps repeating {short_name(spec)} after each failure. To end that, run"
        f" {to_stop}. {once}"
    )


def attempts_notice(view: View, service: Service) -> str:
    """Return why a failed service without `restart` is not repeated for ever, or ""."""
    if (attempts := attempts_of(view, service)) is None:
        return ""
    why = "is named like a job and has no `restart` key, so it gets one attempt"
    if attempts > 1:
        why = (
            "has no `restart` key and has never listened on a port or run for"
            f" {SERVER_UPTIME.seconds // 60} minutes, so it gets {attempts} attempts"
        )
    advice = "If it should keep running, set restart: unless-stopped"
    return f"{short_name(service.spec)} {why}. {advice}"
