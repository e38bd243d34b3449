"""Answers "may this task be importing or migrating data?". Pure.

A killed import leaves a database that looks complete, and a rollback starts the old release on
half-migrated data. So only an exit, or a limit that a user has set, fails such a task.
A job that a service awaits counts as such a task for as long as it runs, and the task of a
built image for as long as its node reports signs of a migration.

`FirstStarts` says which tasks may do so. `begun_migrations` has what outlives them, and
`migration_turns` which other tasks wait for them.
"""

from collections.abc import Iterable, Iterator

from manager.state.app_policies.app_facts import AppFacts
from manager.state.app_policies.dependencies import is_awaited_job
from manager.state.app_policies.restarting_nodes import is_restarting
from manager.state.app_policies.service_data import app_has_data, data_names, has_data
from manager.state.serving import is_up
from manager.state.view import View, is_lost
from shoal.model.apps.first_starts import FirstStart, FirstStarts, Migration, Migrations
from shoal.model.apps.versions import app_of
from shoal.model.canary.records import CANDIDATE_OF_LABEL, Canary, is_candidate
from shoal.model.defaults import image_content, is_job
from shoal.model.ids import NodeID
from shoal.model.objects import Service, Task
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import TaskState
from shoal.model.stored_causes import CLOSED_PORTS, MIGRATION_SIGNS, Why, parse_cause
from shoal.model.volumes.local_volumes import may_be_same

_NOT_READY = (Why.SLOW_START, *MIGRATION_SIGNS, *CLOSED_PORTS)


def may_start_slowly(view: View, task: Task, app: AppFacts | None = None) -> bool:
    """Whether the task is neither stopped nor rolled back while it has not been ready yet.

    A new image counts if any service of the app has data: a web server migrates its database.
    """
    spec = task.service_spec
    start = first_start_of(view, spec)
    if start is None or (start.nodes and task.node_id not in start.nodes):
        return False
    service = view.service(task.service_id)
    if start.has_new_data and service is not None and has_data(view, service):
        return True
    if image_content(spec) not in start.images:
        return False
    return app.has_data if app is not None else app_has_data(view, app_of(spec.labels))


def needs_signs(view: View, task: Task) -> bool:
    """Whether the task has a newly built image, and no other reason to start slowly."""
    spec = task.service_spec
    start = first_start_of(view, spec)
    if start is None or is_job(spec) or image_content(spec) not in start.built:
        return False
    if start.nodes and task.node_id not in start.nodes:
        return False
    return app_has_data(view, app_of(spec.labels)) and not may_start_slowly(view, task)


def shows_signs(task: Task) -> bool:
    return parse_cause(task.status.err).kind in MIGRATION_SIGNS


def first_start_of(view: View, spec: ServiceSpec) -> FirstStart | None:
    record = view.keyed(FirstStarts, app_of(spec.labels))
    return record.services.get(started_service(spec)) if record is not None else None


def started_service(spec: ServiceSpec) -> str:
    """Return the service's name. A canary migrates the data of the service that it copies."""
    return spec.labels.get(CANDIDATE_OF_LABEL, spec.name)


def is_starting_slowly(view: View, task: Task) -> bool:
    """Whether such a task's program runs, and only its health check or port is awaited."""
    is_awaited = task.wanted and awaits_readiness(task)
    return is_awaited and (shows_signs(task) or may_start_slowly(view, task))


def awaits_readiness(task: Task) -> bool:
    error = task.status.err
    is_starting = task.status.state is TaskState.STARTING
    return is_starting and (not error or parse_cause(error).kind in _NOT_READY)


def runs_awaited_job(view: View, task: Task) -> bool:
    """Whether the task runs a job that a service awaits, in an app with data."""
    spec = task.service_spec
    is_running = task.wanted and task.status.state is TaskState.RUNNING
    return is_running and is_awaited_job(view, spec) and app_has_data(view, app_of(spec.labels))


def may_be_migrating(view: View, task: Task) -> bool:
    """Whether ending the task may leave data incomplete."""
    if is_job(task.service_spec):
        return runs_awaited_job(view, task)
    if not is_starting_slowly(view, task):
        return False
    recorded = stored_migrations(view, app_of(task.service_spec.labels))
    return any(entry.task == task.id for entry in recorded) or has_work(view, task)


def migrating_tasks(view: View, services: Iterable[Service]) -> list[Task]:
    """Return the tasks of these services and of their canaries that may be migrating."""
    return [
        task
        for service in services
        if is_job(service.spec) or first_start_of(view, service.spec) is not None
        for task in tasks_with_canary(view, service)
        if may_be_migrating(view, task)
    ]


def has_migrating_canary(view: View, name: str) -> bool:
    """Whether a service's canary may be migrating. Another's failure must not end it."""
    tasks = migrating_tasks(view, filter(None, [view.service_named(name)]))
    return any(is_candidate(task.service_spec.labels) for task in tasks)


def tasks_with_canary(view: View, service: Service) -> Iterator[Task]:
    yield from view.tasks_of_service(service.id)
    if (canary := view.keyed(Canary, service.id)) is not None:
        yield from view.tasks_of_service(canary.candidate)


def has_work(view: View, task: Task) -> bool:
    """Whether no task has been ready with the same image on the same data."""
    spec = task.service_spec
    if is_job(spec) or (start := first_start_of(view, spec)) is None:
        return False
    return start.finished.get(data_place(view, task)) != image_content(spec)


def data_place(view: View, task: Task) -> str:
    """Return the task's `Migration.place`."""
    service = view.service(task.service_id)
    has_own_data = service is not None and has_data(view, service)
    return str(task.slot or task.node_id) if has_own_data else ""


def stored_migrations(view: View, app: str) -> tuple[Migration, ...]:
    record = view.keyed(Migrations, app)
    return record.begun if record is not None else ()


def is_silent_node(view: View, identity: NodeID | None) -> bool:
    node = view.node(identity) if identity is not None else None
    return node is not None and is_lost(node) and not is_restarting(view, node)


def migrating_clients(view: View, task: Task) -> Iterator[Task]:
    """Yield other services' tasks that may be migrating the data that this task serves."""
    server = view.service(task.service_id)
    if server is None or not (task.wanted and is_up(task)):
        return
    for entry in stored_migrations(view, app_of(server.spec.labels)):
        client, service = view.task(entry.task), view.service_named(entry.service)
        if client is None or service is None or not may_be_migrating(view, client):
            continue
        if writes_to(entry, data_names(view, [server]) - data_names(view, [service])):
            yield client


def writes_to(entry: Migration, volumes: Iterable[str]) -> bool:
    """Whether one of these volumes has data that the start may have changed."""
    return any(may_be_same(volume, name) for volume in volumes for name in entry.data)
