"""A small cluster without a store: the real deciders, and agents that always comply.

As in the control loop, a pass runs the rows in order over one draft, woken by earlier events.
`settle` runs deciders and agents until both are idle, then advances time to the next timer.
Every step checks the invariants (`never`).
"""

from collections.abc import Callable, Iterator, Sequence
from datetime import datetime, timedelta
from heapq import heappop, heappush
from itertools import takewhile

import msgspec

from manager.orchestration.control_loop.table import TABLE
from manager.state.sidecars import joined_tasks
from manager.state.view import NO_TOTALS, NodeTotals
from manager.store.draft import Draft
from manager.store.tables import Tables
from shoal.model.changes import Create, Delete, Event, Group
from shoal.model.defaults import endpoint_of, is_host_port, protocol_of
from shoal.model.objects import Service, ServiceVersion, StoredObject, Task, TaskStatus
from shoal.model.services.resources import reservations_of
from shoal.model.sidecars import network_owner
from shoal.model.states import NodeState, TaskState, is_terminal
from tests.builders import START, Ids

MOST_ROUNDS = 400


class World:
    """State, time and dirty keys. `fails` selects the tasks that fail instead of running."""

    def __init__(self, fails: Callable[[Task], bool] = lambda _: False) -> None:
        self.tables = Tables()
        self.now = START
        self.ids = Ids("t")
        self.fails = fails
        self._dirty: list[dict[str, None]] = [{} for _ in TABLE]
        self._timers: list[tuple[datetime, int, str]] = []

    # -- changes -------------------------------------------------------------------------------

    def put(self, thing: StoredObject) -> None:
        """Write an object, as a writer other than the leader would."""
        if isinstance(thing, Service):
            version = f"{thing.id}/{thing.spec_version}"
            if self.tables.find(version) is None:
                self._write(
                    ServiceVersion(
                        id=version,
                        service_id=thing.id,
                        number=thing.spec_version,
                        spec=thing.spec,
                    )
                )
        self._write(thing)

    def drop(self, identity: str) -> None:
        before = self.tables.drop(identity)
        self._tell(Event(before=before))

    def _write(self, thing: StoredObject) -> None:
        before = self.tables.put(thing)
        self._tell(Event(before=before, after=thing))

    def _tell(self, event: Event) -> None:
        for position, row in enumerate(TABLE):
            self._dirty[position].update(dict.fromkeys(row.keys_to_wake(event, self.tables)))

    def wait(self, seconds: float) -> None:
        self.now += timedelta(seconds=seconds)

    # -- deciding ------------------------------------------------------------------------------

    def decide(self, written: Callable[[int], bool] = lambda _: True) -> int:
        """Run one pass; `written` selects by position the groups that are stored.

        Groups after a lost one are lost too, and all keys of the pass are requeued, as in the
        control loop. Returns the number of groups.
        """
        while self._timers and self._timers[0][0] <= self.now:
            _, position, key = heappop(self._timers)
            self._dirty[position][key] = None
        draft = Draft(self.tables)
        looked: list[tuple[int, str]] = []
        groups = [
            group
            for position in range(len(TABLE))
            for group in self._row(position, draft, looked)
        ]
        kept = [group for at, group in takewhile(lambda e: written(e[0]), enumerate(groups))]
        for group in kept:
            self._commit(group)
        if len(kept) < len(groups):
            for position, key in looked:
                self._dirty[position][key] = None
        return len(groups)

    def _row(
        self, position: int, draft: Draft, looked: list[tuple[int, str]]
    ) -> Iterator[Group]:
        row, dirty = TABLE[position], self._dirty[position]
        while dirty:
            key = next(iter(dirty))
            del dirty[key]
            looked.append((position, key))
            decision = row.decide(draft, key, self.now, self.ids)
            if decision.wake_at is not None:
                assert decision.wake_at > self.now, f"{row.name} wakes in the past"
                heappush(self._timers, (decision.wake_at, position, key))
            for group in decision.groups:
                yield group
                for event in draft.apply(group.changes):
                    for later in range(position + 1, len(TABLE)):
                        woken = TABLE[later].keys_to_wake(event, draft)
                        self._dirty[later].update(dict.fromkeys(woken))

    def _commit(self, group: Group) -> None:
        for change in group.changes:
            before = self.tables.find(change.object.id)
            if isinstance(before, Task) and isinstance(change.object, Task):
                check_move(before, change.object)
                check_place(self.tables, before, change.object)
            if isinstance(change, Delete):
                self.drop(change.object.id)
                continue
            assert isinstance(change, Create) is (before is None), change
            if isinstance(change.object, Service):
                self.put(change.object)
            else:
                self._write(change.object)

    # -- agents --------------------------------------------------------------------------------

    def obey(self, only: Callable[[Task], bool] = lambda _: True) -> int:
        """Advance each task of a ready node one step toward its desired state."""
        moved = 0
        for task in tuple(self.tables.tasks()):
            node = self.tables.node(task.node_id) if task.node_id is not None else None
            if node is None or node.state is not NodeState.READY or not only(task):
                continue
            state = self._next(task)
            if state is not None:
                self.report(task, state)
                moved += 1
        return moved

    def report(self, task: Task, state: TaskState) -> None:
        status = TaskStatus(state=state, timestamp=self.now, message=state.api_name)
        self._write(msgspec.structs.replace(task, status=status))

    def _next(self, task: Task) -> TaskState | None:
        state, desired = task.status.state, task.desired_state
        if state < TaskState.ASSIGNED or is_terminal(state):
            return None
        if desired >= TaskState.SHUTDOWN:
            return TaskState.SHUTDOWN
        if state < TaskState.READY:
            return TaskState.READY
        if desired is TaskState.READY:
            return None
        if self.fails(task):
            return TaskState.FAILED
        if state < TaskState.RUNNING:
            return TaskState.RUNNING
        return TaskState.COMPLETE if desired is TaskState.COMPLETE else None

    # -- the end -------------------------------------------------------------------------------

    def settle(self, until: timedelta = timedelta(hours=1)) -> None:
        """Run deciders and agents until nothing changes and no timer is due."""
        end = self.now + until
        for _ in range(MOST_ROUNDS):
            busy = self.decide()
            never(self.tables)
            busy += self.obey()
            never(self.tables)
            if busy or any(self._dirty):
                continue
            if not self._timers or self._timers[0][0] > end:
                self.check_quiet()
                return
            self.now = max(self.now, self._timers[0][0])
        raise AssertionError(f"no fixed point after {MOST_ROUNDS} rounds: {self.story()}")

    def check_quiet(self) -> None:
        """Check that no decider would change anything, for any key."""
        for row in TABLE:
            for key in row.all_keys(self.tables):
                decision = row.decide(self.tables, key, self.now, self.ids)
                assert not decision.groups, f"{row.name} was not woken for {key}: {decision}"

    def story(self) -> Sequence[str]:
        return [
            f"{t.id} slot {t.slot} v{t.spec_version} on {t.node_id}: {t.status.state.name}"
            f" -> {t.desired_state.name} {t.status.message!r} {t.reason!r}"
            for t in self.tables.tasks()
        ]

    def running(self, service: str, version: int | None = None) -> list[Task]:
        return [
            task
            for task in self.tables.tasks()
            if task.service_id == service
            and task.wanted
            and task.status.state is TaskState.RUNNING
            and (version is None or task.spec_version == version)
        ]


def check_move(before: Task, after: Task) -> None:
    """Check that a task's state never regresses and its node and slot stay fixed."""
    assert after.status.state >= before.status.state, (before, after)
    if before.status.state > TaskState.READY or before.desired_state > TaskState.READY:
        assert after.desired_state >= before.desired_state, (before, after)
    assert before.node_id is None or after.node_id == before.node_id, (before, after)
    assert (after.slot, after.service_id) == (before.slot, before.service_id)
    assert after.spec_version == before.spec_version


def check_place(tables: Tables, before: Task, after: Task) -> None:
    """Check independently of the scheduler that an assigned task fits its node."""
    if before.status.state >= TaskState.ASSIGNED or after.status.state < TaskState.ASSIGNED:
        return
    node = tables.node(after.node_id) if after.node_id is not None else None
    assert node is not None
    assert (node.state, node.spec.availability) == (NodeState.READY, "active")
    placement = after.spec.placement
    for constraint in placement.constraints if placement is not None else ():
        label, _, value = constraint.partition("==")
        assert node.spec.labels.get(label.removeprefix("node.labels.")) == value
    there = [
        task
        for task in tables.tasks_of_node(node.id)
        if task.wanted and not task.ended and task.status.state >= TaskState.ASSIGNED
    ]
    there = [task for task in there if not any(follows(new, task) for new in (*there, after))]
    taken = sum(reservations_of(task.spec).memory_bytes for task in (*there, after))
    assert node.description is not None
    assert taken <= node.description.resources.memory_bytes
    if placement is not None and placement.max_replicas:
        same = [task for task in there if task.spec == after.spec]
        assert len(same) < placement.max_replicas


def follows(new: Task, old: Task) -> bool:
    """Whether a task has not started, and may not while the one that it replaces runs."""
    may_run = new.desired_state is TaskState.RUNNING and old.wanted
    return new.replaces == old.id and new.status.state < TaskState.STARTING and not may_run


def never(tables: Tables) -> None:
    """Check the invariants that must hold in every state of the cluster."""
    check_sidecars(tables)
    held: dict[tuple[str, str, int], Task] = {}
    totals: dict[str, NodeTotals] = {}
    for task in tables.tasks():
        if task.node_id is None:
            continue
        if task.ended or task.status.state < TaskState.ASSIGNED:
            continue
        recount(totals.setdefault(task.node_id, NodeTotals()), task)
        if tables.node(task.node_id) is None:
            continue
        for port in endpoint_of(task.service_spec).ports:
            if is_host_port(port) and port.published_port:
                at = (task.node_id, protocol_of(port), port.published_port)
                other = held.setdefault(at, task)
                is_pair = follows(task, other) or follows(other, task)
                assert other is task or is_pair, f"{at} is held by {other.id} and {task.id}"
    for node in tables.nodes():
        kept = tables.totals(node.id)
        assert kept == totals.get(node.id, NO_TOTALS), f"totals of {node.id}"


def check_sidecars(tables: Tables) -> None:
    """A sidecar is on its owner's node, and no slot has two tasks in one network namespace."""
    listening: dict[tuple[str, int, str], Task] = {}
    for task in tables.tasks():
        for name, owner in joined_tasks(tables, task).items():
            if owner is None or task.ended:
                continue
            assert owner.node_id == task.node_id, f"{task.id} is not with {name}"
            if task.status.state >= TaskState.STARTING and name == network_owner(
                task.service_spec
            ):
                other = listening.setdefault((task.service_id, task.slot, owner.id), task)
                assert other is task, f"{other.id} and {task.id} both run in {owner.id}"


def recount(totals: NodeTotals, task: Task) -> None:
    """Add a task's resource usage to its node's totals, computed from its spec."""
    for port in endpoint_of(task.service_spec).ports:
        if is_host_port(port) and port.published_port:
            at = (protocol_of(port), port.published_port)
            totals.host_ports[at] = totals.host_ports.get(at, 0) + 1
    for resource in task.generic_resources:
        if resource.discrete_resource_spec is not None:
            kind = resource.discrete_resource_spec.kind
            count = totals.discrete.get(kind, 0) + resource.discrete_resource_spec.value
            totals.discrete[kind] = count
        if resource.named_resource_spec is not None:
            name = (resource.named_resource_spec.kind, resource.named_resource_spec.value)
            totals.named[name] = totals.named.get(name, 0) + 1
    if not task.wanted:
        return
    totals.tasks += 1
    totals.by_service[task.service_id] = totals.by_service.get(task.service_id, 0) + 1
    totals.nano_cpus += reservations_of(task.spec).nano_cpus
    totals.memory_bytes += reservations_of(task.spec).memory_bytes
