"""Answers "was an import or migration interrupted?", and what follows from that. Pure.

`Migrations` says which tasks may have begun one, and outlives them. `migrations_of` brings that
record up to date for every reader, and the control loop stores the result
(`manager.orchestration.services.first_start_records`).
"""

from collections.abc import Collection, Iterable, Iterator

from msgspec.structs import replace

from manager.state.app_policies.dependencies import all_dependencies, stored_dependencies
from manager.state.app_policies.first_starts import (
    awaits_readiness,
    data_place,
    first_start_of,
    has_work,
    is_silent_node,
    is_starting_slowly,
    may_start_slowly,
    needs_signs,
    runs_awaited_job,
    shows_signs,
    started_service,
    stored_migrations,
    tasks_with_canary,
    writes_to,
)
from manager.state.app_policies.restart_policy import ended_by_itself
from manager.state.app_policies.service_data import data_names, has_data, is_data_gone
from manager.state.serving import is_on_down_node, is_up
from manager.state.start_failures import start_error
from manager.state.view import View
from shoal.model.apps.first_starts import FirstStart, FirstStarts, Migration
from shoal.model.apps.versions import app_of
from shoal.model.backups.restore_checks import RestoreCheck
from shoal.model.backups.volume_backups import AppRestore
from shoal.model.defaults import has_health_check, image_content, is_job, update_rule
from shoal.model.ids import NodeID
from shoal.model.objects import Service, Task
from shoal.model.replication.records import ReplicatedVolume
from shoal.model.sidecars import owner_names
from shoal.model.spec.service import ServiceSpec
from shoal.model.spec.task import ContainerSpec
from shoal.model.states import TaskState
from shoal.model.stored_causes import Why, parse_cause
from shoal.model.volumes.local_volumes import may_be_same
from shoal.model.volumes.locations import NodeVolumes, VolumeClaim

_INIT_SCRIPTS = "/docker-entrypoint-initdb.d"
_KILLED = (137, 143)
"""The exit codes after SIGKILL and SIGTERM, as from the kernel or `docker stop`."""


# -- the record ----


def new_migrations(view: View, app: str) -> Iterator[Migration]:
    """Yield an entry for each task that may have begun, and is not in the record yet."""
    record = view.keyed(FirstStarts, app)
    known = {entry.task for entry in stored_migrations(view, app)}
    for service in filter(None, map(view.service_named, record.services if record else ())):
        for task in tasks_with_canary(view, service):
            if task.id in known or task.node_id is None:
                continue
            is_unconfirmed = _may_have_started_unseen(view, task)
            if (is_unconfirmed or is_starting_slowly(view, task)) and has_work(view, task):
                entry = _entry(view, service, task, task.node_id)
                yield replace(entry, is_unconfirmed=is_unconfirmed)
    for job in (service for service in view.services_of_app(app) if is_job(service.spec)):
        for task in view.tasks_of_service(job.id):
            if task.id not in known and task.node_id and runs_awaited_job(view, task):
                yield _entry(view, job, task, task.node_id)


def _may_have_started_unseen(view: View, task: Task) -> bool:
    is_due = task.desired_state is TaskState.RUNNING
    return (
        is_due
        and TaskState.ASSIGNED <= task.status.state < TaskState.STARTING
        and is_silent_node(view, task.node_id)
        and may_start_slowly(view, task)
    )


def _entry(view: View, service: Service, task: Task, node: NodeID) -> Migration:
    app, name = app_of(service.spec.labels), service.spec.name
    start = first_start_of(view, service.spec) or FirstStart()
    is_import = start.has_new_data and has_data(view, service) and not is_job(service.spec)
    needed = () if is_import else all_dependencies(stored_dependencies(view, app), name)
    data = data_names(view, (service, *filter(None, map(view.service_named, needed))))
    return Migration(
        service=name,
        service_id=task.service_id,
        task=task.id,
        node=node,
        image=image_content(task.service_spec),
        place=data_place(view, task),
        began_at=task.created_at,
        data=tuple(sorted(data or data_names(view, view.services_of_app(app)))),
        is_import=is_import,
        is_job=is_job(service.spec),
        restore=_last_restore(view, app)[0],
    )


def finished_migrations(view: View, app: str) -> list[Migration]:
    """Return the recorded starts whose tasks have become ready."""
    return [entry for entry in stored_migrations(view, app) if _has_finished(view, entry)]


def _has_finished(view: View, entry: Migration) -> bool:
    """A task that is told to stop no longer waits for its port, so `RUNNING` shows nothing."""
    if (task := view.task(entry.task)) is None or not _is_ready(task):
        return False
    return task.wanted or not entry.is_interrupted or has_health_check(task.service_spec)


def _is_ready(task: Task) -> bool:
    """A job's work is done only when it has completed."""
    done = TaskState.COMPLETE if is_job(task.service_spec) else TaskState.RUNNING
    return task.status.state is done


def migrations_of(view: View, app: str) -> list[Migration]:
    """Return the recorded starts that go on or were interrupted, as they stand now."""
    entries = (_with_data(view, app, entry) for entry in stored_migrations(view, app))
    return list(filter(None, (_with_task(view, entry) for entry in entries if entry)))


def _with_task(view: View, entry: Migration) -> Migration | None:
    """Return None if the task was ready, has exited by itself, or has never started.

    An accepted interruption ends once it no longer forbids a rollback.
    """
    task = view.task(entry.task)
    if _has_finished(view, entry):
        return None
    if entry.is_unconfirmed:
        if task is not None and _has_run(task):
            entry = replace(entry, is_unconfirmed=False)
        elif (
            task is None or task.ended or (task.wanted and not is_silent_node(view, entry.node))
        ):
            return None
    if task is None and entry.has_exited and not entry.is_interrupted:
        return None
    if task is not None and not entry.is_interrupted:
        if ended_by_itself(task) and not _was_killed(task):
            return _after_exit(view, entry, task)
        if task.wanted and not task.ended:
            is_working = awaits_readiness(task) or is_job(task.service_spec)
            is_working &= shows_signs(task) or not needs_signs(view, task)
            return entry if entry.is_unconfirmed or is_working else None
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
        if _is_ready(other) and data_place(view, other) == entry.place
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
        (
            is_up(task)
            and not is_job(task.service_spec)
            and (task.id != entry.task or _has_finished(view, entry))
            and not is_on_down_node(view, task)
            and data_place(view, task) == entry.place
        )
        or (
            task.created_at >= entry.began_at
            and ended_by_itself(task)
            and not start_error(task)
        )
        for task in view.tasks_of_service(service.id)
        if image_content(task.service_spec) == image
    )


def _with_data(view: View, app: str, entry: Migration) -> Migration | None:
    """Return None if the data was restored or removed.

    A restore of the whole app counts even if some data has no backup, as a cache may not.
    """
    run, restored = _last_restore(view, app)
    if run != entry.restore and writes_to(entry, restored):
        entry = without_volumes(entry, restored)
        if not (entry.data and _has_left_data(view, app, entry)):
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
    return None if is_gone and not _awaits_removed_node(view, entry) else entry


def _has_left_data(view: View, app: str, entry: Migration) -> bool:
    """Whether the last restore is of chosen volumes, or has not replaced one of the entry's."""
    restore, check = view.keyed(AppRestore, app), view.keyed(RestoreCheck, app)
    if restore is None:
        return False
    is_partial = check is not None and check.run == restore.run and check.is_partial
    return is_partial or writes_to(entry, [volume.volume for volume in restore.pending])


def _awaits_removed_node(view: View, entry: Migration) -> bool:
    """A removed node reports nothing, but it can come back until a service gives it up."""
    return any(
        view.node(claim.node_id) is None
        and view.service_named(claim.service) is not None
        and writes_to(entry, [claim.volume])
        and not is_data_gone(view, claim)
        for claim in view.all_keyed(VolumeClaim)
    )


def without_volumes(entry: Migration, restored: Collection[str]) -> Migration:
    """Return the entry with only the data that these restored volumes do not replace."""
    left = (name for name in entry.data if not any(may_be_same(v, name) for v in restored))
    return replace(entry, data=tuple(left))


def _last_restore(view: View, app: str) -> tuple[str, list[str]]:
    """Return the app's last restore and the volumes that it has replaced, if there are any."""
    if (restore := view.keyed(AppRestore, app)) is None:
        return "", []
    volumes = [volume.volume for volume in restore.volumes if volume.is_done]
    return restore.run if volumes else "", volumes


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
        is_in_doubt = not entry.has_exited and is_silent_node(view, entry.node)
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
