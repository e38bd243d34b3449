"""Decides which exits of a service only mean that a dependency is not up yet. Pure.

Under Compose, a program may exit until its database listens, and its restart policy does the
waiting. A new service gets two minutes for that. Any other is excused only until the dependency
is ready, so that a crashing release is rolled back at once.
"""

from collections.abc import Sequence
from datetime import datetime, timedelta

from manager.state.app_policies.broken_sites import is_broken_site
from manager.state.app_policies.dependencies import all_dependencies, stored_dependencies
from manager.state.app_policies.expected_ports import is_ready_at_start
from manager.state.app_policies.first_starts import is_starting_slowly, started_service
from manager.state.app_policies.restart_policy import ended_by_itself, may_restart
from manager.state.app_policies.restores import is_being_restored, is_stopped_by_restore
from manager.state.app_policies.service_calls import needs
from manager.state.app_policies.service_data import has_data
from manager.state.serving import is_deployed_app, is_wanted_and_running
from manager.state.start_failures import start_error
from manager.state.view import View, adopted_volumes, creation_order, listening_of
from shoal.model.apps.listening_ports import LISTEN_SECONDS
from shoal.model.apps.versions import app_of
from shoal.model.canary.records import is_candidate
from shoal.model.defaults import is_job, update_rule
from shoal.model.objects import Service, Task
from shoal.model.services.update_marks import mark_of
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import TaskState, UpdateMark, UpdateOrder, UpdateState
from shoal.model.stored_causes import Why, parse_cause

DEPENDENCY_START = timedelta(minutes=2)
"""How long after its start a dependency may refuse connections."""
_IN_PROGRESS = (UpdateState.UPDATING, UpdateState.ROLLBACK_STARTED)


def counted_exits(view: View, service: Service, exited: Sequence[Task]) -> list[Task]:
    """Return the exited tasks that count against the service's spec."""
    late = _after_first_minutes(view, service, exited)
    return [task for task in late if not lacked_dependency(view, task)]


def lacked_dependency(view: View, exited: Task) -> bool:
    """Whether a task that gets another try began while a change had a dependency down.

    A service that the task names, as in a variable, counts like one in its `depends_on`, unless
    it has crashed too: through a shared `env_file`, services name each other.
    """
    spec = exited.service_spec
    own = view.service_named(started_service(spec))
    app = app_of(own.spec.labels) if own is not None else ""
    if start_error(exited) or not is_deployed_app(view, app):
        return False
    others = (other for other in view.services_of_app(app) if other is not own)
    awaits_jobs = is_broken_site(view, spec)  # its rollback starts it beside them
    down = [
        other
        for other in others
        if _was_down(view, other, exited.created_at)
        or (awaits_jobs and _was_running_job(view, other, exited.created_at))
    ]
    declared = _dependencies(view, spec) if down else ()
    named = (other for other in down if not _has_crashed(view, other))
    if not (
        any(other in declared for other in down)
        or any(needs(view, spec, other.spec) for other in named)
    ):
        return False
    return may_restart(view, exited, _slot_of(view, exited))


def was_crowded_out(view: View, exited: Task) -> bool:
    """Whether an exited task was its slot's first try in a surge, and gets another.

    Its release has started once already. The other new tasks may have taken what it needs, such
    as the last connections to a database, and their old tasks give that back.
    """
    service = view.service(exited.service_id)
    is_surge = service is not None and mark_of(service.update_status) is UpdateMark.SURGE
    slot = _slot_of(view, exited) if is_surge else []
    tries = (task for task in slot if task.spec_version == exited.spec_version)
    is_first = min(tries, key=creation_order, default=None) == exited
    return is_first and may_restart(view, exited, slot)


def _slot_of(view: View, exited: Task) -> list[Task]:
    return [
        task
        for task in view.tasks_of_service(exited.service_id)
        if task.slot == exited.slot and (task.slot or task.node_id == exited.node_id)
    ]


def _was_running_job(view: View, service: Service, at: datetime) -> bool:
    runs = (
        t for t in view.tasks_of_service(service.id) if t.spec_version == service.spec_version
    )
    return is_job(service.spec) and any(not run.ended or at <= run.reported_at for run in runs)


def _has_crashed(view: View, service: Service) -> bool:
    tasks = view.tasks_of_service(service.id)
    return any(t.spec_version == service.spec_version and ended_by_itself(t) for t in tasks)


def _was_down(view: View, dependency: Service, at: datetime) -> bool:
    """Whether an update, a start, a move or a restore had left a service without a ready task.

    A crash does not count: a dependency that keeps crashing would excuse exits for ever.
    """
    if is_job(dependency.spec):
        return False
    tasks = view.tasks_of_service(dependency.id)
    first = min(filter(is_wanted_and_running, tasks), key=lambda t: t.reported_at, default=None)
    if first is not None:
        is_late = at < _listens_by(view, dependency, first)
        return is_late and _ends_planned_gap(view, dependency, first)
    starting = (t for t in tasks if t.wanted and t.status.state is TaskState.STARTING)
    if is_being_restored(view, app_of(dependency.spec.labels)):
        # The successor of a task that a restore has stopped may await the job that has exited.
        starting = (task for task in starting if task.replaces is None)
    return (
        _is_updating(dependency)
        or is_stopped_by_restore(view, dependency)
        or any(_ends_planned_gap(view, dependency, task) for task in starting)
    )


def _ends_planned_gap(view: View, service: Service, task: Task) -> bool:
    """Whether the task is its slot's first one, or follows a stop for an update or a move."""
    if task.replaces is None:
        return True
    starts_first = update_rule(service.spec).order is UpdateOrder.START_FIRST
    if starts_first and not adopted_volumes(view, service):
        return False
    updated_at = service.update_status.completed_at if service.update_status else None
    is_of_update = updated_at is not None and task.created_at <= updated_at
    return _is_updating(service) or is_of_update or _follows_move(view, task)


def _is_updating(service: Service) -> bool:
    return service.update_status is not None and service.update_status.state in _IN_PROGRESS


def _follows_move(view: View, task: Task) -> bool:
    """Whether the task replaces an equal one that a drain or its host has ended."""
    before = view.task(task.replaces) if task.replaces is not None else None
    is_equal = before is not None and before.spec_version == task.spec_version
    return before is not None and is_equal and not ended_by_itself(before)


def _listens_by(view: View, service: Service, running: Task) -> datetime:
    """A task without a health check also counts as ready once the wait for its port is over.

    Without an old task there is no such wait. So a database gets that time if it has moved, if
    the task is its first one, or if the old task was replaced before it had opened a port.
    """
    is_unchecked = is_ready_at_start(running.service_spec) and has_data(view, service)
    knows_no_port = running.replaces is None or listening_of(view, service.spec).is_early
    if is_unchecked and (knows_no_port or _follows_move(view, running)):
        return running.reported_at + timedelta(seconds=LISTEN_SECONDS)
    is_closed = parse_cause(running.status.message).kind is Why.STARTED_WITHOUT_PORTS
    return running.reported_at + (DEPENDENCY_START if is_closed else timedelta())


def _after_first_minutes(view: View, service: Service, exited: Sequence[Task]) -> list[Task]:
    """Leave out the exits of a new service just after its dependencies have started.

    Only the dependencies' tasks that are as old as the service excuse an exit. Otherwise a
    dependency that keeps crashing would do so for ever.
    """
    dependencies = _dependencies(view, service.spec) if exited and _is_new(service) else ()
    awaited = [
        task
        for dependency in dependencies
        for task in view.tasks_of_service(dependency.id)
        if task.created_at <= service.created_at
    ]
    if not awaited:
        return list(exited)
    is_importing = any(is_starting_slowly(view, task) for task in awaited)
    started_at = max(task.created_at if task.ended else task.reported_at for task in awaited)
    return [
        task
        for task in exited
        if start_error(task)
        or not (is_importing or task.reported_at <= started_at + DEPENDENCY_START)
    ]


def awaited_imports(view: View, service: Service) -> list[Task]:
    """Return the slowly starting tasks of the dependencies that excuse a service's exits."""
    return [
        task
        for dependency in _dependencies(view, service.spec)
        for task in view.tasks_of_service(dependency.id)
        if is_starting_slowly(view, task)
        if _is_new(service) or _was_down(view, dependency, task.reported_at)
    ]


def _is_new(service: Service) -> bool:
    """Whether the service was never updated. A canary's candidate is part of an update."""
    is_original = service.previous_spec is None and service.update_status is None
    return is_original and not is_candidate(service.spec.labels)


def _dependencies(view: View, spec: ServiceSpec) -> list[Service]:
    """Return the direct and indirect dependencies of a service that `shoal deploy` has made."""
    name = started_service(spec)
    service = view.service_named(name)
    app = app_of(service.spec.labels) if service is not None else ""
    if not is_deployed_app(view, app):
        return []
    names = all_dependencies(stored_dependencies(view, app), name)
    return list(filter(None, map(view.service_named, names)))
