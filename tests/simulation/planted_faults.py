"""Deciders and other parts with deliberate faults, which the checks must find."""

import asyncio
from collections.abc import Callable, Iterable
from datetime import datetime
from typing import Any, override

import msgspec

from agent.cluster.tasks.worker import Worker
from manager.dispatcher.assignment_sender import AssignmentSender
from manager.dispatcher.draining_updates import DrainingUpdates
from manager.dispatcher.sessions import AgentSession, Sessions
from manager.orchestration.allocator import networks, node_subnets
from manager.orchestration.control_loop.loop import Row
from manager.orchestration.control_loop.table import TABLE
from manager.orchestration.nodes import constraint_enforcer
from manager.orchestration.restarts import task_reaper
from manager.orchestration.scheduler import schedule
from manager.orchestration.services import replicated_mode, rolling_update
from manager.orchestration.slots import held_tasks, transitions
from manager.orchestration.slots.transitions import release
from manager.orchestration.tasks.new_tasks import TaskMaker
from manager.state.serving import awaits_successor
from manager.state.slot_marks import kept_predecessor
from manager.state.view import NodeTotals, View
from manager.store.kv import KV
from manager.store.memory import Memory
from manager.store.read_barrier import ReadBarrier
from proto import dispatcher_pb2
from proto.convert import to_message
from shoal.model.assignment import Payload
from shoal.model.changes import Change, Decision, Delete, Group, Update
from shoal.model.ids import IdSource, NodeID, ServiceID
from shoal.model.objects import Node, Service, Task
from shoal.model.spec.service import (
    Replicated,
    ReplicatedJob,
    ServiceMode,
    ServiceSpec,
    UpdateConfig,
)
from shoal.model.states import TaskState

Decide = Callable[[View, str, datetime, IdSource], Decision]


def planted(name: str, decide: Decide) -> tuple[Row, ...]:
    """Return the table with one decider replaced."""
    assert name in {row.name for row in TABLE}
    return tuple(
        msgspec.structs.replace(row, decide=decide) if row.name == name else row
        for row in TABLE
    )


class _ChangedView:
    """Base class of views that misreport part of the state."""

    def __init__(self, view: View) -> None:
        self._view = view

    def __getattr__(self, name: str) -> Any:
        return getattr(self._view, name)


class _OtherSpec(_ChangedView):
    """A view that returns services with a modified spec."""

    def __init__(self, view: View, change: Callable[[ServiceSpec], ServiceSpec]) -> None:
        super().__init__(view)
        self._change = change

    def service(self, identity: ServiceID) -> Service | None:
        found = self._view.service(identity)
        if found is None:
            return None
        return msgspec.structs.replace(found, spec=self._change(found.spec))


class _NoHostPorts(_ChangedView):
    """A view in which all host ports are free."""

    def totals(self, node: NodeID) -> NodeTotals:
        return msgspec.structs.replace(self._view.totals(node), host_ports={})


class _NoRoutes(_ChangedView):
    """A view in which hosts have no routes of their own."""

    def nodes(self) -> Iterable[Node]:
        return [msgspec.structs.replace(node, routes=()) for node in self._view.nodes()]


def _with_true_specs(view: View, decision: Decision) -> Decision:
    """Return the decision with the real specs instead of the changed ones."""

    def true(change: Change) -> Change:
        obj = change.object
        found = view.service(ServiceID(obj.id))
        if isinstance(change, Update) and isinstance(obj, Service) and found is not None:
            return Update(msgspec.structs.replace(obj, spec=found.spec))
        if isinstance(obj, Task) and (owner := view.service(obj.service_id)) is not None:
            return type(change)(msgspec.structs.replace(obj, service_spec=owner.spec))
        return change

    groups = tuple(
        Group(tuple(true(change) for change in group.changes), group.reason)
        for group in decision.groups
    )
    return msgspec.structs.replace(decision, groups=groups)


def update_all_at_once(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Ignore the parallelism of updates."""

    def hasty(spec: ServiceSpec) -> ServiceSpec:
        config = spec.update_config or UpdateConfig()
        return msgspec.structs.replace(
            spec, update_config=msgspec.structs.replace(config, parallelism=0)
        )

    lied = _OtherSpec(view, hasty)
    return _with_true_specs(view, rolling_update.decide(lied, key, now, ids))


def schedule_on_taken_ports(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Ignore which host ports are in use."""
    return schedule.decide(_NoHostPorts(view), key, now, ids)


def stop_for_any_refusal(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Stop the old task of each successor that has got no node."""
    pairs = ((kept_predecessor(view, task), task) for task in view.pending_tasks())
    return Decision(
        groups=tuple(
            Group(release(TaskMaker(view, view.service(new.service_id), now, ids), old, new))
            for old, new in pairs
            if old is not None and new.status.err
        )
    )


def networks_anywhere(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Ignore the hosts' routes when choosing subnets for networks."""
    return networks.decide(_NoRoutes(view), key, now, ids)


def hosts_anywhere(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Ignore the hosts' routes when choosing subnets for hosts."""
    return node_subnets.decide(_NoRoutes(view), key, now, ids)


def start_beside(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Start a task without waiting for the previous one or the restart delay."""
    return _start(view, key, now, ids, lambda task: True)


def start_without_delay(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Start a task without waiting for the restart delay."""

    def alone(task: Task) -> bool:
        before = view.task(task.replaces) if task.replaces is not None else None
        return before is None or before.ended

    return _start(view, key, now, ids, alone)


def _start(
    view: View, key: str, now: datetime, ids: IdSource, may: Callable[[Task], bool]
) -> Decision:
    held = [
        task
        for task in view.tasks_of_service(ServiceID(key))
        if task.desired_state is TaskState.READY and not task.ended and may(task)
    ]
    eager = tuple(
        Group((Update(msgspec.structs.replace(task, desired_state=TaskState.RUNNING)),))
        for task in held
    )
    return Decision(groups=eager) if eager else held_tasks.start_held_tasks(view, key, now, ids)


def reap_what_lives(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Delete unwanted tasks without waiting until they have stopped."""
    doomed = tuple(
        Group((Delete(task),), "not wanted")
        for task in view.tasks_of_service(ServiceID(key))
        if not task.wanted and not task.ended
    )
    return Decision(groups=doomed) if doomed else task_reaper.decide(view, key, now, ids)


def one_too_many(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Start one replica too many."""

    def more(spec: ServiceSpec) -> ServiceSpec:
        replicated = spec.mode.replicated
        if replicated is None:
            return spec
        mode = ServiceMode(replicated=Replicated(replicas=(replicated.replicas or 0) + 1))
        return msgspec.structs.replace(spec, mode=mode)

    lied = _OtherSpec(view, more)
    return _with_true_specs(view, replicated_mode.decide(lied, key, now, ids))


def keep_what_was_taken_back(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Keep all tasks of a slot, also those of cancelled versions."""
    decision = replicated_mode.decide(view, key, now, ids)
    groups = tuple(group for group in decision.groups if group.reason != transitions.TOO_MANY)
    return msgspec.structs.replace(decision, groups=groups)


def stop_what_fits(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Stop a running task on each node that changes."""
    for task in view.tasks_of_node(NodeID(key)):
        service = view.service(task.service_id)
        if task.wanted and task.status.state is TaskState.RUNNING and service is not None:
            return Decision(groups=(Group(transitions.stop([task], "out of spite", now)),))
    return constraint_enforcer.decide(view, key, now, ids)


def wait_in_silence(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Never report why a task is pending."""
    decision = schedule.decide(view, key, now, ids)
    groups = tuple(
        group
        for group in decision.groups
        if all(
            isinstance(change.object, Task)
            and change.object.status.state is not TaskState.PENDING
            for change in group.changes
        )
    )
    return msgspec.structs.replace(decision, groups=groups)


POISONED = "s0"
"""The service on which deciders made by `raising` fail."""


def raising(name: str, raised: list[str]) -> tuple[Row, ...]:
    """Return the table with a decider that raises for one service only.

    The keys for which it raised are added to `raised`.
    """
    row = next(row for row in TABLE if row.name == name)

    def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
        service = view.service(ServiceID(key))
        if service is not None and service.spec.name == POISONED:
            raised.append(key)
            raise ZeroDivisionError("poisoned")
        return row.decide(view, key, now, ids)

    return planted(name, decide)


def _with_jobs(row: str, change: Callable[[ReplicatedJob], ReplicatedJob]) -> Decide:
    decide = next(candidate.decide for candidate in TABLE if candidate.name == row)

    def other(spec: ServiceSpec) -> ServiceSpec:
        job = spec.mode.replicated_job
        if job is None:
            return spec
        return msgspec.structs.replace(spec, mode=ServiceMode(replicated_job=change(job)))

    def lied_to(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
        return _with_true_specs(view, decide(_OtherSpec(view, other), key, now, ids))

    return lied_to


def _more_at_once(job: ReplicatedJob) -> ReplicatedJob:
    return ReplicatedJob(
        max_concurrent=(job.max_concurrent or 1) + 1, total_completions=job.total_completions
    )


def _more_completions(job: ReplicatedJob) -> ReplicatedJob:
    return ReplicatedJob(
        max_concurrent=job.max_concurrent, total_completions=(job.total_completions or 1) + 1
    )


too_many_at_once = _with_jobs("jobs", _more_at_once)
"""Runs one more task of a job at a time than allowed."""

too_many_completions = _with_jobs("jobs", _more_completions)
"""Runs a job once more than requested."""


# -- parts of managers and agents


def claim_no_volumes(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    return Decision()


class KeepsItsNetwork(Worker):
    """An agent that leaves the cluster but keeps its network."""

    @override
    async def release(self) -> None:
        return


class _NeverWaits(_ChangedView):
    """A memory that does not wait for revisions."""

    async def wait_for(self, revision: int) -> None:
        await asyncio.sleep(0.05)


class _NoBarrier(ReadBarrier):
    @override
    async def wait(self) -> int:
        return 0


def hasty_sessions(kv: KV, memory: Memory, barrier: ReadBarrier, *more: Any) -> Sessions:
    """Register agents without waiting until the manager has their applied revision."""
    return Sessions(kv, _NeverWaits(memory), _NoBarrier(kv, memory.wait_for), *more)  # type: ignore[arg-type]


class DrainsAtOnce(DrainingUpdates):
    """Treats each task that is to stop as drained at once."""

    @override
    def drained(self, task: Task) -> bool:
        return not task.wanted


class TellsAllSecrets(AssignmentSender):
    """Sends all secrets to every node."""

    @override
    async def _messages_to_send(
        self, session: AgentSession
    ) -> list[dispatcher_pb2.ManagerMessage]:
        news = await super()._messages_to_send(session)
        for message in news:
            if message.WhichOneof("said") == "assignments":
                difference = message.assignments.difference
                for secret in self._memory.secrets():
                    to_message(Payload(id=secret.id, data=b"-"), difference.secrets.add())
        return news


def stop_tasks_of_down_nodes(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Stop a task as soon as its node is down, without waiting for its successor."""
    service = view.service(ServiceID(key))
    lost = [t for t in view.tasks_of_service(ServiceID(key)) if awaits_successor(view, t)]
    if service is None or not lost:
        return held_tasks.start_held_tasks(view, key, now, ids)
    return Decision(groups=tuple(Group(transitions.stop([task], "down", now)) for task in lost))
