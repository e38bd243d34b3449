"""The task reaper: deletes old tasks, unused spec versions, replaced secrets and configs. Pure.

The task history limit is per slot (per node for global services), also for jobs, and includes
the slot's active task. If the restart policy has `max_attempts`, enough ended tasks are kept to
count them. A job's earlier runs are history; its current run keeps its completions. A global
service's history on a removed node goes after a day.

`decide` is keyed by service; `orphan_tasks`, keyed by node, marks tasks that no
agent will report again; `replaced_secret_or_config` is keyed by the secret's or config's id,
`removed_app` by the app's name.
"""

from collections.abc import Iterable, Sequence
from datetime import datetime, timedelta

import msgspec

from manager.orchestration.tasks.new_tasks import iteration_of
from manager.orchestration.tasks.readiness import update_state
from manager.orchestration.tasks.slots import by_slot, last_task, slot_key_of
from manager.state.app_policies.container_data import is_checked
from manager.state.app_policies.kept_files import (
    has_files,
    last_holder,
    last_with_files,
    passes_files,
)
from manager.state.app_policies.restart_policy import ended_by_itself
from manager.state.keyed_kinds import APP_HISTORY, records_of
from manager.state.slot_marks import stays_ended
from manager.state.start_failures import SPARE_TRIES, start_error
from manager.state.view import View
from shoal.model.apps.versions import ENGINE_API, AppVersion, app_of
from shoal.model.changes import NOTHING, Decision, Delete, Group, Update
from shoal.model.defaults import history_limit, restart_rule, secret_and_config_ids
from shoal.model.ids import ConfigID, IdSource, NodeID, SecretID, ServiceID
from shoal.model.objects import Service, Task, TaskStatus
from shoal.model.states import NodeState, TaskState, UpdateState

KEPT_SPECS = 10
"""How many recent specs of a service are kept for rollbacks, even without tasks."""
HISTORY_BATCH = 50
"""How many old tasks of a slot one decision deletes. Their deletion wakes the decider again."""
ORPHANED_AFTER = timedelta(hours=24)
KEPT_STACKS = 50
"""How many removed apps from `docker stack deploy` keep their history."""
CHECK_INTERVAL = timedelta(seconds=10)
"""How often to check a replaced secret or config that only outdated tasks still use. Their exit
does not wake the decider.
"""


def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Delete a service's removed tasks that stopped, old history and unused spec versions."""
    del ids
    service_id = ServiceID(key)
    service = view.service(service_id)
    tasks = view.tasks_of_service(service_id)
    deletable = {task.id: task for task in tasks if _is_deletable(view, task)}
    expiries: list[datetime] = []
    if service is not None:
        limit = history_limit(view.cluster())
        for slot in by_slot(tasks).values():
            for task in _history(view, slot, service, limit):
                deletable[task.id] = task
        for task in _history_of_removed_nodes(view, tasks, service) if limit >= 0 else ():
            if now < (expiry := task.updated_at + ORPHANED_AFTER):
                expiries.append(expiry)
            else:
                deletable[task.id] = task
    groups = [
        Group((Delete(task),), reason="the task is over")
        for _, task in sorted(deletable.items())
    ]
    used = {task.spec_version for task in tasks if task.id not in deletable}
    for version in view.versions_of_service(service_id):
        recent = service is not None and version.number > service.spec_version - KEPT_SPECS
        if version.number not in used and not recent:
            groups.append(Group((Delete(version),), reason="no task has this spec"))
    return Decision(groups=tuple(groups), wake_at=min(expiries, default=None))


def _is_deletable(view: View, task: Task) -> bool:
    """Whether a stopped task was never assigned, or is removed and has ended."""
    if task.wanted:
        return False
    if task.status.state < TaskState.ASSIGNED:
        return not _keeps_slot_finished(view, task)
    gone = task.node_id is None or view.node(task.node_id) is None
    return task.desired_state is TaskState.REMOVE and (task.ended or gone)


def _keeps_slot_finished(view: View, task: Task) -> bool:
    """Whether a job's slot would look new without this task, and be filled again."""
    service = view.service(task.service_id) if stays_ended(task) else None
    if service is None or task.job_iteration != iteration_of(service):
        return False
    slot = by_slot(view.tasks_of_service(service.id))[slot_key_of(task)]
    return last_task(slot) is task


def _history(view: View, slot: Sequence[Task], service: Service, limit: int) -> Iterable[Task]:
    """Return the slot's oldest ended tasks beyond the limit.

    A finished slot keeps its last task, or the slot would look new and be filled again. A
    replacement that failed beside an active task is kept too, or it would be retried
    immediately. So are the task whose container has the slot's files outside volumes, the last
    one that may have left some, and during an update the slot's first try, or each later one
    would look like the first.
    """
    if limit < 0 or len(slot) <= limit:
        return ()
    attempts = restart_rule(service.spec).max_attempts
    keep = max(limit, attempts + 1) if attempts else limit
    run = iteration_of(service)
    ended = [task for task in slot if _is_history(task, run)]
    living = len(slot) - len(ended)
    keeps_last = not living or (not slot[-1].wanted and ended_by_itself(slot[-1]))
    room = max(keep - living, int(keeps_last))
    if app_of(service.spec.labels) and ended and start_error(ended[-1]):
        room = max(room, SPARE_TRIES + 1)  # they record which nodes were tried
    surplus = max(len(ended) - room, 0)
    kept = [last_holder(slot), _first_try(slot, service)]
    if is_checked(view, service.spec):
        left = [task for task in ended if has_files(task) and passes_files(task, service.spec)]
        kept += [last_with_files(view, slot), *left[-1:]]
    return [task for task in ended[: min(surplus, HISTORY_BATCH)] if task not in kept]


def _first_try(slot: Sequence[Task], service: Service) -> Task | None:
    if update_state(service) is not UpdateState.UPDATING:
        return None
    return next((task for task in slot if task.spec_version == service.spec_version), None)


def _history_of_removed_nodes(
    view: View, tasks: Iterable[Task], service: Service
) -> Iterable[Task]:
    """Return a global service's ended tasks that no later task will displace."""
    return (
        task
        for task in tasks
        if not task.slot and task.node_id is not None and view.node(task.node_id) is None
        if _is_history(task, iteration_of(service))
    )


def _is_history(task: Task, current_run: int | None) -> bool:
    """Whether the task is over. A job's completed task stays wanted, so its run decides."""
    if current_run is not None and task.status.state is TaskState.COMPLETE:
        return task.job_iteration != current_run
    return task.ended and not task.wanted


def orphan_tasks(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Mark the tasks of a node that was removed, or down for a day, as ORPHANED.

    Records of containers that users attached to its networks are deleted when the node is
    removed.
    """
    del ids
    node_id = NodeID(key)
    node = view.node(node_id)
    if node is not None:
        if node.state is not NodeState.DOWN or node.down_since is None:
            return NOTHING
        if now < node.down_since + ORPHANED_AFTER:
            return Decision(wake_at=node.down_since + ORPHANED_AFTER)
    why = "its node was removed" if node is None else "its node has been down for a day"
    groups: list[Group] = []
    for task in view.tasks_of_node(node_id):
        if task.attached is None:
            if not task.ended:
                groups.append(Group((Update(_orphaned(task, why, now)),), reason=why))
        elif node is None:
            groups.append(Group((Delete(task),), reason=why))
    return Decision(groups=tuple(groups)) if groups else NOTHING


def replaced_secret_or_config(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Delete a replaced secret or config that no service spec, rollback or task needs."""
    del ids
    found = view.secret(SecretID(key)) or view.config(ConfigID(key))
    if found is None or not found.replaced:
        return NOTHING
    # `docker stack rm` removes the current secrets, and its users expect the others to go too.
    kept = (
        spec
        for version in view.all_keyed(AppVersion)
        if version.source != ENGINE_API or view.services_of_app(version.app)
        for spec in version.services.values()
    )
    if any(key in secret_and_config_ids(spec.task_template) for spec in kept):
        return NOTHING
    for service in view.services():
        specs = [spec for spec in (service.spec, service.previous_spec) if spec is not None]
        if any(key in secret_and_config_ids(spec.task_template) for spec in specs):
            return NOTHING
        tasks = view.tasks_of_service(service.id)
        if any(not task.ended and key in secret_and_config_ids(task.spec) for task in tasks):
            return Decision(wake_at=now + CHECK_INTERVAL)
    return Decision(groups=(Group((Delete(found),), reason="it was replaced"),))


def removed_app(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Delete records of apps that are gone, and the history of the oldest removed stacks.

    An app without services keeps its history until `shoal app rm`. Users of `docker stack`
    never run that, so only the newest of their stacks keep theirs.
    """
    del now, ids
    if view.services_of_app(key):
        return NOTHING
    if not view.all_keyed(AppVersion, key):
        changes = tuple(map(Delete, records_of(view, APP_HISTORY, key)))
        return Decision(groups=(Group(changes, "the app was removed"),)) if changes else NOTHING
    histories: dict[str, list[AppVersion]] = {}
    for version in view.all_keyed(AppVersion):
        if not view.services_of_app(version.app):
            histories.setdefault(version.app, []).append(version)
    stacks = [
        versions
        for versions in histories.values()
        if all(version.source == ENGINE_API for version in versions)
    ]
    stacks.sort(key=lambda old: (old[0].app == key, max(version.updated_at for version in old)))
    groups = tuple(
        Group(tuple(map(Delete, versions)), "too many removed stacks")
        for versions in stacks[:-KEPT_STACKS]
    )
    return Decision(groups=groups) if groups else NOTHING


def _orphaned(task: Task, why: str, now: datetime) -> Task:
    status = msgspec.structs.replace(
        task.status, state=TaskState.ORPHANED, timestamp=now, message=why, err=why
    )
    assert isinstance(status, TaskStatus)  # noqa: S101 - narrows a type that the row's selection guarantees
    return msgspec.structs.replace(task, status=status, updated_at=now)
