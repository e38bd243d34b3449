"""Reports imports and migrations: those that may still run, and interrupted ones."""

from collections.abc import Iterator

from msgspec.structs import replace

from manager.apps.api_views.first_starts import describe_interruption, ways_on_and_back
from manager.monitoring.problems.facts import Facts
from manager.monitoring.problems.service_actions import ServiceActions
from manager.monitoring.problems.wording import capitalized, sentences
from manager.orchestration.tasks.readiness import trouble_of
from manager.state.app_policies.begun_migrations import has_no_time_limit, interruptions
from manager.state.app_policies.first_starts import started_service
from manager.state.view import View
from shoal.model.access.api import Role
from shoal.model.api.problems import (
    INTERRUPTED,
    Action,
    Problem,
    ProblemKind,
    Request,
    Severity,
)
from shoal.model.api.routes.shoal_routes import APP_ACCEPT_DATA
from shoal.model.apps.first_starts import Migration, Migrations
from shoal.model.apps.versions import app_of
from shoal.model.canary.records import Canary, CanaryPhase
from shoal.model.objects import Task
from shoal.model.stored_causes import Why, parse_cause

_PORT_SECONDS = 120
"""A canary's closed port is a problem after this time."""


def with_ways_on_and_back(view: View, problem: Problem, task: Task, facts: Facts) -> Problem:
    """Replace the usual advice, whose rollback and edits would interrupt the migration."""
    ways = ways_on_and_back(view, task, facts.now)
    service = view.service_named(started_service(task.service_spec))
    actions = [ServiceActions(view, [service.spec if service else task.service_spec]).logs()]
    if ways.rollback:
        page = f"/stacks/{app_of(task.service_spec.labels)}"
        actions.append(
            Action(
                label="Roll back the app", command=ways.rollback, link=page, role=Role.DEPLOYER
            )
        )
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
    if not task.status.err or not has_no_time_limit(view, task):
        return False
    is_unhealthy = parse_cause(task.status.err).kind is Why.SLOW_START
    return is_unhealthy or (facts.now - task.created_at).total_seconds() >= _PORT_SECONDS


def interrupted_starts(view: View, facts: Facts) -> Iterator[Problem]:
    """Yield a problem for each service whose first start was interrupted."""
    for record in view.all_keyed(Migrations):
        app = record.id.partition("/")[2]
        for entry in interruptions(view, app):
            yield _interrupted_start(view, app, entry, facts)


def _interrupted_start(view: View, app: str, entry: Migration, facts: Facts) -> Problem:
    told = describe_interruption(view, app, entry, facts.now)
    names, actions = [entry.service], []
    if view.service_named(entry.service) is not None:
        link = f"/services/{entry.service}/logs"
        actions.append(
            Action(label="Read the logs", command=told.logs, link=link, role=Role.VIEWER)
        )
    else:  # it was renamed or dropped, and the others have its data
        names = sorted(service.spec.name for service in view.services_of_app(app))
    if told.accept:
        body = {"Services": [entry.service.removeprefix(f"{app}_")]}
        actions.append(
            Action(
                label="If the data is complete, accept it",
                command=told.accept,
                request=Request.to(APP_ACCEPT_DATA, body, app=app),
                confirm="This ends the warning for good, and changes no data.",
                role=Role.DEPLOYER,
            )
        )
    return Problem(
        id=f"{INTERRUPTED}{entry.service}",
        # COMPAT(peer 0.8): Its clients cannot decode a new kind.
        kind=ProblemKind.TASK_FAILED,
        severity=Severity.WARNING,
        title=capitalized(told.title),
        reason=sentences(told.reason, told.way_back),
        since=entry.began_at,
        services=tuple(names),
        actions=tuple(actions),
    )
