"""Brings one recorded run up to date with its tasks. Pure."""

from collections.abc import Sequence

from msgspec.structs import replace

from manager.state.view import View, creation_order, is_stopped
from shoal.model.apps.job_history import JobRun, RunState, RunTask
from shoal.model.apps.lifecycle import is_one_off
from shoal.model.objects import Service, Task
from shoal.model.states import TaskState
from shoal.model.stored_causes import EXITS, ended_with_host, parse_cause

KEPT_TASKS = 10
REASON_LENGTH = 200
_WORST_FIRST = (
    *(RunState.RUNNING, RunState.WAITING, RunState.FAILED),
    *(RunState.UNKNOWN, RunState.INTERRUPTED, RunState.SUCCEEDED),
)


def is_current(service: Service | None, run: JobRun) -> bool:
    """Whether a run is its service's present iteration, which may get further tasks."""
    status = service.job_status if service is not None else None
    return status is not None and status.iteration == run.iteration


def updated_run(view: View, run: JobRun) -> JobRun:
    """Return the run as its tasks show it. What deleted tasks have shown stays."""
    if run.service_id is None:
        return run
    service = view.service(run.service_id)
    is_open = run.state.is_open or any(task.state.is_open for task in run.tasks)
    if not (is_open or is_current(service, run)):
        return run
    tasks = _merged_tasks(view, service, run)
    if not tasks:
        may_start = service and is_current(service, run) and not is_stopped(view, service)
        return replace(run, state=RunState.WAITING if may_start else RunState.SKIPPED)
    last_of_slots = {task.slot or task.node_id: task for task in tasks}.values()
    state = min((task.state for task in last_of_slots), key=_WORST_FIRST.index)
    ends = [task.ended_at for task in tasks if task.ended_at is not None]
    ranked = sorted(tasks[:-1], key=lambda task: task.state is not RunState.SUCCEEDED)
    kept_ids = {task.id for task in (*ranked, tasks[-1])[-KEPT_TASKS:]}
    return replace(
        run,
        state=state,
        ended_at=None if state.is_open else max(ends, default=None),
        tasks=tuple(task for task in tasks if task.id in kept_ids),
        has_more_tasks=run.has_more_tasks or len(tasks) > KEPT_TASKS,
    )


def _merged_tasks(view: View, service: Service | None, run: JobRun) -> Sequence[RunTask]:
    """Return the recorded tasks that were deleted, and then those in the store."""
    recorded = {task.id: task for task in run.tasks}
    stored = [
        task
        for task in (view.tasks_of_service(run.service_id) if run.service_id else ())
        if task.job_iteration == run.iteration
    ]
    is_replaced = service is not None and not is_current(service, run)
    present = {
        task.id: _observed(view, task, recorded.get(task.id), is_replaced=is_replaced)
        for task in sorted(stored, key=creation_order)
    }
    return [
        *(_deleted(task) for task in run.tasks if task.id not in present),
        *present.values(),
    ]


def _deleted(task: RunTask) -> RunTask:
    if not task.state.is_open:
        return task
    return replace(task, state=RunState.UNKNOWN, reason="its end was not recorded")


def _observed(view: View, task: Task, before: RunTask | None, *, is_replaced: bool) -> RunTask:
    if before is not None and not before.state.is_open:
        return before
    state, status = _state_of(task), task.status
    node = view.node(task.node_id) if task.node_id is not None else None
    began_at = task.start_after or task.created_at
    if before is not None and before.state is RunState.RUNNING:
        began_at = before.began_at
    elif state is RunState.RUNNING:
        began_at = status.timestamp
    ended_at = status.timestamp if task.ended else task.updated_at
    reason = _error(task)
    if state is RunState.INTERRUPTED and not reason:
        if is_replaced:
            reason = "a new run replaced it"
        elif not task.wanted:
            reason = task.reason
    earlier_node = before.node if before else ""
    return RunTask(
        id=task.id,
        slot=task.slot,
        node_id=task.node_id,
        node=node.name if node is not None else earlier_node,
        state=state,
        began_at=began_at if state.is_open else min(began_at, ended_at),
        ended_at=None if state.is_open or state is RunState.UNKNOWN else ended_at,
        exit_code=_exit_code(task, state),
        reason=reason if len(reason) <= REASON_LENGTH else f"{reason[: REASON_LENGTH - 1]}…",
        has_log=bool(status.container and status.container.container_id),
    )


def _error(task: Task) -> str:
    """A node's error at the start of a one-off task may quote a secret of its command line."""
    error, state = task.status.err, task.status.state
    is_from_node = bool(error) and state > TaskState.ASSIGNED
    if not (is_from_node and is_one_off(task.service_spec.labels)):
        return error
    if parse_cause(error).kind in EXITS or ended_with_host(error):
        return error
    return "it could not be started" if _state_of(task) is RunState.FAILED else ""


def _exit_code(task: Task, state: RunState) -> int | None:
    if state is RunState.SUCCEEDED:
        return 0
    status = task.status
    code = status.container.exit_code if status.container else 0
    has_exited = state is RunState.FAILED or status.state is TaskState.SHUTDOWN
    return code if code and has_exited else None


def _state_of(task: Task) -> RunState:
    state = task.status.state
    if state is TaskState.COMPLETE:
        return RunState.SUCCEEDED
    if state is TaskState.ORPHANED:
        return RunState.UNKNOWN
    if state in (TaskState.FAILED, TaskState.REJECTED):
        return RunState.INTERRUPTED if ended_with_host(task.status.err) else RunState.FAILED
    if task.ended or (state < TaskState.ASSIGNED and not task.wanted):
        return RunState.INTERRUPTED
    return RunState.RUNNING if state is TaskState.RUNNING else RunState.WAITING
