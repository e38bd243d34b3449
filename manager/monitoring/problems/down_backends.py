"""Finds the backends that cannot answer a service, or could not when it failed. Pure."""

from collections.abc import Iterable, Sequence
from datetime import datetime, timedelta
from typing import NamedTuple

from msgspec.structs import replace

from manager.monitoring.problems.advice import activations
from manager.monitoring.problems.service_actions import ServiceActions
from manager.monitoring.problems.wording import sentences
from manager.state.app_policies.restart_policy import ended_by_itself
from manager.state.app_policies.service_calls import needed_services
from manager.state.replicas import is_asleep
from manager.state.serving import count_tasks, gets_requests
from manager.state.view import View, creation_order, is_lost, is_stopped
from shoal.model.api.problems import Action, Problem, ProblemKind
from shoal.model.apps.versions import app_of
from shoal.model.defaults import Mode, is_job, mode_of
from shoal.model.ids import TaskID
from shoal.model.objects import Service, Task
from shoal.model.states import TaskState
from shoal.model.stored_causes import Why, parse_cause

OF_PROGRAMS = (ProblemKind.CRASH_LOOP, ProblemKind.TASK_FAILED, ProblemKind.UNHEALTHY)
OF_REQUESTS = "requests/"
_OF_SLOW_STARTS = (ProblemKind.BELOW_REPLICAS, ProblemKind.ROLLOUT_STUCK)
_SAME_TIME = timedelta(seconds=15)
"""A client notices the loss or return of a backend within this time of the leader."""


class DownBackend(NamedTuple):
    """`text` is the backend's name with a clause about its state.

    Attributes:
        is_absent: it is or was away for another reason than a program of the client's app, so
            no release of that app is at fault.
    """

    text: str
    action: Action
    is_absent: bool = True


def backends_of(view: View, client: Service) -> list[Service]:
    """Return the services that a service calls, directly or not, also those of other apps."""
    return list(filter(None, map(view.service_named, needed_services(view, client.spec))))


def down_backends(view: View, client: Service, since: datetime | None) -> list[DownBackend]:
    """Return the services that a service calls, and that are down or were away at `since`."""
    found = (
        _if_down(view, client, backend) or _if_back(view, client, backend, since)
        for backend in backends_of(view, client)
        if not is_job(backend.spec)
    )
    return list(filter(None, found))


def absent_backends(view: View, problem: Problem) -> list[DownBackend]:
    """Return the absent backends that explain a problem, so that no change of the app does."""
    client = view.service_named(problem.services[0]) if problem.services else None
    if client is None or not _is_of_program(view, problem):
        return []
    return [found for found in down_backends(view, client, problem.since) if found.is_absent]


def _is_of_program(view: View, problem: Problem) -> bool:
    """Whether a program fails, answers with errors, or does not finish its start."""
    if problem.kind in _OF_SLOW_STARTS:
        task = view.task(TaskID(problem.task_id))
        return task is not None and task.status.state is TaskState.STARTING
    return problem.kind in OF_PROGRAMS or problem.id.startswith((OF_REQUESTS, "closed-port/"))


def with_absent_backends(view: View, problem: Problem) -> Problem:
    """Name them in the problem of a program that fails, and put their fixes first."""
    if not (backends := absent_backends(view, problem)):
        return problem
    others = (action for action in problem.actions if action not in fixes_of(backends))
    return replace(
        problem,
        reason=f"{sentences(need_of(backends))} {problem.reason}",
        actions=(*fixes_of(backends), *others),
    )


def need_of(backends: Iterable[DownBackend]) -> str:
    return f"It needs {', and '.join(backend.text for backend in backends)}"


def fixes_of(backends: Iterable[DownBackend]) -> list[Action]:
    """Return each fix once. Several backends may wait for the same node."""
    return list({backend.action.command: backend.action for backend in backends}.values())


def _if_down(view: View, client: Service, backend: Service) -> DownBackend | None:
    name, make = backend.spec.name, ServiceActions(view, [backend.spec])
    if is_stopped(view, backend):
        return DownBackend(f"{name}, which is stopped", make.start())
    if is_asleep(view, backend):
        return None
    if mode_of(backend.spec) is Mode.REPLICATED and not count_tasks(view, backend).desired:
        return DownBackend(f"{name}, which has no replicas", make.scale(1))
    tasks, lost = _oldest_first(view, backend), None
    for task in tasks:
        node = view.node(task.node_id) if task.node_id and not task.ended else None
        if node is not None and (is_lost(node) or node.lost_since is not None):
            lost = node
        elif gets_requests(view, task):
            return None
    if lost is not None:
        return DownBackend(f"{name}, whose node {lost.name} does not respond", make.tasks())
    last = tasks[-1] if tasks else None
    if last is not None and parse_cause(last.status.err).kind is Why.VOLUME_HELD:
        return DownBackend(f"{name}, whose volume is being copied", make.tasks())
    if last is None or _lacks_node(last):
        action = next(activations(view, backend, last), make.tasks())
        return DownBackend(f"{name}, which waits for a node", action)
    is_absent = _is_of_other_app(client, backend) or _was_displaced(last, tasks)
    return DownBackend(f"{name}, which has no running task", make.tasks(), is_absent)


def _if_back(
    view: View, client: Service, backend: Service, since: datetime | None
) -> DownBackend | None:
    """Return the backend if all its running tasks were being replaced at `since`."""
    tasks = _oldest_first(view, backend)
    serving = [task for task in tasks if gets_requests(view, task)]
    if since is None or not serving:
        return None
    for task in serving:
        before = _predecessor(task, tasks)
        if before is None:
            return None
        left_at = task.created_at
        if before.ended:
            left_at = min(left_at, before.status.timestamp)
        if not left_at - _SAME_TIME <= since <= task.status.timestamp + _SAME_TIME:
            return None
        if not (_is_of_other_app(client, backend) or _was_displaced(task, tasks)):
            return None
    restart = ServiceActions(view, [client.spec]).restart("If it does not recover, restart it")
    return DownBackend(f"{backend.spec.name}, which was away when this began", restart)


def _oldest_first(view: View, service: Service) -> list[Task]:
    return sorted(view.tasks_of_service(service.id), key=creation_order)


def _is_of_other_app(client: Service, backend: Service) -> bool:
    app = app_of(client.spec.labels)
    return not app or app_of(backend.spec.labels) != app


def _lacks_node(task: Task) -> bool:
    return task.wanted and task.status.state is TaskState.PENDING and bool(task.status.err)


def _predecessor(task: Task, tasks: Sequence[Task]) -> Task | None:
    earlier = reversed(tasks[: tasks.index(task)])
    return next((other for other in earlier if other.slot == task.slot), None)


def _was_displaced(task: Task, tasks: Sequence[Task]) -> bool:
    """Whether a task was stopped, or is a successor, but not after a crash or an update."""
    if ended_by_itself(task):
        return False
    before = _predecessor(task, tasks) if task.wanted else task
    if before is None:
        return False
    return before.spec_version == task.spec_version and not ended_by_itself(before)
