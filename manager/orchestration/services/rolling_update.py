"""Rolling updates and rollbacks: decides the next step. Pure.

Keyed by service; called when the service or its tasks change, after the service's mode.
Progress is stored in `Service.update`, and the user-visible status in `Service.update_status`.
If a user changes the service, `manager.cluster_objects` sets `update_status` to None
(ROLLBACK_STARTED for a rollback), and the update restarts but keeps monitoring the slots
already started.

A slot is busy until its new task runs, has ended or has missed the deadline, and then for
`Delay`; `Parallelism` slots are busy at a time, unless a rollout has marked the update as
`AT_ONCE` or `SURGE`. Early exits and missed deadlines are failures.
A slot that waits for an absent node (`manager.state.app_policies.waiting_replicas`) leaves the
update. The service's own change is written first, so that every slot being updated is recorded;
an entry whose task was never created is dropped later.
"""

from collections.abc import Container, Sequence
from datetime import datetime, timedelta
from functools import partial

import msgspec

from manager.orchestration.services.slot_monitor import SlotMonitor, deadline_of
from manager.orchestration.slots.transitions import stop, update_slot
from manager.orchestration.slots.turns import Turns
from manager.orchestration.tasks.global_nodes import (
    constraints_of,
    excluded_by_platform,
    takes_tasks_now,
)
from manager.orchestration.tasks.new_tasks import TaskMaker
from manager.orchestration.tasks.readiness import PAUSED, readiness_of, update_state, waiting_of
from manager.orchestration.tasks.slots import (
    OutdatedTasks,
    SlotKey,
    by_slot,
    is_finished,
    last_task,
    slot_key_of,
    why_it_must_leave,
)
from manager.orchestration.tasks.unrestored import lacks_restored_data
from manager.orchestration.tasks.update_rules import (
    awaits_client_check,
    rolls_back,
    rule_of,
    starts_first,
)
from manager.orchestration.updates.app_rollbacks import RESUMES, awaited_tasks, is_restoring
from manager.orchestration.updates.journal_entries import undone
from manager.orchestration.updates.rollback_target import (
    fallback_spec,
    first_tasks,
    has_working_tasks,
    is_on_trial,
)
from manager.state.app_policies.begun_migrations import forbids_rollback
from manager.state.app_policies.broken_sites import is_broken_site
from manager.state.app_policies.first_starts import may_be_migrating
from manager.state.serving import is_deployed_app, is_on_down_node
from manager.state.slot_marks import kept_predecessor, stands_by
from manager.state.view import View, is_stopped
from shoal.model.apps.versions import app_of
from shoal.model.changes import NOTHING, Change, Decision, Group, Update
from shoal.model.defaults import is_job
from shoal.model.ids import ConfigID, IdSource, NetworkID, NodeID, SecretID, ServiceID, TaskID
from shoal.model.objects import Service, Task, UpdatedSlot, UpdateProgress, UpdateStatus
from shoal.model.services.constraints import first_unmet
from shoal.model.services.update_marks import mark_of
from shoal.model.spec.network import HOST_NETWORK
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import Availability, FailureAction, TaskState, UpdateMark, UpdateState
from shoal.model.stored_causes import Why, parse_cause

TasksBySlot = dict[SlotKey, list[Task]]
_IN_PROGRESS = frozenset({UpdateState.UPDATING, UpdateState.ROLLBACK_STARTED})
SURGE_SLOTS = 10
"""Bounds the starts, and the added connections to a database, of a service with many tasks."""
LONE_START = timedelta(seconds=5)
"""How long the first task of a broken site's rollback may start alone."""


def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Take one step of one service's update, if it needs one."""
    service = view.service(ServiceID(key))
    if service is None or is_job(service.spec) or is_stopped(view, service):
        return NOTHING
    tasks_by_slot = by_slot(view.tasks_of_service(service.id))
    outdated = _outdated_slots(view, service, tasks_by_slot)
    progress = service.update
    if progress is None or _superseded(service, progress):
        still_watched = _still_watched_slots(view, service, progress, outdated, now)
        if not outdated and not still_watched and service.update_status is None:
            still_watched = _first_slots(view, service, now)
        if not outdated and not still_watched and not _is_in_progress(service):
            return NOTHING
        service = _begin(service, still_watched, len(outdated), now)
    elif update_state(service) is UpdateState.COMPLETED:
        # COMPAT(stored 0.8): Its deploys complete an update that is still monitored.
        ended = Update(msgspec.structs.replace(service, update=None))
        return Decision(groups=(Group((ended,), "update completed"),))
    elif not _is_in_progress(service):
        return NOTHING
    return _Step(TaskMaker(view, service, now, ids), outdated).take(view.service(service.id))


def _is_in_progress(service: Service) -> bool:
    status = service.update_status
    return status is not None and status.state in _IN_PROGRESS


def _superseded(service: Service, progress: UpdateProgress) -> bool:
    """Whether a user's change or an automatic rollback superseded the current update."""
    return service.update_status is None or progress.spec_version != service.spec_version


def _still_watched_slots(
    view: View,
    service: Service,
    progress: UpdateProgress | None,
    outdated: TasksBySlot,
    now: datetime,
) -> tuple[UpdatedSlot, ...]:
    """Return the previous update's slots whose tasks are up to date, to keep monitoring.

    A task that had missed its deadline gets a new deadline. One that the previous update was to
    replace is monitored again, if its spec has returned without ever having worked.
    """
    if progress is None:
        return ()
    outdated_tasks = OutdatedTasks(view, service)
    found: list[UpdatedSlot] = []
    for slot in progress.slots:
        task = view.task(slot.task)
        if task is None or not task.wanted or task.ended or outdated_tasks.includes(task):
            continue
        if slot_key_of(task) not in outdated:
            late = slot.settled_at is not None and task.status.state < TaskState.RUNNING
            found.append(UpdatedSlot(task=slot.task, begun_at=now) if late else slot)
    if not (found or outdated) and is_on_trial(view, service):
        found += (
            UpdatedSlot(task=task.id, begun_at=now)
            for task in view.tasks_of_service(service.id)
            if task.wanted and not task.ended and task.spec_version < progress.spec_version
            if not outdated_tasks.includes(task)
        )
    return tuple(found)


def _first_slots(view: View, service: Service, now: datetime) -> tuple[UpdatedSlot, ...]:
    return tuple(UpdatedSlot(task=task.id, begun_at=now) for task in first_tasks(view, service))


def _begin(
    service: Service, still_watched: tuple[UpdatedSlot, ...], outdated: int, now: datetime
) -> Service:
    status = service.update_status
    if status is None or status.state not in _IN_PROGRESS:
        status = UpdateStatus(
            state=UpdateState.UPDATING, started_at=now, message="update in progress"
        )
    progress = UpdateProgress(
        spec_version=service.spec_version,
        total=outdated + len(still_watched),
        slots=still_watched,
    )
    return msgspec.structs.replace(service, update=progress, update_status=status)


def _outdated_slots(view: View, service: Service, tasks_by_slot: TasksBySlot) -> TasksBySlot:
    """Return the slots that have no up-to-date task, or one that cannot start."""
    outdated_tasks = OutdatedTasks(view, service)
    updatable = _Updatable(view, service)
    found: TasksBySlot = {}
    for slot_key, tasks in tasks_by_slot.items():
        wanted = [task for task in tasks if task.wanted]
        if slot_key[1] and not updatable(NodeID(slot_key[1])):
            continue
        if not wanted:
            last = last_task(tasks)
            if last is not None and outdated_tasks.includes(last) and is_finished(view, tasks):
                found[slot_key] = tasks
        elif all(outdated_tasks.includes(task) for task in wanted):
            if not _has_finished_this_version(view, service, tasks):
                found[slot_key] = tasks
        elif (
            len(wanted) > 1
            and not starts_first(view, service, slot_key)
            and _must_stop_old_task_first(outdated_tasks, wanted)
        ):
            found[slot_key] = tasks
    return found


def _must_stop_old_task_first(outdated_tasks: OutdatedTasks, wanted: Sequence[Task]) -> bool:
    """Whether a slot's outdated task is still running beside its replacement.

    That happens if the order was changed to stop-first after the slot's update began.
    """
    if any(kept_predecessor(outdated_tasks.view, task) for task in wanted):
        return False
    runs = [task for task in wanted if task.status.state is TaskState.RUNNING]
    return bool(runs) and all(
        outdated_tasks.includes(t) and why_it_must_leave(outdated_tasks.view, t) is None
        for t in runs
    )


def _has_finished_this_version(view: View, service: Service, tasks: Sequence[Task]) -> bool:
    """Whether the slot's task of this spec version has ended and may not be restarted."""
    own = [task for task in tasks if task.spec_version == service.spec_version]
    return bool(own) and is_finished(view, own)


class _Updatable:
    """Tells whether a global service's task on a node may be updated now."""

    def __init__(self, view: View, service: Service) -> None:
        self._view = view
        self._constraints = constraints_of(service.spec)
        self._excluded = excluded_by_platform(view, service.spec)

    def __call__(self, identity: NodeID) -> bool:
        node = self._view.node(identity)
        return (
            node is not None
            and self._constraints is not None
            and takes_tasks_now(self._view, node)
            and first_unmet(self._constraints, node) is None
            and identity not in self._excluded
        )


class _Step:
    """One step of an update in progress."""

    def __init__(self, make: TaskMaker, outdated: TasksBySlot) -> None:
        assert make.service.update is not None  # noqa: S101 - narrows a type that the row's selection guarantees
        assert make.service.update_status is not None  # noqa: S101 - narrows a type that the row's selection guarantees
        self._make = make
        self._outdated_slots = outdated
        self._service = make.service
        self._progress: UpdateProgress = make.service.update
        self._status: UpdateStatus = make.service.update_status
        self._rollback = rolls_back(self._service)
        self._rule = rule_of(self._service)
        self._now = make.now
        self._turns = Turns(make)
        self._monitor = SlotMonitor(make.view, self._rule, outdated, make.now)
        has_worked = partial(has_working_tasks, make.view, make.service)
        self._waiting = waiting_of(make.view, make.service, has_worked)

    def take(self, stored: Service | None) -> Decision:
        """Return this step's changes: the service's first, then each slot's."""
        slots = self._without_excused(self._progress.slots)
        watched, failed = self._monitor.check(
            msgspec.structs.replace(self._progress, slots=slots)
        )
        watched = self._without_excused(watched)
        watched += () if failed else self._unwatched_starts(watched)
        culprit = next((task for task in failed if task not in self._progress.failed), None)
        self._progress = msgspec.structs.replace(self._progress, slots=watched, failed=failed)
        if culprit is not None and self._too_many(failed):
            stopped = self._apply_failure_action(culprit)
            if stopped is not None:
                return Decision(groups=(self._write(stopped),))
        slots, begun = self._begin_slots(watched)
        if not (self._outdated_slots or failed):  # a stop may have ended the watched tasks
            known = {slot.task for slot in slots}
            first = _first_slots(self._make.view, self._service, self._now)
            slots += tuple(slot for slot in first if slot.task not in known)
        slots = self._without_excused(slots or self._beyond_limit())
        self._progress = msgspec.structs.replace(self._progress, slots=slots)
        waiting = len(self._outdated_slots) > len(begun)
        if not slots and not waiting:
            return Decision(groups=(*self._stop_drained(), self._write(self._complete())))
        changed = msgspec.structs.replace(
            self._service, update=self._progress, update_status=self._status
        )
        groups = [self._write(changed)] if changed != stored else []
        wake = min((*self._monitor.wakes(slots, waiting), *self._make.wakes), default=None)
        return Decision(groups=(*groups, *begun), wake_at=wake)

    def _without_excused(self, slots: Sequence[UpdatedSlot]) -> tuple[UpdatedSlot, ...]:
        excused = {task.id for task in self._waiting.tasks}
        return tuple(slot for slot in slots if slot.task not in excused)

    def _unwatched_starts(self, watched: Sequence[UpdatedSlot]) -> tuple[UpdatedSlot, ...]:
        """Watch an excused task again that has taken the room of another, which now waits."""
        if not self._waiting.tasks:
            return ()
        known, view = {slot.task for slot in watched}, self._make.view
        return tuple(
            UpdatedSlot(task=task.id, begun_at=self._now)
            for task in view.tasks_of_service(self._service.id)
            if task.slot and task.spec_version == self._service.spec_version
            if task.wanted and TaskState.ASSIGNED <= task.status.state < TaskState.RUNNING
            if task.id not in known and why_it_must_leave(view, task) is None
            if self._turns.admit(task)
        )

    def _beyond_limit(self) -> tuple[UpdatedSlot, ...]:
        """In the end, watch the added replicas that the limit per node leaves no room for."""
        if self._outdated_slots or self._rollback or self._progress.failed:
            return ()
        return tuple(
            UpdatedSlot(task=task.id, begun_at=self._now)
            for task in self._make.view.tasks_of_service(self._service.id)
            if task.wanted and task.status.state is TaskState.PENDING and task.replaces is None
            if parse_cause(task.status.err).find(Why.MAX_REPLICAS)
        )

    def _write(self, service: Service) -> Group:
        changed = msgspec.structs.replace(service, updated_at=self._now)
        status = service.update_status
        changes: tuple[Change, ...] = (Update(changed),)
        if service.spec_version != self._service.spec_version:
            view = self._make.view
            changes += undone(view, self._service, changed, self._now)
        return Group(changes, reason=status.message if status is not None else "")

    def _too_many(self, failed: Sequence[TaskID]) -> bool:
        """Whether too many tasks have failed, as a share of the slots outdated at the start."""
        return len(failed) / max(self._progress.total, 1) > self._rule.max_failure_ratio

    # -- starting slots ----

    def _begin_slots(
        self, watched: Sequence[UpdatedSlot]
    ) -> tuple[tuple[UpdatedSlot, ...], list[Group]]:
        known = {slot.task for slot in watched}
        retries = [
            t for t in awaited_tasks(self._make.view, self._service) if t.id not in known
        ]
        counted = {
            slot.task
            for slot in watched
            if slot.settled_at is None or self._now < slot.settled_at + self._rule.delay
        }
        busy = len(retries) + len(counted) + self._drained_slots(counted)
        view, app = self._make.view, app_of(self._service.spec.labels)
        has_paused_node = any(n.spec.availability == Availability.PAUSE for n in view.nodes())
        in_turn = self._turns.apply and (has_paused_node or bool(self._waiting.tasks))
        together, parallelism = self._pace(in_turn=in_turn)
        busy += 0 if together else self._standing_by()
        room = parallelism - busy if parallelism else len(self._outdated_slots)
        ranked = sorted(
            self._outdated_slots.items(),
            key=lambda entry: (
                not any(may_be_migrating(view, task) for task in entry[1]),
                _has_running_task(view, entry[1]),
                entry[0],
            ),
        )
        if self._waiting.risks_majority and is_deployed_app(view, app):
            ranked = [entry for entry in ranked if not _has_running_task(view, entry[1])]
        if awaits_client_check(view, self._service):
            ranked = []
        slots = list(watched)
        if ranked:
            slots += (
                UpdatedSlot(task=t.id, begun_at=self._now) for t in retries if not t.ended
            )
        groups = [
            update_slot(self._make, tasks, together=together, in_turn=in_turn)
            for _, tasks in ranked[: max(room, 0)]
        ]
        created = (TaskID(group.changes[-1].object.id) for group in groups)
        slots += (UpdatedSlot(task=task, begun_at=self._now) for task in created)
        return tuple(slots), groups

    def _pace(self, *, in_turn: bool) -> tuple[Why | None, int]:
        """Return the reason for replacing tasks together, if any, and the parallelism."""
        view, mark = self._make.view, mark_of(self._status)
        may_surge = mark is UpdateMark.SURGE and not (
            in_turn or self._progress.failed or readiness_of(view, self._service).crashed
        )
        if not (may_surge or mark is UpdateMark.AT_ONCE) or not all(
            starts_first(view, self._service, key) for key in self._outdated_slots
        ):
            return None, self._rule.parallelism
        if may_surge:
            return Why.SURGE, SURGE_SLOTS
        return Why.AT_ONCE, 1 if self._starts_alone() else 0

    def _standing_by(self) -> int:
        """Count the old tasks that a surge has left, and that hold what a new one may need."""
        if mark_of(self._status) is not UpdateMark.SURGE:
            return 0
        tasks = self._make.view.tasks_of_service(self._service.id)
        return sum(task.wanted and not task.ended and stands_by(task) for task in tasks)

    def _starts_alone(self) -> bool:
        """Whether the first task of a broken site is starting, which others would slow down."""
        if not is_broken_site(self._make.view, self._service.spec):
            return False
        has_settled = any(slot.settled_at for slot in self._progress.slots)
        return not (has_settled or self._make.has_passed(self._status.started_at + LONE_START))

    def _drained_slots(self, counted: Container[TaskID]) -> int:
        """Count the slots that a drain is moving, and that the update will not replace."""
        view, turns = self._make.view, self._turns
        drained = {n.id for n in view.nodes() if n.spec.availability == Availability.DRAIN}
        if not (drained and self._outdated_slots and turns.apply):
            return 0
        return sum(
            any(task.node_id in drained for task in tasks)
            and not any(task.id in counted for task in tasks)
            for key, tasks in by_slot(view.tasks_of_service(self._service.id)).items()
            if key in turns.busy and key not in self._outdated_slots
        )

    # -- completion ----

    def _stop_drained(self) -> list[Group]:
        """Stop the old tasks that drained nodes have kept for successors without a node."""
        view, slots = self._make.view, {task.slot for task in self._waiting.tasks if task.slot}
        return [
            Group(stop([task], why, self._now), why, unchanged_objects=(self._service.id,))
            for task in view.tasks_of_service(self._service.id)
            if task.slot in slots and task.wanted and self._make.is_outdated(task)
            if not is_on_down_node(view, task) and (why := why_it_must_leave(view, task))
        ]

    def _complete(self) -> Service:
        state, message = UpdateState.COMPLETED, "update completed"
        if self._rollback:
            state, message = UpdateState.ROLLBACK_COMPLETED, "rollback completed"
        return self._with_status(state, message, update=None)

    def _with_status(
        self, state: UpdateState, message: str, update: UpdateProgress | None
    ) -> Service:
        status = UpdateStatus(
            state=state,
            started_at=self._status.started_at,
            completed_at=self._now if update is None else None,
            message=message,
            mark=UpdateMark.PAUSED_BY_FAILURE if state in PAUSED else None,
        )
        return msgspec.structs.replace(self._service, update=update, update_status=status)

    def _apply_failure_action(self, task: TaskID) -> Service | None:
        """Return the service with its update paused or rolled back; None to continue."""
        if self._rule.failure_action is FailureAction.CONTINUE:
            return None
        if lacks_restored_data(self._make.view, self._service):
            return None
        resumes = RESUMES if is_restoring(self._make.view, self._service) else ""
        if resumes and not self._rollback:
            message = Why.UPDATE_PAUSED(detail=task + resumes).text
            return self._with_status(UpdateState.PAUSED, message, self._progress)
        if self._rollback:
            message = Why.ROLLBACK_PAUSED(detail=task + resumes).text
            return self._with_status(UpdateState.ROLLBACK_PAUSED, message, self._progress)
        previous = fallback_spec(self._make.view, self._service)
        if self._rule.failure_action is FailureAction.ROLLBACK and previous is not None:
            if forbids_rollback(self._make.view, self._service):
                detail = f"{task}; it is not rolled back, because the data may be half migrated"
                message = Why.UPDATE_PAUSED(detail=detail).text
                return self._with_status(UpdateState.PAUSED, message, self._progress)
            missing = _missing_reference(self._make.view, previous)
            if missing:
                detail = f"{task}; it cannot be rolled back: {missing} was removed"
                message = Why.UPDATE_PAUSED(detail=detail).text
                return self._with_status(UpdateState.PAUSED, message, self._progress)
            message = Why.ROLLED_BACK(detail=task).text
            back = self._with_status(UpdateState.ROLLBACK_STARTED, message, self._progress)
            return msgspec.structs.replace(
                back,
                spec=previous,
                spec_version=self._service.spec_version + 1,
                previous_spec=None,
                previous_spec_version=0,
            )
        return self._with_status(
            UpdateState.PAUSED, Why.UPDATE_PAUSED(detail=task).text, self._progress
        )


def next_deadline(view: View, service: Service) -> datetime | None:
    """Return the earliest deadline among the new tasks of an update in progress."""
    slots = service.update.slots if service.update and _is_in_progress(service) else ()
    rule = rule_of(service)
    return min(
        (deadline_of(view, rule, s) for s in slots if s.settled_at is None), default=None
    )


def _missing_reference(view: View, spec: ServiceSpec) -> str:
    """Return the name of an object in the spec that no longer exists, or ""."""
    for wanted in spec.task_template.networks:
        network = view.network(NetworkID(wanted.target))
        if wanted.target != HOST_NETWORK and (network is None or network.pending_delete):
            return f"network {network.name if network is not None else wanted.target}"
    container = spec.task_template.container_spec
    if container is None:
        return ""
    for secret in container.secrets:
        if view.secret(SecretID(secret.secret_id)) is None:
            return f"secret {secret.secret_name}"
    for config in container.configs:
        if view.config(ConfigID(config.config_id)) is None:
            return f"config {config.config_name}"
    return ""


def _has_running_task(view: View, tasks: Sequence[Task]) -> bool:
    return any(
        task.wanted and task.status.state is TaskState.RUNNING
        for task in tasks
        if not is_on_down_node(view, task)
    )
