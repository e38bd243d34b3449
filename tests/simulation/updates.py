"""Checks that enough replicas are ready, and not more than requested.

Each stop of a running task needs a visible reason: its service or slot is no longer wanted, its
node cannot keep it, another task of its slot runs, or there is an update, which may have no
more slots down at a time than its parallelism. A slot whose new task has waited for an absent
node does not count, as far as such nodes have room. If an update stops tasks whose successors
have no node, all of these must fit together. Delayed tasks must not start too early.
"""

from collections.abc import Iterable, Sequence
from datetime import datetime, timedelta

from msgspec import Struct

from shoal.model.changes import Event
from shoal.model.ids import NodeID, ServiceID, TaskID
from shoal.model.objects import Node, Service, Task
from shoal.model.shutdowns import NodeMachine
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import TaskState
from tests.simulation.room import fit_together, fits, uses_room
from tests.simulation.slots import (
    SlotKey,
    by_slot,
    creation_order,
    ended_by_itself,
    is_absent,
    may_be_finished,
    slot_key_of,
)
from tests.simulation.specs import (
    Pace,
    host_ports,
    is_job,
    is_replicated,
    meets,
    pace_of,
    replicas_of,
    restarts_of,
)
from tests.simulation.truth import STALE, Revision, ServiceState, Truth
from tests.simulation.virtual_time import BEGIN

SLACK = 1e-3
_NO_REASON = "for no reason that could be seen"

SlotID = tuple[ServiceID, SlotKey]


class _Down(Struct):
    """A slot that an update to `version` took down, with the times of the stop and the
    recovery.
    """

    version: int
    since: float
    settled: float | None = None


class Readiness:
    """Checks the task stops, starts and restarts of each revision."""

    def __init__(self, truth: Truth) -> None:
        self._truth = truth
        self._down: dict[SlotID, _Down] = {}
        self._excused: set[TaskID] = set()
        self._refused: set[TaskID] = set()
        self._shutdown_ended: dict[str, float] = {}
        self._node_changed: dict[str, float] = {}

    def _recently_shutting_down(self, node: NodeID | None) -> bool:
        """Whether the node's agent reports a shutdown, or the leader may still think so."""
        record = self._truth.view.keyed(NodeMachine, node) if node is not None else None
        machine = record.report if record is not None else None
        ended = self._shutdown_ended.get(NodeMachine.id_for(node or ""), float("-inf"))
        return bool(machine and machine.is_shutting_down) or self._truth.now() < ended + STALE

    def check(self, revision: Revision) -> None:
        self._remember(revision)
        self._forget_excused_slots()
        tasks = [event for event in revision.events if isinstance(event.object, Task)]
        if not tasks:
            return
        self._settle(tasks)
        self._stops(revision)
        for event in tasks:
            before, after = event.before, event.after
            if isinstance(before, Task) and isinstance(after, Task):
                if (
                    before.desired_state is TaskState.READY < after.desired_state
                    and after.wanted
                ):
                    self._released(after)
            elif isinstance(after, Task):
                if after.desired_state is not TaskState.READY:
                    self._released(after)
                self._made(after, revision)

    def _remember(self, revision: Revision) -> None:
        for event in revision.events:
            if isinstance(event.before, NodeMachine) and event.before.session:
                self._shutdown_ended[event.before.id] = revision.at
            if isinstance(event.before, Node) and _labels(event.before) != _labels(event.after):
                self._node_changed[event.before.id] = revision.at
            task = event.after
            if isinstance(task, Task) and task.status.state <= TaskState.PENDING:
                self._refused.add(task.id)
            if isinstance(event.after, Service) and event.after.update_status is None:
                self._forget_failed_slots(event.after)

    def _forget_failed_slots(self, service: Service) -> None:
        """A user's update, even to the same spec, ends the delay after a task that failed."""
        for task in self._truth.view.tasks_of_service(service.id):
            down = self._down.get(slot_id := (service.id, slot_key_of(task)))
            if down and down.settled and task.spec_version == down.version and task.ended:
                del self._down[slot_id]

    def _forget_excused_slots(self) -> None:
        """A replica that waits for a down, drained or paused node leaves the update.

        That node must meet its constraints, and have room for it after the older ones. A slot
        that has a task elsewhere waits for nothing.
        """
        view = self._truth.view
        absent = {
            node.id: node for node in view.nodes() if is_absent(node) and node.description
        }
        waiting: dict[tuple[ServiceID, int], list[Task]] = {}
        for task in view.pending_tasks() if absent else ():
            others = (other for other in self._tasks_of_slot(task) if not other.ended)
            is_elsewhere = any(
                other.node_id and other.node_id not in absent for other in others
            )
            if task.slot and task.status.err and not is_elsewhere:
                waiting.setdefault((task.service_id, task.spec_version), []).append(task)
        for (service, _), tasks in waiting.items():
            slots = {(service, task.slot) for task in tasks}
            present = {
                node.id: [
                    t for t in self._tasks_on(node) if (t.service_id, t.slot) not in slots
                ]
                for node in absent.values()
            }
            for task in sorted(tasks, key=creation_order):
                nodes = (node for node in absent.values() if self._may_meet(node, task))
                if node := next((n for n in nodes if fits(task, n, present[n.id])), None):
                    present[node.id].append(task)
                    self._excused.add(task.id)
                    self._down.pop((service, slot_key_of(task)), None)

    # -- stops

    def _stops(self, revision: Revision) -> None:
        """Check the stopped tasks; of several in one slot, only the last one counts."""
        last: dict[SlotID, Task] = {}
        for before, _ in revision.stops():
            slot_id = (before.service_id, slot_key_of(before))
            last[slot_id] = max(last.get(slot_id, before), before, key=creation_order)
        for task in last.values():
            self._stopped(task)
        self._successors_fit(revision)

    def _successors_fit(self, revision: Revision) -> None:
        """Check the new tasks without a node whose kept old tasks stop."""
        view, stopped = self._truth.view, {old.id: old for old, _ in revision.stops()}
        released = [
            event.after
            for event in revision.events
            if isinstance(event.after, Task) and event.after.replaces in stopped
            if event.after.wanted and event.after.status.state <= TaskState.PENDING
            if event.after.start_after and event.after.start_after == event.after.updated_at
        ]
        if not released:
            return
        nodes = [node for node in view.nodes() if node.description is not None]
        wanted = [
            (
                task,
                [n for n in nodes if task.node_id in (None, n.id) and self._may_meet(n, task)],
            )
            for task in released
        ]
        if not fit_together(wanted, {node.id: self._tasks_on(node) for node in nodes}):
            names = ", ".join(self._truth.name(stopped[task.replaces]) for task in released)
            self._truth.report(f"{names} stopped for successors that do not all fit")

    def _may_meet(self, node: Node, task: Task) -> bool:
        """Whether a node meets the task's constraints, or the leader may still think so."""
        changed = self._node_changed.get(node.id, float("-inf"))
        return meets(node, task.service_spec) or self._truth.now() < changed + STALE

    def _tasks_on(self, node: Node) -> list[Task]:
        return list(filter(uses_room, self._truth.view.tasks_of_node(node.id)))

    def _stopped(self, task: Task) -> None:
        service = self._truth.view.service(task.service_id)
        if service is None or is_job(service.spec) or self._truth.recently_unfit(task.node_id):
            return
        recent_states = self._truth.recent_states(service)
        if (
            self._surplus(service, task, recent_states)
            or is_misplaced(self._truth, task, recent_states)
            or task.moves
            or self._recently_shutting_down(task.node_id)
        ):
            return
        name = self._truth.name(task)
        beside = [
            other for other in self._tasks_of_slot(task) if other.wanted and other.id != task.id
        ]
        replaced = any(other.status.state is TaskState.RUNNING for other in beside)
        if all(makes_same_tasks(held.spec, task.service_spec) for held in recent_states):
            why = "for another, and was right all the while" if replaced else _NO_REASON
            self._truth.report(f"{name} was stopped {why}")
            return
        if replaced:
            return
        rules = [pace_of(held.spec, rollback=held.back) for held in recent_states]
        if not any(
            _stops_first(rule, held, task)
            for rule, held in zip(rules, recent_states, strict=True)
        ):
            self._truth.report(f"{name} was stopped before its successor ran (start-first)")
        watched = {slot.task for slot in service.update.slots} if service.update else set()
        if any(other.id in self._excused - watched for other in beside):
            return
        slot_id = (task.service_id, slot_key_of(task))
        # The deadline of a successor that found no node has run while the old task was kept.
        began = (
            (t.created_at - BEGIN).total_seconds() for t in beside if t.id in self._refused
        )
        self._down[slot_id] = _Down(service.spec_version, max(began, default=self._truth.now()))
        busy = [
            (key[1], down)
            for key, down in self._down.items()
            if key[0] == service.id
            and not self._passed_over(key[1], down, service)
            and self._busy(down, service, rules)
        ]
        limit = max((rule.parallelism or 1 << 30) for rule in rules)
        if len(busy) > limit:
            self._truth.report(
                f"{len(busy)} slots of {service.spec.name} are down for an update that allows"
                f" {limit}: {busy}"
            )

    def _passed_over(self, slot_key: SlotKey, down: _Down, service: Service) -> bool:
        """Whether an update leaves a slot out because its node is lost or accepts no new tasks.

        Changes that an earlier update started on such a node continue independently.
        """
        if not slot_key[1]:
            return False
        identity = NodeID(slot_key[1])
        if self._truth.recently_unfit(identity) or self._recently_shutting_down(identity):
            return True
        node = self._truth.view.node(identity)
        return down.version != service.spec_version and (node is None or is_absent(node))

    def _busy(self, down: _Down, service: Service, rules: Sequence[Pace]) -> bool:
        now = self._truth.now()
        deadline = min(rule.deadline for rule in rules)
        if now >= down.since + deadline - SLACK:
            return False
        delay = min(rule.delay for rule in rules)
        if down.settled is None:
            return True
        return down.version == service.spec_version and now < down.settled + delay - SLACK

    def _settle(self, events: Iterable[Event]) -> None:
        """Mark slots as done whose new task runs, has ended or is no longer wanted."""
        for event in events:
            task = event.object
            assert isinstance(task, Task)
            down = self._down.get((task.service_id, slot_key_of(task)))
            if down is None or down.settled is not None:
                continue
            wanted = [other for other in self._tasks_of_slot(task) if other.wanted]
            if not wanted or any(other.status.state >= TaskState.RUNNING for other in wanted):
                down.settled = self._truth.now()

    def _tasks_of_slot(self, task: Task) -> list[Task]:
        slot_key = slot_key_of(task)
        return [
            other
            for other in self._truth.view.tasks_of_service(task.service_id)
            if slot_key_of(other) == slot_key
        ]

    def _surplus(
        self, service: Service, task: Task, recent_states: Sequence[ServiceState]
    ) -> bool:
        """Whether there are more slots, running or finished, than a recent spec asks for."""
        if not is_replicated(service.spec):
            return False
        occupied = {
            slot_key
            for slot_key, tasks in by_slot(
                self._truth.view.tasks_of_service(service.id)
            ).items()
            if any(other.wanted for other in tasks) or may_be_finished(tasks)
        }
        occupied.add(slot_key_of(task))
        return len(occupied) > min(replicas_of(held.spec) for held in recent_states)

    # -- starts

    def _released(self, task: Task) -> None:
        """Check that a task does not start before its delay is over."""
        due = task.start_after
        if due is not None and self._instant() < due - timedelta(seconds=SLACK):
            self._truth.report(f"{self._truth.name(task)} was let start before its delay")

    def _made(self, task: Task, revision: Revision) -> None:
        service = self._truth.view.service(task.service_id)
        if service is None:
            return
        recent_states = self._truth.recent_states(service)
        if is_replicated(service.spec):
            wanted = [t for t in self._truth.view.tasks_of_service(service.id) if t.wanted]
            slots = len({slot_key_of(other) for other in wanted})
            most = max(replicas_of(held.spec) for held in recent_states)
            if slots > most:
                self._truth.report(f"{service.spec.name} has {slots} slots for {most} replicas")
        mine = [
            other for other in self._tasks_of_slot(task) if other.wanted and not other.ended
        ]
        starting = [
            other
            for other in mine
            if not self._truth.recently_unfit(other.node_id) or other.node_id is None
        ]
        if len(starting) > 2:
            self._truth.report(
                f"{len(starting)} tasks are wanted in one slot of {service.spec.name}"
            )
        self._restarted(task, revision)

    def _restarted(self, task: Task, revision: Revision) -> None:
        """Check that a task that replaces a failed one waits as the restart policy says.

        The check is skipped if the slot is moved off its node in the same revision.
        """
        gives_up = [event.before for event in revision.events if isinstance(event.before, Task)]
        if any(
            slot_key_of(previous) == slot_key_of(task)
            and previous.service_id == task.service_id
            and not previous.ended
            and self._truth.recently_unfit(previous.node_id)
            for previous in gives_up
        ):
            return
        for event in revision.events:
            before, after = event.before, event.after
            if (
                isinstance(before, Task)
                and isinstance(after, Task)
                and before.wanted
                and not after.wanted
                and ended_by_itself(before)
                and before.spec_version == task.spec_version
                and before.service_id == task.service_id
                and slot_key_of(before) == slot_key_of(task)
                and not self._truth.recently_unfit(before.node_id)
            ):
                held_until = before.start_after
                if held_until is not None and self._instant() < held_until:
                    self._truth.report(f"{self._truth.name(before)} was followed too soon")
                delay = timedelta(seconds=restarts_of(task.service_spec).delay)
                start = task.start_after or task.created_at
                if delay and start < task.created_at + delay:
                    self._truth.report(
                        f"{self._truth.name(task)} does not wait to be restarted"
                    )

    def _instant(self) -> datetime:
        return BEGIN + timedelta(seconds=self._truth.now())


def is_misplaced(truth: Truth, task: Task, recent_states: Sequence[ServiceState]) -> bool:
    """Whether the task's node was removed, or fails a constraint of a recent spec."""
    node = truth.view.node(task.node_id) if task.node_id is not None else None
    if node is None:
        return True
    specs = (task.service_spec, *(held.spec for held in recent_states))
    return not all(meets(node, spec) for spec in specs)


def _labels(node: object) -> object:
    """Return what constraints can ask about."""
    return (node.spec.labels, node.role, node.description) if isinstance(node, Node) else None


def makes_same_tasks(one: ServiceSpec, other: ServiceSpec) -> bool:
    return one.task_template == other.task_template and one.endpoint_spec == other.endpoint_spec


def _stops_first(rule: Pace, held: ServiceState, task: Task) -> bool:
    return not rule.starts_first or (not task.slot and bool(host_ports(held.spec)))
