"""Decides whether a service works, has failed, or needs more time. Pure.

The orchestrators retry forever, but a command must finish. Everything that waits for a service
asks `verdict`, and keeps the `Watch` that it returns for the next call.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from datetime import datetime, timedelta
from zlib import crc32

from msgspec import Struct
from msgspec.structs import replace

from manager.apps.services.alarm import Alarm
from manager.apps.verdict.blame import EXITED, blaming, cause_of
from manager.apps.verdict.policy import ExitZero, Policy
from manager.apps.verdict.waits import QUIET, Wait, task_states, wait_for_start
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
    waiting_of,
)
from manager.orchestration.tasks.slots import awaits_reboot, slot_key_of, stopping, unreachable
from manager.orchestration.tasks.update_rules import rule_of
from manager.state.app_policies.begun_migrations import has_no_time_limit
from manager.state.app_policies.early_exits import awaited_imports, counted_exits
from manager.state.app_policies.job_runs import blocking_run
from manager.state.app_policies.restarting_nodes import restarting_nodes
from manager.state.app_policies.roles import SERVER_UPTIME, Kind, Sign, is_being_created, role
from manager.state.app_policies.service_data import ran_before_restore
from manager.state.app_policies.waiting_replicas import awaited_silent_node
from manager.state.serving import awaits_sidecars, count_tasks, is_wanted_and_starting
from manager.state.sidecars import network_sidecars
from manager.state.stop_times import stop_time
from manager.state.view import View, creation_order
from manager.state.writer_handover import grace_period_end
from shoal.model.apps.one_shot import may_run_once
from shoal.model.canary.records import Canary, is_candidate
from shoal.model.defaults import endpoint_of, job_schedule, update_rule
from shoal.model.ids import NetworkID, TaskID
from shoal.model.objects import Service, Task
from shoal.model.replication.records import Phase, VolumeRecord
from shoal.model.replication.reports import CopyState
from shoal.model.rollouts import Trouble, Watch
from shoal.model.run_options import run_options
from shoal.model.services.lifecycle_hooks import POST_START
from shoal.model.shutdowns import NodeShutdown
from shoal.model.states import FailureAction, TaskState, UpdateState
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
PATIENCE = timedelta(minutes=10)
"""How long a request waits for a slow start. The task has no limit, and keeps running."""
NOT_READY = f"not ready after {PATIENCE.seconds // 60} minutes"


class _Found(Struct, frozen=True, kw_only=True):
    """`detail` describes the tasks for a progress line."""

    watch: Watch
    tasks: Readiness
    detail: str


class Working(_Found, frozen=True, kw_only=True):
    """All tasks have completed, or have run for the update's monitor period."""


class Waiting(_Found, frozen=True, kw_only=True):
    """`detail` names what it waits for.

    Attributes:
        is_explained: the wait is not the usual few seconds of a start.
        advice: how a person can end the wait, if one may have to.
    """

    is_explained: bool = False
    advice: str = ""


class Failed(_Found, frozen=True, kw_only=True):
    """The wait has failed. With a `slow_task`, only the wait ends: the task may get ready."""

    trouble: Trouble
    slow_task: Task | None = None


ServiceVerdict = Working | Waiting | Failed


def new_watch(view: View, service: Service, now: datetime, before: int | None = None) -> Watch:
    """Begin to watch a service.

    If the service has been written already, `before` is its `spec_version` before that write.
    """
    last = service.spec_version if before is None else before
    tasks = [task for task in view.tasks_of_service(service.id) if task.spec_version <= last]
    exited = (task for task in tasks if task.status.state in EXITED)
    stop_times = (stop_time(view, task.service_spec) for task in tasks if not task.ended)
    return Watch(
        old=tuple(t.id for t in exited if t.job_iteration is None or t.status.err),
        stop_seconds=max(stop_times, default=timedelta()).total_seconds(),
        progress_at=now,
        noted_at=now,
    )


def verdict(
    view: View, service: Service, earlier: Watch | None, policy: Policy, alarm: Alarm
) -> ServiceVerdict:
    """Judge a service at `alarm.now`, and tell `alarm` when the verdict may change."""
    if policy.ignores_paused_update and update_state(service) in PAUSED:
        service = replace(service, update_status=None)
    tasks = readiness_of(view, service)
    if policy.excuses_absent_nodes:
        tasks = tasks.without(waiting_of(view, service, policy.may_all_wait))
    watch = _with_tasks(
        view, service, tasks, _begun(view, service, earlier, policy, alarm), alarm
    )
    detail = task_states(tasks, service)

    def failed(trouble: Trouble, slow: Task | None = None) -> Failed:
        noted = replace(watch, trouble=trouble)
        return Failed(watch=noted, tasks=tasks, detail=detail, trouble=trouble, slow_task=slow)

    if trouble := _forbidden_exit(view, service, tasks, watch, policy):
        return failed(trouble)
    if _works(view, service, tasks, watch, policy, alarm):
        return Working(watch=replace(watch, trouble=None), tasks=tasks, detail=detail)
    watch = _with_timers(view, service, tasks, watch, policy, alarm)
    if slow := _overdue_task(view, service, tasks, watch, policy, alarm):
        return failed(blaming(view, slow, f"{NOT_READY}: {trouble_of(slow)}"), slow)
    began_at = watch.began_at or alarm.now
    if trouble := _trouble(view, service, tasks, watch, policy, alarm):
        if tasks.given_up or not policy.grace or alarm.expired(began_at, policy.grace):
            return failed(trouble)
        watch = replace(_begun(view, service, None, policy, alarm), began_at=began_at)
    if policy.limit and alarm.expired(began_at, policy.limit):
        minutes = policy.limit.seconds // 60
        return failed(Trouble(f"not ready after {minutes} minutes ({detail})"))
    reason, advice = _wait(view, service, tasks, policy, alarm)
    return Waiting(
        watch=replace(watch, trouble=None),
        tasks=tasks,
        detail=f"{detail}: {reason}" if reason else detail,
        is_explained=bool(reason or tasks.blocked or _is_pulling(tasks, alarm)),
        advice=advice,
    )


def _begun(
    view: View, service: Service, watch: Watch | None, policy: Policy, alarm: Alarm
) -> Watch:
    """Return the watch, or a new one after a change of the spec, set up for the policy."""
    began_at = watch.began_at if watch is not None else None
    is_outdated = watch is not None and watch.spec_version not in (None, service.spec_version)
    if watch is None or is_outdated:
        watch = new_watch(view, service, alarm.now)
    if policy.follows_updates:
        watch = replace(watch, spec_version=service.spec_version)
    if policy.grace or policy.limit:
        watch = replace(watch, began_at=began_at or alarm.now)
    return watch


def _with_tasks(
    view: View, service: Service, tasks: Readiness, watch: Watch, alarm: Alarm
) -> Watch:
    """Note new exits, and since when the tasks are ready or wait for copies of a volume."""
    known, now = {*watch.old, *(task for task, _ in watch.crashes)}, alarm.now
    if crashed := [task for task in tasks.crashed if task.id not in known]:
        crashes = _with_crashes(view, service, watch, crashed)
        watch = replace(
            watch, crashes=crashes, suspect=blaming(view, crashed[-1]), ready_at=None
        )
    copies = _busy_copies(view, tasks.blocked) if tasks.blocked else []
    is_ahead = any(task.reported_at > now for task in tasks.running)
    ready_at = watch.ready_at or (now if is_ahead else None)
    return replace(
        watch,
        ready_at=ready_at if tasks.is_ready else None,
        copying_since=(watch.copying_since or now) if copies else None,
    )


def _with_crashes(
    view: View, service: Service, watch: Watch, crashed: Sequence[Task]
) -> tuple[tuple[TaskID, str], ...]:
    """Return the watch's exits with the new ones, as pairs of task and slot.

    An exit that does not count as a crash has an empty slot, and is dropped when its task is
    deleted.
    """
    counted = {task.id for task in counted_exits(view, service, crashed)}
    kept = ((task, slot) for task, slot in watch.crashes if slot or view.task(task))
    added = ((t.id, str(slot_key_of(t)) if t.id in counted else "") for t in crashed)
    return (*kept, *added)


# -- working ----


def _works(
    view: View, service: Service, tasks: Readiness, watch: Watch, policy: Policy, alarm: Alarm
) -> bool:
    if _awaits_exit(tasks, policy):
        return False
    is_settled = _is_settled(view, service, tasks, watch, policy, alarm)
    return is_settled or _has_enough(view, service, tasks, policy, alarm)


def _awaits_exit(tasks: Readiness, policy: Policy) -> bool:
    return policy.exit_zero is ExitZero.IS_AWAITED and bool(tasks.running)


def _is_settled(
    view: View, service: Service, tasks: Readiness, watch: Watch, policy: Policy, alarm: Alarm
) -> bool:
    if job_schedule(service.spec):
        return True
    if not tasks.is_ready or update_state(service) in (*IN_PROGRESS, *PAUSED):
        return False
    if _old_task_serves(view, tasks):
        return False
    if not (policy.monitors and tasks.running):
        return True
    starts = (min(task.reported_at, watch.ready_at or alarm.now) for task in tasks.running)
    return alarm.reached(max(starts) + _monitor_period(view, service, policy, alarm.now))


def _old_task_serves(view: View, tasks: Readiness) -> bool:
    """Whether an old task still gets the requests, because the new sidecars are not ready.

    The update counts as complete before that.
    """
    return any(awaits_sidecars(view, task) for task in tasks.running)


def _monitor_period(view: View, service: Service, policy: Policy, now: datetime) -> timedelta:
    rule = update_rule(service.spec)
    if _may_be_setup(view, service, now):
        return max(rule.monitor, min(SETUP_WAIT, policy.timeout or rule.deadline))
    return rule.monitor


def _may_be_setup(view: View, service: Service, now: datetime) -> bool:
    if not may_run_once(service.spec) or endpoint_of(service.spec).ports:
        return False
    if not is_being_created(view, service, now):
        return False
    found = role(view, service)
    return found.has_job_name and found.reason is not Sign.LISTENS


def _has_enough(
    view: View, service: Service, tasks: Readiness, policy: Policy, alarm: Alarm
) -> bool:
    """Whether enough tasks of any spec run while an update is in progress or paused.

    Once a task of the new spec has crashed, the others count only after the monitor period.
    """
    if not policy.counts_old_tasks or update_state(service) not in (*IN_PROGRESS, *PAUSED):
        return False
    counts, monitor = count_tasks(view, service), update_rule(service.spec).monitor
    ages = (abs(alarm.now - task.reported_at) for task in tasks.running)  # a clock may be ahead
    doubtful = sum(age < monitor for age in ages) if tasks.crashed else 0
    return counts.running - doubtful >= counts.desired


# -- waiting ----


def _wait(view: View, service: Service, tasks: Readiness, policy: Policy, alarm: Alarm) -> Wait:
    """Return the reason of a long wait, where the states of the tasks do not show it."""
    if tasks.lacks_nodes:
        return Wait(f"waiting for a node: {NO_NODE}")
    if tasks.coming:
        task = tasks.blocked or tasks.coming[0]
        is_long = task.status.err or alarm.now >= task.created_at + QUIET
        limit = policy.timeout or _time_to_unblock(view, service, task)
        return wait_for_start(view, task, limit) if is_long else Wait()
    if _awaits_exit(tasks, policy):
        return Wait("waiting for it to exit")
    if _old_task_serves(view, tasks):
        return Wait("waiting for its sidecars to be ready; the old task serves until then")
    if (
        tasks.is_ready
        and (monitor := _monitor_period(view, service, policy, alarm.now)) > QUIET
    ):
        seconds = f"{monitor.total_seconds():.0f} s"
        if _may_be_setup(view, service, alarm.now):
            return Wait(f"waiting up to {seconds} for it to exit, as it is named like a job")
        return Wait(f"waiting until its tasks have run for {seconds} (update_config.monitor)")
    if update_state(service) in IN_PROGRESS and (delay := rule_of(service).delay) > QUIET:
        seconds = f"{delay.total_seconds():.0f} s"
        return Wait(f"waiting {seconds} after each task (update_config.delay)")
    return Wait()


def _is_pulling(tasks: Readiness, alarm: Alarm) -> bool:
    preparing = (task for task in tasks.coming if task.status.state is TaskState.PREPARING)
    return any(alarm.now >= task.created_at + QUIET for task in preparing)


def slow_task_of(view: View, service: Service) -> Task | None:
    """Return a task that may be migrating data or waits to do so. Prefer one with an error."""
    slow = (t for t in view.tasks_of_service(service.id) if has_no_time_limit(view, t))
    return min(slow, key=lambda task: (not task.status.err, task.id), default=None)


def _awaited_slow_task(view: View, service: Service, tasks: Readiness) -> Task | None:
    """Return the service's slow task, or a slow dependency that explains its exits."""
    imports = awaited_imports(view, service) if tasks.crashed else ()
    late_first = sorted(imports, key=lambda task: (not task.status.err, task.id))
    return slow_task_of(view, service) or next(iter(late_first), None)


def _with_timers(
    view: View, service: Service, tasks: Readiness, watch: Watch, policy: Policy, alarm: Alarm
) -> Watch:
    """Pause the timeout while the wait is excused, and restart it after progress."""
    blocked, now = tasks.blocked, alarm.now
    is_paused = (
        policy.awaits_owner
        or (
            blocked
            and lacks_room(blocked)
            and (policy.room_is_coming or awaits_candidate(view, blocked))
        )
        or (not policy.timeout and _is_excused(view, service, tasks, watch, alarm))
    )
    if policy.leaves_slow_start and _awaited_slow_task(view, service, tasks):
        watch = replace(watch, slow_since=watch.slow_since or now)
    since = None if is_paused else min(watch.progress_at or now, now)
    return _with_progress(view, tasks, replace(watch, progress_at=since), alarm, policy.timeout)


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
    """Whether the timeout pauses: the tasks' wait has its own limit, or must have none."""
    if not update_rule(service.spec).strict and (
        any(has_no_time_limit(view, task) for task in tasks.coming)
        or (watch.crashes and _awaits_import(view, service, alarm))
    ):
        return True
    if tasks.lacks_nodes:
        # The node returns, or counts as lost.
        return bool(view.all_keyed(NodeShutdown) or restarting_nodes(view))
    if any(not alarm.reached(grace_period_end(view, task)) for task in tasks.coming):
        return True
    if any(blocking_run(view, task) for task in tasks.coming):
        return True  # a person, or the host's silence, ends the wait
    if _old_task_serves(view, tasks):
        sidecars = network_sidecars(view, service.spec.name)
        own = (task for sidecar in sidecars for task in view.tasks_of_service(sidecar.id))
        return any(map(is_wanted_and_starting, own))  # a health check has its own timeout
    if (blocked := tasks.blocked) is None:
        return False
    if awaits_reboot(blocked) or parse_cause(blocked.status.err).kind is Why.VOLUME_HELD:
        return True  # the node returns, or a restore loads its data
    if awaited_silent_node(view, blocked) is not None:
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


# -- failed ----


def _forbidden_exit(
    view: View, service: Service, tasks: Readiness, watch: Watch, policy: Policy
) -> Trouble | None:
    """Return an exit that fails the service, even if all of its slots look ready by now."""
    if tasks.completed and _must_keep_running(view, service, policy):
        return blaming(view, tasks.completed[0], "exited with status 0, and is not running")
    tolerates_exits = update_rule(service.spec).failure_action is FailureAction.CONTINUE
    if tolerates_exits or not policy.first_exit_fails:
        return None
    exited = filter(None, (view.task(identity) for identity, slot in watch.crashes if slot))
    return next((blaming(view, task) for task in exited), None)


def _must_keep_running(view: View, service: Service, policy: Policy) -> bool:
    if policy.exit_zero is ExitZero.FAILS_SERVER:
        return role(view, service).kind is Kind.SERVER or ran_before_restore(view, service)
    return policy.exit_zero is ExitZero.FAILS


def _overdue_task(
    view: View, service: Service, tasks: Readiness, watch: Watch, policy: Policy, alarm: Alarm
) -> Task | None:
    """Return a slow task whose health check has had its time, unless a user has set a limit."""
    if watch.slow_since is None or (slow := _awaited_slow_task(view, service, tasks)) is None:
        return None
    has_limit = policy.timeout or update_rule(slow.service_spec).strict
    is_late = slow.status.err or POST_START in run_options(slow.service_spec.labels)
    is_overdue = is_late and not has_limit and alarm.expired(watch.slow_since, PATIENCE)
    return slow if is_overdue else None


def _trouble(
    view: View, service: Service, tasks: Readiness, watch: Watch, policy: Policy, alarm: Alarm
) -> Trouble | None:
    if _is_left_to_updater(service, policy):
        return None
    trouble = _failure(view, service, tasks, watch)
    if trouble is None and policy.times_out and not _awaits_exit(tasks, policy):
        return _stall(view, service, tasks, watch, alarm, policy.timeout)
    return trouble


def _failure(view: View, service: Service, tasks: Readiness, watch: Watch) -> Trouble | None:
    if update_state(service) in PAUSED:
        return cause_of(view, service, watch, tasks.coming)
    if tasks.given_up:
        return blaming(view, tasks.given_up[0])
    ends = Counter(slot for _, slot in watch.crashes if slot)
    for identity, slot in reversed(watch.crashes):
        if not slot or (task := view.task(identity)) is None:
            continue
        # Limited attempts come at growing intervals, so earlier ones count too.
        if (times := max(ends[slot], task.failures + 1)) >= CRASHES:
            return blaming(view, task, f"{trouble_of(task)} ({times} times)")
    return None


def _is_left_to_updater(service: Service, policy: Policy) -> bool:
    """Whether the update will be rolled back, which may bring the tasks that are lacking."""
    rolls_back = update_rule(service.spec).failure_action is FailureAction.ROLLBACK
    is_updating = update_state(service) is UpdateState.UPDATING
    return policy.counts_old_tasks and is_updating and rolls_back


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
    was_converted = bool(runs) and role(view, service).reason is Sign.CONVERTED
    if was_converted and not timeout and alarm.expired(since, SERVER_UPTIME):
        why = (
            "it became a job when it exited with status 0, and now runs on; add restart:"
            " unless-stopped, or give it more time with the command's `--timeout`"
        )
        return blaming(view, runs[0], why)
    # A health check has its own timeout, and a running job has none.
    if not timeout and any(task.status.state >= TaskState.STARTING for task in tasks.coming):
        starting = [task for task in tasks.coming if task.status.state is TaskState.STARTING]
        has_hooks = starting and POST_START in run_options(service.spec.labels)
        if not (has_hooks and alarm.expired(since, limit + HOOK_WAIT)):
            return None
        why = "its post_start hooks have not ended, or it is not healthy yet"
        return blaming(
            view, starting[0], f"{why}; the command's `--timeout` gives it more time"
        )
    if not alarm.expired(since, limit):
        return None
    seconds = f"{limit.total_seconds():.0f}"
    if _old_task_serves(view, tasks):
        return Trouble(
            f"its old task still serves: its sidecars are not ready after {seconds} s"
        )
    found = (
        blaming(view, tasks.coming[0]) if tasks.coming and not watch.crashes else watch.suspect
    )
    if found is None:
        return Trouble(f"no progress for {seconds} s")
    return replace(
        found, message=Why.NO_PROGRESS(seconds, inner=parse_cause(found.message)).text
    )


def _time_to_unblock(view: View, service: Service, blocked: Task) -> timedelta:
    if has_no_time_limit(view, blocked):  # only a user's deadline gets here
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
