"""Reports a task that is not ready, and runs on because it may be migrating data."""

from collections.abc import Iterator

from msgspec.structs import replace

from manager.apps.api_views.slow_starts import ways_on_and_back
from manager.monitoring.problems.facts import Facts
from manager.monitoring.problems.service_actions import ServiceActions
from manager.monitoring.problems.wording import capitalized, sentences
from manager.orchestration.tasks.readiness import trouble_of
from manager.state.lifecycle.first_starts import is_starting_slowly
from manager.state.view import View
from shoal.model.api.problems import Action, Problem, ProblemKind, Severity
from shoal.model.apps.versions import app_of
from shoal.model.canary.records import Canary, CanaryPhase
from shoal.model.objects import Task
from shoal.model.stored_causes import Why, parse_cause

_PORT_SECONDS = 120
"""A canary's closed port is a problem after this time."""


def with_ways_on_and_back(view: View, problem: Problem, task: Task, facts: Facts) -> Problem:
    """Replace the usual advice, whose rollback and edits would interrupt the migration."""
    ways = ways_on_and_back(view, task, facts.now)
    actions = [ServiceActions([task.service_spec.name]).logs()]
    if ways.rollback:
        page = f"/stacks/{app_of(task.service_spec.labels)}"
        actions.append(Action(label="Roll back the app", command=ways.rollback, link=page))
    return replace(problem, reason=sentences(problem.reason, ways.text), actions=tuple(actions))


def slow_canaries(view: View, facts: Facts) -> Iterator[Problem]:
    """Yield a problem for each canary that starts slowly. The old release still serves."""
    for canary in view.all_keyed(Canary):
        service = view.service(canary.service_id)
        if service is None or canary.phase is not CanaryPhase.STARTING:
            continue
        tasks = view.tasks_of_service(canary.candidate)
        if (task := next((t for t in tasks if _is_late(view, t, facts)), None)) is None:
            continue
        problem = Problem(
            id=f"canary/{service.spec.name}",
            kind=ProblemKind.ROLLOUT_STUCK,
            severity=Severity.WARNING,
            title=f"The canary of {service.spec.name} is not ready",
            reason=capitalized(trouble_of(task)),
            since=task.created_at,
            services=(service.spec.name,),
            task_id=task.id,
        )
        yield with_ways_on_and_back(view, problem, task, facts)


def _is_late(view: View, task: Task, facts: Facts) -> bool:
    if not task.status.err or not is_starting_slowly(view, task):
        return False
    is_unhealthy = parse_cause(task.status.err).kind is Why.SLOW_START
    return is_unhealthy or (facts.now - task.created_at).total_seconds() >= _PORT_SECONDS
