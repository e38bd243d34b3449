"""Decides which starting tasks may be importing or migrating data, and must go on. Pure.

A killed import leaves a database that looks complete, and a rollback starts the old release on
half-migrated data. So only an exit, or a limit that a user has set, fails such a task.
"""

from collections.abc import Iterable

from manager.state.lifecycle.app_facts import AppFacts
from manager.state.lifecycle.service_data import app_has_data, has_data
from manager.state.view import View
from shoal.model.apps.first_starts import FirstStarts
from shoal.model.apps.versions import app_of
from shoal.model.canary.records import CANDIDATE_OF_LABEL
from shoal.model.defaults import image_content
from shoal.model.objects import Task
from shoal.model.sidecars import owner_names
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import TaskState
from shoal.model.stored_causes import CLOSED_PORTS, Why, parse_cause

_NOT_READY = (Why.SLOW_START, *CLOSED_PORTS)


def may_start_slowly(view: View, task: Task, app: AppFacts | None = None) -> bool:
    """Whether the task is neither stopped nor rolled back while it has not been ready yet.

    A new image counts if any service of the app has data: a web server migrates its database.
    """
    spec = task.service_spec
    name = app_of(spec.labels)
    record = view.keyed(FirstStarts, name)
    if record is None or (start := record.services.get(started_service(spec))) is None:
        return False
    if start.nodes and task.node_id not in start.nodes:
        return False
    service = view.service(task.service_id)
    if start.has_new_data and service is not None and has_data(view, service):
        return True
    if image_content(spec) not in start.images:
        return False
    return app.has_data if app is not None else app_has_data(view, name)


def started_service(spec: ServiceSpec) -> str:
    """Return the service's name. A canary migrates the data of the service that it copies."""
    return spec.labels.get(CANDIDATE_OF_LABEL, spec.name)


def is_starting_slowly(view: View, task: Task) -> bool:
    """Whether such a task's program runs, and only its health check or port is awaited."""
    status = task.status
    if not task.wanted or status.state is not TaskState.STARTING:
        return False
    is_awaited = not status.err or parse_cause(status.err).kind in _NOT_READY
    return is_awaited and may_start_slowly(view, task)


def has_slow_start(view: View, names: Iterable[str]) -> bool:
    """Whether a task of one of the named services is starting slowly."""
    services = filter(None, map(view.service_named, names))
    tasks = (task for service in services for task in view.tasks_of_service(service.id))
    return any(is_starting_slowly(view, task) for task in tasks)


def awaits_slow_owner(view: View, task: Task) -> bool:
    """Whether a sidecar's task waits for an owner that is starting slowly."""
    awaits_owner = parse_cause(task.status.err).kind is Why.WAITS_FOR_OWNER
    return awaits_owner and has_slow_start(view, owner_names(task.service_spec))
