"""Answers "may this be importing or migrating data?" and "was that interrupted?". Pure.

A killed import leaves a database that looks complete, and a rollback starts the old release on
half-migrated data. So only an exit, or a limit that a user has set, fails such a task.

`FirstStarts` says which tasks may do so. `Migrations` says which may have begun, and outlives
them. `migrations_of` brings that record up to date for every reader, and the control loop
stores the result (`manager.orchestration.services.first_start_records`).
"""

from collections.abc import Iterable, Iterator

from msgspec.structs import replace

from manager.state.lifecycle.app_facts import AppFacts
from manager.state.lifecycle.dependencies import all_dependencies, stored_dependencies
from manager.state.lifecycle.restart_policy import ended_by_itself
from manager.state.lifecycle.restarting_nodes import is_restarting
from manager.state.lifecycle.service_data import app_has_data, data_names, has_data
from manager.state.serving import is_on_down_node, is_up
from manager.state.slot_marks import kept_predecessor
from manager.state.start_failures import start_error
from manager.state.view import View, creation_order, is_lost
from shoal.model.apps.first_starts import FirstStart, FirstStarts, Migration, Migrations
from shoal.model.apps.members.label import has_member_replicas
from shoal.model.apps.versions import app_of
from shoal.model.backups.volume_backups import AppRestore
from shoal.model.canary.records import CANDIDATE_OF_LABEL, Canary, is_candidate
from shoal.model.defaults import image_content, is_job, update_rule
from shoal.model.ids import NodeID
from shoal.model.objects import Service, Task
from shoal.model.replication.records import ReplicatedVolume
from shoal.model.sidecars import is_sidecar, owner_names
from shoal.model.spec.service import ServiceSpec
from shoal.model.spec.task import ContainerSpec
from shoal.model.states import TaskState
from shoal.model.stored_causes import CLOSED_PORTS, Why, parse_cause
from shoal.model.volumes.local_volumes import may_be_same
from shoal.model.volumes.locations import NodeVolumes

_NOT_READY = (Why.SLOW_START, *CLOSED_PORTS)
_INIT_SCRIPTS = "/docker-entrypoint-initdb.d"
_KILLED = (137, 143)
"""The exit codes after SIGKILL and SIGTERM, as from the kernel or `docker stop`."""


# -- which tasks may be migrating ----


def may_start_slowly(view: View, task: Task, app: AppFacts | None = None) -> bool:
    """Whether the task is neither stopped nor rolled back while it has not been ready yet.

    A new image counts if any service of the app has data: a web server migrates its database.
    """
    spec = task.service_spec
    start = _first_start(view, spec)
    if start is None or (start.nodes and task.node_id not in start.nodes):
        return False
    service = view.service(task.service_id)
    if start.has_new_data and service is not None and has_data(view, service):
        return True
    if image_content(spec) not in start.images:
        return False
    return app.has_data if app is not None else app_has_data(view, app_of(spec.labels))


def _first_start(view: View, spec: ServiceSpec) -> FirstStart | None:
    record = view.keyed(FirstStarts, app_of(spec.labels))
    return record.services.get(started_service(spec)) if record is not None else None


def started_service(spec: ServiceSpec) -> str:
    """Return the service's name. A canary migrates the data of the service that it copies."""
    return spec.labels.get(CANDIDATE_OF_LABEL, spec.name)


def is_starting_slowly(view: View, task: Task) -> bool:
    """Whether such a task's program runs, and only its health check or port is awaited."""
    return task.wanted and _is_awaited(task) and may_start_slowly(view, task)


def _is_awaited(task: Task) -> bool:
    error = task.status.err
    is_starting = task.status.state is TaskState.STARTING
    return is_starting and (not error or parse_cause(error).kind in _NOT_READY)


def may_be_migrating(view: View, task: Task) -> bool:
    """Whether ending the task may leave data incomplete. A job has rules of its own."""
    if not is_starting_slowly(view, task):
        return False
    recorded = _stored(view, app_of(task.service_spec.labels))
    return any(entry.task == task.id for entry in recorded) or _has_work(view, task)


def migrating_tasks(view: View, services: Iterable[Service]) -> list[Task]:
    """Return the tasks of these services and of their canaries that may be migrating."""
    return [
        task
        for service in services
        if _first_start(view, service.spec) is not None
        for task in _with_canary(view, service)
        if may_be_migrating(view, task)
    ]


def has_migrating_canary(view: View, name: str) -> bool:
    """Whether a service's canary may be migrating. Another's failure must not end it."""
    tasks = migrating_tasks(view, filter(None, [view.service_named(name)]))
    return any(is_candidate(task.service_spec.labels) for task in tasks)


def _with_canary(view: View, service: Service) -> Iterator[Task]:
    yield from view.tasks_of_service(service.id)
    if (canary := view.keyed(Canary, service.id)) is not None:
        yield from view.tasks_of_service(canary.candidate)


def _has_work(view: View, task: Task) -> bool:
    """Whether no task has been ready with the same image on the same data."""
    spec = task.service_spec
    if is_job(spec) or (start := _first_start(view, spec)) is None:
        return False
    return start.finished.get(_place(view, task)) != image_content(spec)


def _place(view: View, task: Task) -> str:
    service = view.service(task.service_id)
    has_own_data = service is not None and has_data(view, service)
    return str(task.slot or task.node_id) if has_own_data else ""


# -- the record of those that may have begun ----


def new_migrations(view: View, app: str) -> Iterator[Migration]:
    """Yield an entry for each task that may have begun, and is not in the record yet."""
    record, known = view.keyed(FirstStarts, app), {entry.task for entry in _stored(view, app)}
    for service in filter(None, map(view.service_named, record.services if record else ())):
        for task in _with_canary(view, service):
            if task.id in known or task.node_id is None:
                continue
            is_unconfirmed = _may_have_started_unseen(view, task)
            if (is_unconfirmed or is_starting_slowly(view, task)) and _has_work(view, task):
                entry = _entry(view, service, task, task.node_id)
                yield replace(entry, is_unconfirmed=is_unconfirmed)


def _may_have_started_unseen(view: View, task: Task) -> bool:
    is_due = task.desired_state is TaskState.RUNNING
    return (
        is_due
        and TaskState.ASSIGNED <= task.status.state < TaskState.STARTING
        and _is_silent(view, task.node_id)
        and may_start_slowly(view, task)
    )


def _is_silent(view: View, identity: NodeID | None) -> bool:
    node = view.node(identity) if identity is not None else None
    return node is not None and is_lost(node) and not is_restarting(view, node)


def _entry(view: View, service: Service, task: Task, node: NodeID) -> Migration:
    app, name = app_of(service.spec.labels), service.spec.name
    start = _first_start(view, service.spec) or FirstStart()
    is_import = start.has_new_data and has_data(view, service)
    needed = () if is_import else all_dependencies(stored_dependencies(view, app), name)
    data = data_names(view, (service, *filter(None, map(view.service_named, needed))))
    return Migration(
        service=name,
        service_id=task.service_id,
        task=task.id,
        node=node,
        image=image_content(task.service_spec),
        place=_place(view, task),
        began_at=task.created_at,
        data=tuple(sorted(data or data_names(view, view.services_of_app(app)))),
        is_import=is_import,
        restore=_last_restore(view, app)[0],
    )


def _stored(view: View, app: str) -> tuple[Migration, ...]:
    record = view.keyed(Migrations, app)
    return record.begun if record is not None else ()


def finished_migrations(view: View, app: str) -> list[Migration]:
    """Return the recorded starts whose tasks have become ready."""
    return [entry for entry in _stored(view, app) if _is_ready(view.task(entry.task))]


def _is_ready(task: Task | None) -> bool:
    return task is not None and task.status.state is TaskState.RUNNING


def migrations_of(view: View, app: str) -> list[Migration]:
    """Return the recorded starts that go on or were interrupted, as they stand now."""
    entries = (_with_data(view, app, entry) for entry in _stored(view, app))
    return list(filter(None, (_with_task(view, entry) for entry in entries if entry)))


def _with_task(view: View, entry: Migration) -> Migration | None:
    """Return None if the task was ready, has exited by itself, or has never started.

    An accepted interruption ends once it no longer forbids a rollback.
    """
    task = view.task(entry.task)
    if _is_ready(task):
        return None
    if entry.is_unconfirmed:
        if task is not None and _has_run(task):
            entry = replace(entry, is_unconfirmed=False)
        elif task is None or task.ended or (task.wanted and not _is_silent(view, entry.node)):
            return None
    if task is None and entry.has_exited and not entry.is_interrupted:
        return None
    if task is not None and not entry.is_interrupted:
        if ended_by_itself(task) and not _was_killed(task):
            return _after_exit(view, entry, task)
        if task.wanted and not task.ended:
            return entry if entry.is_unconfirmed or _is_awaited(task) else None
    is_settled = entry.is_settled or _is_settled(view, entry)
    if entry.is_accepted and (is_settled or view.service_named(entry.service) is None):
        return None
    return replace(entry, is_interrupted=True, is_settled=is_settled)


def _after_exit(view: View, entry: Migration, task: Task) -> Migration | None:
    """An exit counts as an interruption only if a database then skips its init scripts.

    The official images run those only on an empty volume. So after a script has failed, the
    same spec gets ready with half of the data.
    """
    if not (entry.is_import and _has_init_scripts(task)) or start_error(task):
        return None
    ready = [
        other
        for other in view.tasks_of_service(task.service_id)
        if _is_ready(other) and _place(view, other) == entry.place
    ]
    if any(other.spec != task.spec for other in ready):
        return None
    return replace(entry, has_exited=True, is_settled=True, is_interrupted=bool(ready))


def _has_init_scripts(task: Task) -> bool:
    container = task.spec.container_spec or ContainerSpec()
    files = (config.file.name for config in container.configs if config.file is not None)
    paths = (*files, *(mount.target for mount in container.mounts))
    return any(path.startswith(_INIT_SCRIPTS) for path in paths)


def _has_run(task: Task) -> bool:
    container = task.status.container
    return task.status.state is TaskState.STARTING or bool(container and container.pid)


def _was_killed(task: Task) -> bool:
    container = task.status.container
    return container is not None and container.exit_code in _KILLED


def _is_settled(view: View, entry: Migration) -> bool:
    """Whether the service's present image runs on that data, or has exited since."""
    service = view.service(entry.service_id) or view.service_named(entry.service)
    if service is None:
        return False
    image = image_content(service.spec)
    return any(
        (is_up(task) and not is_on_down_node(view, task) and _place(view, task) == entry.place)
        or (
            task.created_at >= entry.began_at
            and ended_by_itself(task)
            and not start_error(task)
        )
        for task in view.tasks_of_service(service.id)
        if image_content(task.service_spec) == image
    )


def _with_data(view: View, app: str, entry: Migration) -> Migration | None:
    """Return None if the data was restored or removed."""
    run, restored = _last_restore(view, app)
    if run != entry.restore and writes_to(entry, restored):
        return None
    reports = [known.report for known in view.all_keyed(NodeVolumes)]
    names = [volume.name for volume in view.all_keyed(ReplicatedVolume)]
    names += (name for report in reports for name in (*report.local, *report.other))
    if writes_to(entry, names):
        return replace(entry, is_reported=True)
    is_gone = entry.is_reported and all(
        not name.startswith("/") and all(report.lacks(name) for report in reports)
        for name in entry.data
    )
    return None if is_gone else entry


def _last_restore(view: View, app: str) -> tuple[str, list[str]]:
    """Return the app's last restore and the volumes that it has replaced, if there are any."""
    if (restore := view.keyed(AppRestore, app)) is None:
        return "", []
    volumes = [volume.volume for volume in restore.volumes if volume.is_done]
    return restore.run if volumes else "", volumes


def writes_to(entry: Migration, volumes: Iterable[str]) -> bool:
    """Whether one of these volumes has data that the start may have changed."""
    return any(may_be_same(volume, name) for volume in volumes for name in entry.data)


def _on_present_data(view: View, app: str) -> list[Migration]:
    """Leave out those whose data the app does not mount. A rollback may mount it again."""
    entries = migrations_of(view, app)
    mounted = data_names(view, view.services_of_app(app)) if entries else set()
    return [entry for entry in entries if not mounted.isdisjoint(entry.data)]


# -- what follows from the record ----


def interruptions(view: View, app: str) -> list[Migration]:
    """Return each service's first start that was interrupted, or whose node is silent."""
    found: dict[str, Migration] = {}
    for entry in _on_present_data(view, app):
        is_in_doubt = not entry.has_exited and _is_silent(view, entry.node)
        is_hidden = entry.is_unconfirmed or entry.is_accepted
        if not is_hidden and (entry.is_interrupted or is_in_doubt):
            found.setdefault(entry.service, entry)
    return list(found.values())


def open_migrations(view: View, spec: ServiceSpec) -> list[Migration]:
    """Return a service's starts after which it has been neither ready nor seen to exit."""
    name = started_service(spec)
    return [
        entry
        for entry in _on_present_data(view, app_of(spec.labels))
        if entry.service == name and not (entry.is_settled or _is_settled(view, entry))
    ]


def forbids_rollback(view: View, service: Service) -> bool:
    """Whether the data may be half migrated, and no deadline of a user allows a rollback."""
    return bool(open_migrations(view, service.spec)) and not update_rule(service.spec).strict


def resumed_migration(view: View, task: Task) -> Migration | None:
    """Return the start that a task without a node is to continue. It waits for a node."""
    if not task.wanted or task.status.state >= TaskState.ASSIGNED:
        return None
    image = image_content(task.service_spec)
    entries = reversed(open_migrations(view, task.service_spec))
    return next((entry for entry in entries if entry.image == image), None)


def migrating_clients(view: View, task: Task) -> Iterator[Task]:
    """Yield other services' tasks that may be migrating the data that this task serves."""
    server = view.service(task.service_id)
    if server is None or not (task.wanted and is_up(task)):
        return
    for entry in _stored(view, app_of(server.spec.labels)):
        client, service = view.task(entry.task), view.service_named(entry.service)
        if client is None or service is None or not may_be_migrating(view, client):
            continue
        if writes_to(entry, data_names(view, [server]) - data_names(view, [service])):
            yield client


def has_no_time_limit(view: View, task: Task) -> bool:
    """Whether a task starts slowly, or waits to continue such a start."""
    return is_starting_slowly(view, task) or resumed_migration(view, task) is not None


def has_slow_start(view: View, names: Iterable[str]) -> bool:
    """Whether a task of one of the named services has no time limit."""
    services = filter(None, map(view.service_named, names))
    tasks = (task for service in services for task in view.tasks_of_service(service.id))
    return any(has_no_time_limit(view, task) for task in tasks)


def awaits_slow_owner(view: View, task: Task) -> bool:
    """Whether a sidecar's task waits for an owner that has no time limit."""
    if parse_cause(task.status.err).kind is not Why.WAITS_FOR_OWNER:
        return False
    owners = filter(None, map(view.service_named, owner_names(task.service_spec)))
    tasks = (other for owner in owners for other in view.tasks_of_service(owner.id))
    return any(has_no_time_limit(view, other) for other in tasks)


# -- one migration at a time ----


def starts_in_turn(view: View, task: Task) -> bool:
    """Whether a task belongs to an update to an image that has yet to migrate the data.

    The tasks of a new service and the members of a cluster may need each other to get ready.
    """
    spec = task.service_spec
    start, image = _first_start(view, spec), image_content(spec)
    if start is None or start.has_new_data or image in start.finished.values():
        return False
    if is_job(spec) or is_sidecar(spec) or has_member_replicas(spec):
        return False
    service = view.service(task.service_id)
    if service is None or not may_start_slowly(view, task):
        return False
    tasks = [other for other in view.tasks_of_service(service.id) if other.wanted]
    new = [other for other in tasks if image_content(other.service_spec) == image]
    is_update = is_candidate(spec.labels) or service.update is not None or new != tasks
    return is_update and not any(map(is_up, new))


def awaited_migration(view: View, task: Task) -> Task | None:
    """Return the task that has to be ready, or to end, before a held task may start."""
    if task.desired_state is not TaskState.READY or not starts_in_turn(view, task):
        return None
    spec, turn = task.service_spec, _turn(view, task)
    for entry in _stored(view, app_of(spec.labels)):
        other = view.task(entry.task) if entry.service == started_service(spec) else None
        if other and not (other.wanted or other.ended or _is_silent(view, other.node_id)):
            return other
    together = task.created_at if update_rule(spec).parallelism != 1 else None
    ahead = (
        other
        for other in view.tasks_of_service(task.service_id)
        if other.wanted and not other.ended and other.spec == task.spec
        if other.created_at != together and not is_on_down_node(view, other)
        if other.status.state >= TaskState.ASSIGNED or not other.status.err
        if kept_predecessor(view, other) is None and _turn(view, other) < turn
    )
    return min(ahead, key=creation_order, default=None)


def _turn(view: View, task: Task) -> tuple[bool, bool, bool, tuple[object, str]]:
    """Sort key: started tasks, successors, added replicas, then prepared-first tasks."""
    is_held = task.desired_state is TaskState.READY
    return (
        is_held,
        kept_predecessor(view, task) is not None,
        not task.replaces,
        creation_order(task),
    )


def keeps_old_release(view: View, service: Service, task: Task) -> bool:
    """Whether a crashed or lost task gets a successor of its own, older spec.

    One of the new release could not start before the migration in another slot has ended.
    """
    if image_content(task.service_spec) == image_content(service.spec):
        return False
    return not may_start_slowly(view, task) and any(
        other.service_id == service.id and starts_in_turn(view, other)
        for other in migrating_tasks(view, [service])
        if other.slot != task.slot or (not task.slot and other.node_id != task.node_id)
        if not is_on_down_node(view, other)
    )
