"""The transitions of a slot: which task is created, started and stopped, and when. Pure.

Only this module tells a task to stop. The service's mode calls `advance` for each slot that it
keeps, and `fill` for each that it adds. The updater calls `update_slot` for the slots that it
has chosen. `held_tasks` runs after both, and decides when to call `release` and `start`.

    state        cause or event             what happens
    Empty        its service wants it       a new task, unless the slot is finished
    Ended        crash, ill health          a new task after the restart delay. If the restart
                                            policy allows none, the slot is finished
    Starting     update, or a move          it stops, and a new task follows
                 it is held, and is due     it starts, once the old task has stopped
    Steady       update, or a move          a successor, in the order below
                 its successor has failed   it runs on. Another successor follows after the
                                            restart delay, if the restart policy allows it
    Preparing    `new` is prepared          `old` stops, and the slot is Starting
                 `new` finds no node        `old` runs on, unless its node is drained, or
                                            updates need each other's room and all fit then
                                            (`scheduler.replacements`)
    Overlapping  `new` runs                 `old` is surplus
                 `new` finds no node        `old` runs on. An app's update becomes Preparing if
                                            `new` fits in the place of `old`
    StandingBy   `new` has run for 4 s      `old` stops. If `new` ends first, it serves again
    Lost         it has no successor        a successor. `old` is surplus once that runs
    Unattended   anything, even a drain     nothing, until the host is silent or Shoal is back
    Returned     2 s after the return       `new` stops
    any          a surplus task             it stops

A move is a drain, a rebalance, or the first part of a shutdown. Neither a move nor a lost node
asks the restart policy. When the running task of a slot stops:

    cause                 start-first service   stop-first service, or one with local volumes
    update                when `new` runs       when `new` is prepared
    rebalance             when `new` runs       when `new` is prepared; outside apps at once
    drain, shutdown       when `new` runs       at once, even if `new` then finds no node
    drain, if global      at once               at once
    lost node             when `new` runs       when `new` runs, or its volumes get a new node
    stop, scale-down      at once               at once

So a task whose successor finds no node or image runs on, unless the table says "at once". At
the end of a shutdown, and when a node or volume no longer suits a task, other deciders call
`stop`. A successor that needs a lost node's local volumes waits for that node.

Whether a failed update is paused or rolled back is the updater's decision, by `failure_action`.
A rollback is an update to the old spec. A stop-first slot whose update is paused has no old
task left, so it keeps restarting the new release.

Apps have these further rules:

* A drain, a stop-first move for a shutdown, and the rest of an update on an activated node
  replace only as many slots at a time as an update does (`turns`).
* Where a drain or shutdown stops a task "at once", the tasks that depend on it and leave the
  same node end first (`tasks.stop_order`).
* A stop-first update keeps a task that is still starting until its successor is prepared, as it
  keeps a running one.
* An unhealthy task is stopped, by its agent, only if a successor can start. Otherwise it runs
  on, and the slot stays Steady (`restarts.unhealthy_members`).
* After repeated failed pulls the restart delay grows, unless the user has set it.
* A service without `restart` that has never listened or run for long gets a few attempts, at
  growing intervals (`limited_attempts`).
* A job's new task is held until the run before it has ended. A service that is probably a job
  is stop-first, unless its user has chosen an order.
* An update's new task may be migrating data until it is ready, if it has a new image and any
  service of its app has data (`migration_turns`). Meanwhile the service's other new tasks are
  held, and the successor of an old task that crashes, or whose node is lost or shuts down, has
  the old spec. In all other cases a new task has the service's present spec, even if its update
  is paused.
"""

from collections.abc import Iterable, Sequence
from datetime import datetime, timedelta
from enum import Enum, auto

from msgspec.structs import replace

from manager.orchestration.slots.states import (
    Ended,
    Lost,
    Returned,
    Slot,
    StandingBy,
    Starting,
    Steady,
    Unattended,
    is_running,
    slot_of,
)
from manager.orchestration.slots.turns import Turns
from manager.orchestration.tasks.clock_skew import is_in_future
from manager.orchestration.tasks.new_tasks import TaskMaker, end_of_delay, final_desired_state
from manager.orchestration.tasks.readiness import CRASHES
from manager.orchestration.tasks.sidecar_pairs import why_it_follows_owner
from manager.orchestration.tasks.slots import (
    SlotKey,
    is_finished,
    slot_key_of,
    unreachable,
    why_it_must_leave,
)
from manager.orchestration.tasks.stop_order import end_of_wait
from manager.orchestration.tasks.update_rules import (
    awaits_client_check,
    moves_without_stop,
    rolls_back,
    starts_first,
)
from manager.orchestration.updates.app_rollbacks import LONGEST_BACKOFF, backoff, is_restoring
from manager.state.app_policies.early_exits import was_crowded_out
from manager.state.app_policies.limited_attempts import failures_after, pause_after
from manager.state.app_policies.migration_turns import keeps_old_release
from manager.state.app_policies.restart_policy import (
    ended_by_itself,
    ended_with_owner,
    may_restart,
)
from manager.state.replicas import may_sleep
from manager.state.serving import is_deployed_app, is_up
from manager.state.sidecars import why_owner_is_gone
from manager.state.slot_marks import is_prepared_first, stands_by
from manager.state.start_failures import is_blamed_on_node, start_error
from manager.state.view import View, creation_order
from shoal.model.apps.versions import app_of
from shoal.model.canary.records import Canary, CanaryPhase
from shoal.model.changes import Change, Create, Group, Update
from shoal.model.defaults import DEFAULT_MONITOR, moves_start_first, restart_rule
from shoal.model.objects import Node, Task
from shoal.model.services.rebalancing import TaskMoves
from shoal.model.sidecars import is_sidecar
from shoal.model.states import Availability, TaskState
from shoal.model.stored_causes import MISSING_IMAGES, Why, ended_with_host, parse_cause

REPORT_TIME = timedelta(seconds=2)
"""How long an agent may take after connecting to report its ended tasks."""
STANDBY = DEFAULT_MONITOR - timedelta(seconds=1)
"""Leaves the old tasks a second to stop before the update completes."""
STANDBY_AFTER_CANARY = timedelta(seconds=1)
"""The release has lasted already, so the old tasks can free their room."""
TOO_MANY = "one task too many in its slot"
_UPDATED = "replaced by an update"
_AT_ONCE = timedelta()


class Cause(Enum):
    """Why a live task gets a successor."""

    UPDATE = auto()
    DRAIN = auto()
    SHUTDOWN = auto()
    REBALANCE = auto()
    OTHER_MOVE = auto()
    """Its node is gone or cannot start it, or it is a sidecar that follows its owner."""


class Order(Enum):
    """When a task stops that gets a successor."""

    START_FIRST = auto()
    """When the successor runs."""
    PREPARE_FIRST = auto()
    """When the successor has a node and its images. A failed pull leaves the task running."""
    STOP_FIRST = auto()
    """At once."""


# -- the table ----


def advance(make: TaskMaker, tasks: Sequence[Task], turns: Turns | None = None) -> list[Group]:
    """Return the changes, if any, that keep a slot running. It may set `make.wake_at`.

    A replicated service passes the same `turns` for all its slots.
    """
    if _is_at_rest(make.view, tasks):
        return []
    slot = slot_of(make.view, tasks, make.is_outdated)
    steps = [
        Group(_stop_surplus(make, slot), TOO_MANY),
        _transition(make, slot, turns or Turns(make)),
    ]
    changed = {change.object.id for step in steps for change in step.changes}
    if not isinstance(slot, StandingBy):
        spare = (task for task in slot.living if stands_by(task) and task.id not in changed)
        steps.append(Group(tuple(_mark(make, t, "serves again") for t in spare), "standby"))
    return [step for step in steps if step.changes]


def _is_at_rest(view: View, tasks: Sequence[Task]) -> bool:
    """A shortcut for large services: the slot wants one task, which is alive and can stay."""
    wanted = [task for task in tasks if task.wanted]
    return len(wanted) <= 1 and not any(
        task.ended or stands_by(task) or why_it_must_leave(view, task) for task in wanted
    )


def _transition(make: TaskMaker, slot: Slot, turns: Turns) -> Group:
    match slot:
        case Unattended():
            return Group(())
        case Lost(old, rest) if not _has_successor(make, old, rest):
            return _replace_lost(make, old, rest)
        case Lost(_, rest):
            return _transition(make, rest, turns)
        case Returned(old, new):
            is_due = _has_reported(make, old)
            return Group(_stop_beside(make, [new], old) if is_due else (), TOO_MANY)
        case _ if leaving := _leaving_tasks(make, slot):
            return _move(make, slot, leaving, turns)
        case Ended():
            return _restart(make, slot)
        case Steady(old) | Starting(old) if slot.ended and make.is_outdated(old):
            return _retry_update(make, slot, old)
        case StandingBy(old, new):
            return Group((*_give_up_ended(make, slot), *_stand_by(make, old, new)), "standby")
        case _:
            return Group(_give_up_ended(make, slot), "finish the replacement of a task")


def _order(make: TaskMaker, old: Task, cause: Cause) -> Order:
    """Return the order in which a running task is replaced."""
    view = make.view
    service = make.service
    if cause is Cause.UPDATE:
        if starts_first(view, service, slot_key_of(old)):
            return Order.START_FIRST
        return Order.PREPARE_FIRST if can_keep(view, old) else Order.STOP_FIRST
    if not old.slot or not is_running(view, old) or why_owner_is_gone(view, old):
        return Order.STOP_FIRST
    if cause is Cause.SHUTDOWN and keeps_old_release(view, service, old):
        return Order.STOP_FIRST  # the successor has the old spec, which cannot overlap
    if moves_without_stop(view, service):
        return Order.START_FIRST
    if cause is Cause.REBALANCE and is_deployed_app(view, app_of(service.spec.labels)):
        return Order.PREPARE_FIRST
    return Order.STOP_FIRST


def can_keep(view: View, old: Task) -> bool:
    """Whether a running task can be kept while its successor is prepared."""
    return _node_of(view, old) is not None and why_it_must_leave(view, old) is None


def successor(
    make: TaskMaker, old: Task, order: Order, reason: str = "", delay: timedelta = _AT_ONCE
) -> Create:
    """Return the new task that follows `old`. For `STOP_FIRST`, the caller stops `old`."""
    key = slot_key_of(old)
    if order is Order.PREPARE_FIRST:
        reason = Why.IMAGE_FIRST().text
        return make.create(key, old, delay=delay, is_held=True, reason=reason)
    overlaps = order is Order.START_FIRST
    return make.create(key, old, start_first=overlaps, delay=delay, reason=reason)


# -- stops that need no successor ----


def stop(tasks: Iterable[Task], why: str, now: datetime) -> tuple[Update, ...]:
    """Stop those tasks that should still run. They are kept as their slots' history.

    Callers outside this module have a cause that cannot wait for a successor: the service is
    stopped, the node shuts down or no longer suits the task, or its volume is taken away.
    """
    return tuple(_desiring(t, TaskState.SHUTDOWN, why, now) for t in tasks if t.wanted)


def remove(tasks: Iterable[Task], why: str, now: datetime) -> tuple[Update, ...]:
    """Stop the tasks of a slot that is no longer wanted, and have them deleted afterwards."""
    kept = (task for task in tasks if task.desired_state < TaskState.REMOVE)
    return tuple(_desiring(task, TaskState.REMOVE, why, now) for task in kept)


def keep_for_start(ended: Iterable[Task], now: datetime) -> tuple[Update, ...]:
    """Keep a stopped service's ended tasks for their files, and let a start fill their slot."""
    mark = Why.STOPPED_AFTER_END().text
    return tuple(_desiring(task, TaskState.SHUTDOWN, mark, now) for task in ended)


def _desiring(task: Task, state: TaskState, why: str, now: datetime) -> Update:
    return Update(replace(task, desired_state=state, updated_at=now, reason=why))


def _stop_surplus(make: TaskMaker, slot: Slot) -> tuple[Update, ...]:
    if not slot.surplus:
        return ()
    running = (task for task in slot.living if is_running(make.view, task))
    return _stop_beside(make, slot.surplus, min(running, key=make.is_outdated, default=None))


def _stop_beside(
    make: TaskMaker, tasks: Iterable[Task], running: Task | None
) -> tuple[Update, ...]:
    if running is None or make.is_outdated(running):
        return _stop_with_reason(make, tasks, "more than one task in its slot")
    return _stop_with_reason(make, tasks, f"replaced by task {running.id}")


def _stop_with_reason(make: TaskMaker, tasks: Iterable[Task], other: str) -> tuple[Update, ...]:
    """Stop tasks. Each one's reason is why it must leave its node, if it must."""
    reasons = ((task, why_it_must_leave(make.view, task) or other) for task in tasks)
    return tuple(change for task, why in reasons for change in stop([task], why, make.now))


# -- vacancy ----


def fill(make: TaskMaker, key: SlotKey, tasks: Sequence[Task], reason: str) -> list[Group]:
    """Give an empty slot a task, which starts when the slot's last task has stopped."""
    view = make.view
    service = make.service
    # A request that arrives just after the service fell asleep need not wait for the old task.
    overlaps = may_sleep(view, service) and moves_start_first(service.spec)
    created = make.create(key, make.predecessor(tasks), start_first=overlaps, reason=reason)
    return [Group((created,), "fill a slot")]


# -- update ----


def update_slot(
    make: TaskMaker, tasks: Sequence[Task], *, together: Why | None, in_turn: bool
) -> Group:
    """Begin a slot's update. The last change creates the new task.

    `together`: why the update ignores its parallelism, if it does. The old task then stands by.
    `in_turn`: the slot may leave the update to wait for a node. Such slots must not all start
    when that node returns, so the new task is held.
    """
    view = make.view
    key = slot_key_of(tasks[0])
    wanted = [task for task in tasks if task.wanted]
    unreported: Sequence[Task] = ()
    if running := [task for task in wanted if task.status.state is TaskState.RUNNING]:
        old = running[-1]
        order = _order(make, old, Cause.UPDATE)
        reason = together().text if together and order is Order.START_FIRST else "update"
        if in_turn and order is Order.START_FIRST and not together:
            created = make.create(key, old, is_held=True, reason=reason)
        else:
            created = successor(make, old, order, reason)
        wanted = [task for task in wanted if task is not old or order is Order.STOP_FIRST]
    elif (starting := _starting_task_to_keep(make, wanted)) is not None:
        created = successor(make, starting, Order.PREPARE_FIRST)
        wanted.remove(starting)
    else:
        living = [task for task in wanted if not task.ended]
        before = make.task_to_wait_for(living[-1]) if living else make.predecessor(tasks)
        created = make.create(key, before, reason="update")
        # Start-first stops them only because none is running; the commit rechecks that.
        unreported = wanted if starts_first(view, make.service, key) else ()
    return Group(
        (*stop(wanted, _UPDATED, make.now), created),
        reason="update a slot",
        unchanged_objects=(make.service.id,),
        unchanged_statuses=tuple(task.id for task in unreported),
    )


def _starting_task_to_keep(make: TaskMaker, wanted: Sequence[Task]) -> Task | None:
    """Return the task of an app's stop-first service whose program runs, but is not ready.

    It may get ready while its successor finds no node or image. A rollback ends it at once,
    because it is the task that has failed.
    """
    view, service = make.view, make.service
    if rolls_back(service) or is_sidecar(service.spec):
        return None
    if not is_deployed_app(view, app_of(service.spec.labels)):
        return None
    for task in reversed(wanted):
        if task.status.state is TaskState.STARTING:
            return task if _order(make, task, Cause.UPDATE) is Order.PREPARE_FIRST else None
    return None


def release(make: TaskMaker, old: Task, new: Task) -> tuple[Change, ...]:
    """Stop the task that was kept while `new` was prepared. `new` starts after its end."""
    released = Update(replace(new, start_after=make.now, updated_at=make.now))
    return *_stop_with_reason(make, [old], _UPDATED), released


def start(make: TaskMaker, held: Task) -> Update:
    """Let a held task run."""
    state = final_desired_state(held.job_iteration is not None)
    return Update(replace(held, desired_state=state, updated_at=make.now))


def _retry_update(make: TaskMaker, slot: Slot, old: Task) -> Group:
    """Give up the failed successor of an outdated task, and try another in the same order.

    After a surge, the updater gives the slot its turn instead.
    """
    changes: tuple[Change, ...] = _give_up_ended(make, slot)
    failed = max(_due_ends(make, slot), key=creation_order, default=None)
    if failed and not (make.is_outdated(failed) or was_crowded_out(make.view, failed)):
        overlaps = starts_first(make.view, make.service, slot_key_of(old))
        delay = _restart_delay(make, slot, failed)
        if delay is not None and (overlaps or is_prepared_first(failed)):
            order = Order.START_FIRST if overlaps else Order.PREPARE_FIRST
            again = successor(make, old, order, _restart_reason(failed), delay)
            changes += (_counting(make, failed, again),)
    return Group(changes, "finish the replacement of a task")


def _stand_by(make: TaskMaker, old: Task, new: Task) -> tuple[Update, ...]:
    """Keep the old task running for `STANDBY` beside the new one, and then stop it.

    A release that exits soon after its start then cannot take the whole service down.
    """
    canary = make.view.keyed(Canary, make.service.id)
    is_promoted = canary is not None and canary.phase is CanaryPhase.PROMOTING
    duration = STANDBY_AFTER_CANARY if is_promoted else STANDBY
    if not stands_by(old) or is_in_future(old.updated_at, make.now):
        make.wakes.append(make.now + duration)
        return (_mark(make, old, Why.STANDS_BY().text),)
    is_over = make.has_passed(old.updated_at + duration)
    return stop([old], f"replaced by task {new.id}", make.now) if is_over else ()


def _mark(make: TaskMaker, task: Task, reason: str) -> Update:
    return Update(replace(task, reason=reason, updated_at=make.now))


# -- crash ----


def _restart(make: TaskMaker, slot: Slot) -> Group:
    """Replace the newest ended task, preferring one that is up to date."""
    view = make.view
    ended = _due_ends(make, slot)
    if not ended:
        return Group(())
    last = max(ended, key=lambda task: (not make.is_outdated(task), creation_order(task)))
    changes: tuple[Change, ...] = _give_up_ended(make, slot)
    if (delay := _restart_delay(make, slot, last)) is not None:
        # The delay throttles crash loops, so it is skipped after a reboot.
        has_rebooted = ended_with_host(last.status.err) and last.created_at + delay <= make.now
        if has_rebooted or ended_with_owner(last) or _is_on_drained_node(view, last):
            delay = _AT_ONCE
        before = make.task_to_wait_for(last)
        reason = _restart_reason(last)
        again = successor(make.after(last), before, Order.STOP_FIRST, reason, delay)
        changes += (_counting(make, last, again),)
    elif not is_finished(view, slot.tasks):
        # As the slot's last tasks, the successors that it has outlived would cause a restart.
        later = (task for task in slot.tasks if creation_order(task) > creation_order(last))
        why = "the task that it was to replace has ended"
        changes += remove((task for task in later if not task.wanted), why, make.now)
    return Group(changes, _restart_reason(last))


def _counting(make: TaskMaker, ended: Task, again: Create) -> Create:
    """Pass on the count of used attempts. The slot's history may be too short to show it."""
    task = again.object
    if not isinstance(task, Task) or make.is_outdated(ended):
        return again
    return replace(again, object=replace(task, failures=failures_after(make.view, ended)))


def _due_ends(make: TaskMaker, slot: Slot) -> list[Task]:
    """Return the ended tasks, except those that failed during their own restart delay.

    That delay still applies, or a task whose pull fails would be retried at once. An outdated
    task is not retried while another task is alive, so it need not wait.
    """
    return [
        task
        for task in slot.ended
        if task.desired_state is not TaskState.READY
        or end_of_delay(task, make.now) <= make.now
        or (slot.living and make.is_outdated(task))
    ]


def _give_up_ended(make: TaskMaker, slot: Slot) -> tuple[Update, ...]:
    return stop(_due_ends(make, slot), Why.ENDED().text, make.now)


def _restart_delay(make: TaskMaker, slot: Slot, ended: Task) -> timedelta | None:
    """Return how long the replacement of an ended task waits; None if it gets none."""
    view = make.view
    service = make.service
    if ended.wanted and is_blamed_on_node(view, ended):
        return _AT_ONCE
    is_way_back = start_error(ended) and is_restoring(view, service)
    if not (is_way_back or may_restart(view, ended, slot.tasks)):
        return None
    delay = restart_rule(ended.service_spec).delay
    if is_deployed_app(view, app_of(service.spec.labels)):
        delay = max(delay, _pull_backoff(slot, ended), pause_after(view, ended))
    return max(delay, backoff(view, service, make.now))


def _pull_backoff(slot: Slot, ended: Task) -> timedelta:
    """Double the delay after repeated failed pulls, unless the user has set one.

    The first `CRASHES` restarts keep their delay, so that a deploy fails as early as without.
    """
    policy = ended.spec.restart_policy
    if ended.start_after is None or (policy is not None and policy.delay is not None):
        return _AT_ONCE
    tries = [task for task in slot.tasks if task.spec_version == ended.spec_version][-CRASHES:]
    if not all(
        t.start_after and parse_cause(t.status.err).kind in MISSING_IMAGES for t in tries
    ):
        return _AT_ONCE
    return min(2 * (ended.start_after - ended.created_at), LONGEST_BACKOFF)


def _restart_reason(task: Task) -> str:
    said = f": {task.status.err}" if task.status.err else ""
    return f"replaces task {task.id}, which is {task.status.state.api_name}{said}"


# -- drain, rebalance and other moves ----


def _leaving_tasks(make: TaskMaker, slot: Slot) -> list[Task]:
    """Return the tasks that must leave their nodes or were lost with them, if none can stay."""
    view = make.view
    living = slot.living
    if any(why_it_must_leave(view, task) is None for task in living):
        return []
    orphans = (t for t in _due_ends(make, slot) if t.status.state is TaskState.ORPHANED)
    return [*living, *(task for task in orphans if why_it_must_leave(view, task) is not None)]


def _move(make: TaskMaker, slot: Slot, leaving: Sequence[Task], turns: Turns) -> Group:
    """Replace a task on another node. A global service's task only stops."""
    view = make.view
    old = max(leaving, key=lambda task: (is_running(view, task), creation_order(task)))
    cause = _cause_of_move(view, old)
    why = why_it_must_leave(view, old) or ""
    if awaits_client_check(view, make.service):
        return Group(_give_up_ended(make, slot), why)
    order = _order(make, old, cause)
    reason = f"replaces task {old.id}: {why}"
    delay = _AT_ONCE if order is Order.STOP_FIRST else _delay_of_move(make, slot, old)
    # A shutdown has little time, so it takes turns only where they prevent downtime. It cannot
    # wait for the turn of a slot that is migrating data.
    takes_turns = cause is Cause.DRAIN or (
        cause is Cause.SHUTDOWN
        and order is Order.STOP_FIRST
        and not keeps_old_release(view, make.service, old)
    )
    if order is Order.STOP_FIRST and awaits_dependents(make, old):
        return Group(_give_up_ended(make, slot), why)
    if takes_turns and delay is not None and _awaits_turn_to_leave(make, old, turns):
        return Group(_give_up_ended(make, slot), why)
    ended = _due_ends(make, slot)
    stopped = [t for t in (*slot.living, *ended) if t is not old or order is Order.STOP_FIRST]
    changes: tuple[Change, ...] = _stop_with_reason(make, stopped, Why.ENDED().text)
    if order is Order.STOP_FIRST:
        if old.slot:
            changes += (successor(make.after(old), make.task_to_wait_for(old), order, reason),)
    elif delay is not None:
        changes += (successor(make, old, order, reason, delay),)
    return Group(changes, why)


def _delay_of_move(make: TaskMaker, slot: Slot, old: Task) -> timedelta | None:
    """Return how long the successor of a task that runs on waits; None if it gets none now.

    After a failed successor the restart policy applies, or they would follow without a pause.
    """
    if len(_due_ends(make, slot)) < len(slot.ended):
        return None
    failed = [
        task
        for task in slot.tasks
        if task.replaces == old.id and ended_by_itself(task) and not make.is_outdated(task)
    ]
    return _restart_delay(make, slot, failed[-1]) if failed else _AT_ONCE


def awaits_dependents(make: TaskMaker, task: Task) -> bool:
    """Whether a task that must leave its node runs on, because its dependents leave first."""
    end = end_of_wait(make.view, task, make.now)
    return end is not None and not make.has_passed(end)


def _awaits_turn_to_leave(make: TaskMaker, task: Task, turns: Turns) -> bool:
    """Whether an app's working replica stays on its node for now."""
    if not (task.slot and is_up(task) and turns.apply):
        return False
    if is_sidecar(task.service_spec):
        return why_it_follows_owner(make.view, task) is None
    return not turns.take(task)


def drain_stops(make: TaskMaker, old: Task) -> bool:
    """Whether a drain stops the task although its successor has no node.

    A sidecar stays for as long as its owner does.
    """
    is_drained = _is_on_drained_node(make.view, old) and not is_sidecar(old.service_spec)
    return is_drained and _order(make, old, Cause.DRAIN) is Order.STOP_FIRST


def _cause_of_move(view: View, task: Task) -> Cause:
    if unreachable(view, task):
        return Cause.OTHER_MOVE
    if not task.moves:
        return Cause.DRAIN if _is_on_drained_node(view, task) else Cause.OTHER_MOVE
    if parse_cause(task.moves).kind is Why.SHUTTING_DOWN:
        return Cause.SHUTDOWN
    record = view.keyed(TaskMoves, task.service_id)
    is_rebalanced = record and record.move and record.move.reason == task.moves
    return Cause.REBALANCE if is_rebalanced else Cause.OTHER_MOVE


# -- lost node ----


def _has_successor(make: TaskMaker, lost: Task, rest: Slot) -> bool:
    """Whether the lost task has a successor. A task of a cancelled update does not count."""
    wanted = (*rest.living, *rest.ended)
    return any(make.is_outdated(lost) or not make.is_outdated(task) for task in wanted)


def _replace_lost(make: TaskMaker, lost: Task, rest: Slot) -> Group:
    """Create a successor, unless the restart policy has given up on those that were tried.

    The lost task is not stopped, because its node may return first. The scheduler stops it if
    it gives the successor another node for its local volumes.
    """
    view = make.view
    node = _node_of(make.view, lost)
    why = why_it_must_leave(view, lost) or ""
    since = (node and node.down_since) or lost.created_at
    tried = [t for t in rest.tasks if t.created_at >= since and not make.is_outdated(t)]
    cancelled = (*rest.living, *rest.ended)
    changes: tuple[Change, ...] = stop(cancelled, "its update was cancelled", make.now)
    if not is_finished(view, tried):
        is_first_try = all(task.created_at < since for task in rest.tasks)
        maker = make.after(lost) if is_first_try else make
        changes += (
            successor(maker, lost, Order.START_FIRST, f"replaces task {lost.id}: {why}"),
        )
    return Group(changes, why)


def _has_reported(make: TaskMaker, task: Task) -> bool:
    """Whether the task's agent has had the time to report that a reboot has ended it."""
    node = _node_of(make.view, task)
    if node is None or node.session is None or is_in_future(node.session.since, make.now):
        return True
    since = node.session.since
    return make.has_passed(since + REPORT_TIME + make.view.stalled_since(since))


def _node_of(view: View, task: Task) -> Node | None:
    return view.node(task.node_id) if task.node_id is not None else None


def _is_on_drained_node(view: View, task: Task) -> bool:
    node = _node_of(view, task)
    return node is not None and node.spec.availability == Availability.DRAIN
