"""Decides whether a service is running, has failed, or needs more time. Pure.

The orchestrators retry forever, but a deploy must finish. The caller keeps the `Watch`.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from datetime import datetime, timedelta
from typing import NamedTuple
from zlib import crc32

from msgspec.structs import replace

from manager.apps.services.alarm import Alarm
from manager.orchestration.replication.nodes import copy_on, is_down
from manager.orchestration.scheduler.replicated_volumes import replicated
from manager.orchestration.scheduler.volume_hosts import pinned_volumes
from manager.orchestration.tasks.readiness import (
    CRASHES,
    IN_PROGRESS,
    NO_NODE,
    PAUSED,
    Readiness,
    readiness_of,
    trouble_of,
    update_state,
)
from manager.orchestration.tasks.slots import awaits_reboot, slot_key_of, stopping, unreachable
from manager.orchestration.tasks.update_rules import is_completed_early
from manager.state.lifecycle.early_exits import awaited_imports, counted_exits
from manager.state.lifecycle.first_starts import is_starting_slowly
from manager.state.lifecycle.one_shots import SERVER_UPTIME, is_likely_job, is_on_probation
from manager.state.lifecycle.restarting_nodes import restarting_nodes
from manager.state.lifecycle.waiting_replicas import NOBODY, WaitingReplicas, awaits_silent_node
from manager.state.serving import is_unhealthy
from manager.state.start_failures import is_blamed_on_node, start_error
from manager.state.stop_times import stop_time
from manager.state.view import View, creation_order
from manager.state.writer_handover import grace_period_end
from shoal.model.apps.one_shot import is_one_shot
from shoal.model.canary.records import Canary, is_candidate
from shoal.model.defaults import job_schedule, update_rule
from shoal.model.ids import NetworkID, TaskID
from shoal.model.objects import Service, Task
from shoal.model.replication.records import Phase, VolumeRecord
from shoal.model.replication.reports import CopyState
from shoal.model.rollouts import Trouble, Watch
from shoal.model.run_options import run_options
from shoal.model.services.lifecycle_hooks import POST_START
from shoal.model.shutdowns import NodeShutdown
from shoal.model.states import TaskState
from shoal.model.stored_causes import CLOSED_PORTS, NO_ROOM, Why, parse_cause

NO_ROOM_WAIT = timedelta(seconds=15)
ERROR_WAIT = timedelta(seconds=60)
"""How long an agent may keep retrying, such as during a registry outage."""
PORT_WAITS = {Why.OTHER_ADDRESS: timedelta(seconds=15), Why.OTHER_PORT: timedelta(minutes=2)}
"""How long a routed port may stay closed, by cause; otherwise the update deadline applies."""
COPY_WAIT = timedelta(minutes=15)
"""How long nodes may work on the copies of a replicated volume that a task waits for."""
SETUP_WAIT = timedelta(seconds=60)
"""How long a likely job gets to exit. After the deploy, it would be restarted instead."""
HOOK_WAIT = timedelta(minutes=10)
"""Extra time beyond the update deadline for hooks, which have no timeout of their own."""
NOTE_INTERVAL = timedelta(seconds=5)
"""Progress enters a `Watch` at most this often, since each change of it is a store write.
It has the time that the task reported, so a slow clock can shorten a timeout by this much."""
_EXITED = (TaskState.FAILED, TaskState.REJECTED, TaskState.COMPLETE)


class Look(NamedTuple):
    """`is_settled`: all tasks have completed, or have run for the update's monitor period."""

    watch: Watch
    tasks: Readiness
    is_settled: bool


def new_watch(view: View, service: Service, now: datetime, before: int | None = None) -> Watch:
    """Begin to watch a service. A late watch gets the `spec_version` `before` the write."""
    last = service.spec_version if before is None else before
    tasks = [task for task in view.tasks_of_service(service.id) if task.spec_version <= last]
    exited = (task for task in tasks if task.status.state in _EXITED)
    stop_times = (stop_time(view, task.service_spec) for task in tasks if not task.ended)
    return Watch(
        old=tuple(t.id for t in exited if t.job_iteration is None or t.status.err),
        stop_seconds=max(stop_times, default=timedelta()).total_seconds(),
        progress_at=now,
        noted_at=now,
    )


def look_at(  # noqa: PLR0913 - the last three are keywords, for deploys only
    view: View,
    service: Service,
    watch: Watch,
    alarm: Alarm,
    timeout: timedelta,
    *,
    awaits_owner: bool = False,
    room_is_coming: bool = False,
    waiting: WaitingReplicas = NOBODY,
) -> Look:
    """Evaluate the service's current state.

    The timeout is paused while a sidecar `awaits_owner`, and while a task lacks memory or an
    IP address that other updates will free (`room_is_coming`). The `waiting` replicas need not
    run.
    """
    tasks, now = readiness_of(view, service).without(waiting), alarm.now
    known = {*watch.old, *(task for task, _ in watch.crashes)}
    if crashed := [task for task in tasks.crashed if task.id not in known]:
        crashes = _with_crashes(view, service, watch, crashed)
        watch = replace(
            watch, crashes=crashes, suspect=blaming(view, crashed[-1]), ready_at=None
        )
    blocked = tasks.blocked
    copies = _busy_copies(view, blocked) if blocked else []
    is_ahead = any(task.reported_at > now for task in tasks.running)
    ready_at = watch.ready_at or (now if is_ahead else None)
    watch = replace(
        watch,
        ready_at=ready_at if tasks.is_ready else None,
        copying_since=(watch.copying_since or now) if copies else None,
    )
    if _is_settled(view, service, tasks, watch, alarm, timeout):
        return Look(replace(watch, trouble=None), tasks, is_settled=True)
    is_paused = (
        awaits_owner
        or (
            blocked
            and lacks_room(blocked)
            and (room_is_coming or awaits_candidate(view, blocked))
        )
        or (not timeout and _is_excused(view, service, tasks, watch, alarm))
    )
    since = None if is_paused else min(watch.progress_at or now, now)
    watch = _with_progress(view, tasks, replace(watch, progress_at=since), alarm, timeout)
    trouble = _failure(view, service, tasks, watch) or _stall(
        view, service, tasks, watch, alarm, timeout
    )
    return Look(replace(watch, trouble=trouble), tasks, is_settled=False)


def without_paused_update(service: Service) -> Service:
    """Return the service to watch after a restore: its update has failed on other data."""
    return replace(service, update_status=None) if update_state(service) in PAUSED else service


def blaming(view: View, task: Task, message: str = "") -> Trouble:
    """Return the trouble that a task shows. It outlasts the task."""
    is_placed = task.status.state > TaskState.PENDING
    node = view.node(task.node_id) if task.node_id and is_placed else None
    return Trouble(message or trouble_of(task), task.id, task.name, node.name if node else "")


def cause_of(
    view: View, service: Service, watch: Watch, coming: Sequence[Task] = ()
) -> Trouble:
    """Explain why the updater paused or rolled back the update."""
    ended = [
        task
        for task in view.tasks_of_service(service.id)
        if task.id not in watch.old
        and task.status.state in _EXITED
        and not is_blamed_on_node(view, task)
    ]
    ended += filter(is_unhealthy, view.tasks_of_service(service.id))
    if suspects := ended or (() if watch.crashes else coming):
        return blaming(view, max(suspects, key=creation_order))
    return watch.suspect or Trouble("its update was stopped")


def node_faults(view: View, look: Look) -> dict[str, str]:
    """Return why nodes could not start tasks during the watch, by node name."""
    return {
        node.name: start_error(task)
        for task in look.tasks.retried
        if task.id not in look.watch.old and task.node_id and (node := view.node(task.node_id))
    }


def _with_crashes(
    view: View, service: Service, watch: Watch, crashed: Sequence[Task]
) -> tuple[tuple[TaskID, str], ...]:
    """Add exits to a watch. One that does not count has no slot, and goes with its task."""
    counted = {task.id for task in counted_exits(view, service, crashed)}
    kept = ((task, slot) for task, slot in watch.crashes if slot or view.task(task))
    added = ((t.id, str(slot_key_of(t)) if t.id in counted else "") for t in crashed)
    return (*kept, *added)


def _is_settled(
    view: View,
    service: Service,
    tasks: Readiness,
    watch: Watch,
    alarm: Alarm,
    timeout: timedelta,
) -> bool:
    if job_schedule(service.spec):
        return True
    if not tasks.is_ready or update_state(service) in (*IN_PROGRESS, *PAUSED):
        return False
    rule = update_rule(service.spec)
    monitor = rule.monitor
    if is_completed_early(service):
        monitor = timedelta()
    elif is_likely_job(view, service, alarm.now):
        monitor = max(monitor, min(SETUP_WAIT, timeout or rule.deadline))
    starts = (min(task.reported_at, watch.ready_at or alarm.now) for task in tasks.running)
    return not tasks.running or alarm.reached(max(starts) + monitor)


def _with_progress(
    view: View, tasks: Readiness, watch: Watch, alarm: Alarm, timeout: timedelta
) -> Watch:
    """Note the tasks that have reached a state for the first time in their slots."""
    states = {crc32(state.encode()): task for task in tasks.coming for state in _states(task)}
    moved = [states[state] for state in states.keys() - watch.seen]
    moved += (*tasks.running, *tasks.completed) if tasks.ready > watch.ready else ()
    suspect = watch.suspect
    if not watch.crashes:
        suspect = blaming(view, max(tasks.coming, key=creation_order)) if tasks.coming else None
    now, interval = alarm.now, min(NOTE_INTERVAL, timeout / 4 or NOTE_INTERVAL)
    last = min(watch.noted_at, watch.progress_at or now) if moved else watch.noted_at
    if not ((moved or suspect != watch.suspect) and alarm.reached(last + interval)):
        return watch
    if moved and watch.progress_at is not None:
        reported = max(watch.progress_at, now - interval, *(task.reported_at for task in moved))
        watch = replace(watch, progress_at=min(reported, now))
    kept = 4 * max(tasks.desired, len(states))  # each figure of a pull is a state
    seen = (*(state for state in watch.seen if state not in states), *states)[-kept:]
    ready = max(tasks.ready, watch.ready)
    return replace(watch, ready=ready, seen=seen, suspect=suspect, noted_at=now)


def _states(task: Task) -> Iterator[str]:
    """Yield what counts as progress: a slot's first task, and each state without an error."""
    yield (slot := str(slot_key_of(task)))
    kind = parse_cause(task.status.err).kind
    if (port := kind if kind in CLOSED_PORTS else None) or not task.status.err:
        yield f"{slot} {task.status.state} {task.status.message} {port}"


def _failure(view: View, service: Service, tasks: Readiness, watch: Watch) -> Trouble | None:
    if update_state(service) in PAUSED:
        return cause_of(view, service, watch, tasks.coming)
    if tasks.given_up:
        return blaming(view, tasks.given_up[0])
    ends = Counter(slot for _, slot in watch.crashes if slot)
    for identity, slot in reversed(watch.crashes):
        if ends[slot] >= CRASHES and (task := view.task(identity)):
            return blaming(view, task, f"{trouble_of(task)} ({ends[slot]} times)")
    return None


def _stall(
    view: View,
    service: Service,
    tasks: Readiness,
    watch: Watch,
    alarm: Alarm,
    timeout: timedelta,
) -> Trouble | None:
    if (since := watch.progress_at) is None:
        return None
    if tasks.lacks_nodes:
        return Trouble(NO_NODE) if alarm.expired(since, timeout or NO_ROOM_WAIT) else None
    if (blocked := tasks.blocked) is not None:
        limit = timeout or _time_to_unblock(view, service, blocked)
        return blaming(view, blocked) if alarm.expired(since, limit) else None
    rule = update_rule(service.spec)
    to_stop = max(stop_time(view, service.spec), timedelta(seconds=watch.stop_seconds))
    limit = timeout or rule.deadline + to_stop
    limit += rule.delay + (rule.monitor if tasks.is_ready else timedelta())
    runs = [task for task in tasks.coming if task.status.state is TaskState.RUNNING]
    was_converted = is_one_shot(service.spec) and is_on_probation(view, service)
    if runs and was_converted and not timeout and alarm.expired(since, SERVER_UPTIME):
        why = (
            "it became a job when it exited with status 0, and now runs on; add restart:"
            " unless-stopped, or give it more time with --timeout"
        )
        return blaming(view, runs[0], why)
    # A health check has its own timeout, and a running job has none.
    if not timeout and any(task.status.state >= TaskState.STARTING for task in tasks.coming):
        starting = [task for task in tasks.coming if task.status.state is TaskState.STARTING]
        has_hooks = starting and POST_START in run_options(service.spec.labels)
        if not (has_hooks and alarm.expired(since, limit + HOOK_WAIT)):
            return None
        why = "its post_start hooks have not ended, or it is not healthy yet"
        return blaming(view, starting[0], f"{why}; --timeout gives it more time")
    if not alarm.expired(since, limit):
        return None
    seconds = f"{limit.total_seconds():.0f}"
    found = (
        blaming(view, tasks.coming[0]) if tasks.coming and not watch.crashes else watch.suspect
    )
    if found is None:
        return Trouble(f"no progress for {seconds} s")
    return replace(
        found, message=Why.NO_PROGRESS(seconds, inner=parse_cause(found.message)).text
    )


def _awaits_import(view: View, service: Service, alarm: Alarm) -> bool:
    """Whether a dependency is importing, and has not missed a user's deadline."""
    return any(
        not (rule := update_rule(task.service_spec)).strict
        or not alarm.reached(task.created_at + rule.deadline)
        for task in awaited_imports(view, service)
    )


def _is_excused(
    view: View, service: Service, tasks: Readiness, watch: Watch, alarm: Alarm
) -> bool:
    """Whether the tasks wait for something that has a limit of its own, or must have none."""
    if not update_rule(service.spec).strict and (
        any(is_starting_slowly(view, task) for task in tasks.coming)
        or (watch.crashes and _awaits_import(view, service, alarm))
    ):
        return True
    if tasks.lacks_nodes:
        # The node returns, or counts as lost.
        return bool(view.all_keyed(NodeShutdown) or restarting_nodes(view))
    if any(not alarm.reached(grace_period_end(view, task)) for task in tasks.coming):
        return True
    if (blocked := tasks.blocked) is None:
        return False
    if awaits_reboot(blocked) or parse_cause(blocked.status.err).kind is Why.VOLUME_HELD:
        return True  # the node returns, or a restore loads its data
    if awaits_silent_node(view, blocked):
        return True
    is_faulty = any(  # the leader tries other nodes first
        is_down(view, node)
        or ((copy := copy_on(view, node, record)) and copy.state is CopyState.FAILED)
        for record in _busy_copies(view, blocked)
        for node in record.copies
    )
    since, limit = watch.copying_since, ERROR_WAIT if is_faulty else COPY_WAIT
    return since is not None and not alarm.expired(since, limit)


def _busy_copies(view: View, task: Task) -> list[VolumeRecord]:
    """Return the task's replicated volumes that are still being created, converted or moved."""
    is_pending = task.status.state is TaskState.PENDING
    volumes = replicated(view, pinned_volumes(view, task)) if is_pending else []
    records = (volume.record for volume in volumes)
    return [r for r in records if r.phase is not Phase.REPLICATED or r.successor is not None]


def lacks_room(task: Task) -> bool:
    """Whether the task waits for resources or an IP address that other tasks use."""
    is_unplaced = task.status.state <= TaskState.PENDING
    return is_unplaced and parse_cause(task.status.err).find(*NO_ROOM) is not None


def awaits_candidate(view: View, task: Task) -> bool:
    """Whether a canary's task on one of this task's networks is stopping, which frees room."""
    return bool(view.all_keyed(Canary)) and any(
        is_candidate(other.service_spec.labels)
        and stopping(other)
        and not unreachable(view, other)
        for attachment in task.spec.networks
        for other in view.tasks_on_network(NetworkID(attachment.target))
    )


def _time_to_unblock(view: View, service: Service, blocked: Task) -> timedelta:
    if is_starting_slowly(view, blocked):  # only a user's deadline gets here
        return update_rule(service.spec).deadline
    if (port := parse_cause(blocked.status.err).kind) in CLOSED_PORTS:
        return PORT_WAITS.get(port, update_rule(service.spec).deadline)
    if blocked.status.state > TaskState.PENDING:
        return ERROR_WAIT
    leaving = (  # they may free the port or the device that the task waits for
        stop_time(view, task.service_spec)
        for task in view.tasks_of_service(service.id)
        if stopping(task) and not unreachable(view, task)
    )
    return NO_ROOM_WAIT + max(leaving, default=timedelta())
