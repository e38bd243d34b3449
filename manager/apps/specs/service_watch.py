"""Decides whether a service is running, has failed, or needs more time. Pure.

The orchestrators retry forever, but a deploy must finish. Timeouts are kept only in memory, so
a new leader resets them.
"""

from collections import Counter
from datetime import datetime, timedelta

import msgspec

from manager.orchestration.orchestrator import one_shots
from manager.orchestration.orchestrator.readiness import (
    CRASHES,
    IN_PROGRESS,
    NO_NODE,
    PAUSED,
    Readiness,
    readiness_of,
    trouble_of,
    update_state,
)
from manager.orchestration.orchestrator.slots import (
    awaits_reboot,
    creation_order,
    slot_key_of,
    stopping,
    unreachable,
)
from manager.orchestration.orchestrator.update_rules import is_completed_early
from manager.orchestration.replication.nodes import copy_on, is_down
from manager.orchestration.scheduler.replicated_volumes import replicated
from manager.orchestration.scheduler.volume_holds import HELD
from manager.orchestration.scheduler.volume_hosts import pinned_volumes
from manager.serving import is_unhealthy
from manager.start_failures import is_blamed_on_node, start_error
from manager.stop_times import stop_time
from manager.view import View
from manager.volume_writers import awaits_grace_period
from shoal.model.canary.records import Canary, is_candidate
from shoal.model.defaults import job_schedule, update_rule
from shoal.model.ids import NetworkID, TaskID
from shoal.model.ingress.port_readiness import ClosedPort, closed_port_of
from shoal.model.lifecycle_hooks import POST_START
from shoal.model.objects import Service, Task
from shoal.model.replication.records import Phase
from shoal.model.replication.reports import CopyState
from shoal.model.run_options import run_options
from shoal.model.shutdowns import NodeShutdown
from shoal.model.states import TaskState

"""This many exits in one slot are a crash loop. Fewer are common while a database starts."""
NO_ROOM_WAIT = timedelta(seconds=15)
ERROR_WAIT = timedelta(seconds=60)
"""How long an agent may keep retrying, such as during a registry outage."""
PORT_WAITS = {
    ClosedPort.OTHER_ADDRESS: timedelta(seconds=15),
    ClosedPort.OTHER_PORT: timedelta(minutes=2),
}
"""How long a routed port may stay closed, by cause; otherwise the update deadline applies."""
COPY_WAIT = timedelta(minutes=15)
"""How long nodes may work on the copies of a replicated volume that a task waits for."""
SETUP_WAIT = timedelta(seconds=60)
"""How long a likely job gets to exit. After the deploy, it would be restarted instead."""
HOOK_WAIT = timedelta(minutes=10)
"""Extra time beyond the update deadline for hooks, which have no timeout of their own."""


class Trouble(msgspec.Struct, frozen=True):
    """Why a service has failed, and the task that shows it."""

    message: str
    task: Task | None = None


class ServiceWatch:
    """Monitors one service's rollout of one spec. `look` refreshes the attributes.

    Attributes:
        is_settled: all tasks have completed, or have run for the update's monitor period.
    """

    def __init__(self, view: View, service: Service, now: datetime, timeout: timedelta) -> None:
        self._timeout = timeout
        self._old = {task.id for task in view.tasks_of_service(service.id) if task.ended}
        self._old_stop_time = max(
            (
                stop_time(view, task.service_spec)
                for task in view.tasks_of_service(service.id)
                if not task.ended
            ),
            default=timedelta(),
        )
        self._crashed: dict[TaskID, Task] = {}
        self._seen: set[tuple[object, TaskState, str, ClosedPort | None]] = set()
        self._progress_at = now
        self._copying_since: datetime | None = None
        self._running_since: dict[TaskID, datetime] = {}
        self.tasks: Readiness = readiness_of(view, service)
        self.is_settled = False
        self.trouble: Trouble | None = None

    def look(
        self, view: View, service: Service, now: datetime, *, room_is_coming: bool = False
    ) -> None:
        """Evaluate the service's current state.

        With `room_is_coming`, other updates will free memory or IP addresses, so time spent
        waiting for them is not counted.
        """
        self.tasks = tasks = readiness_of(view, service)
        self._crashed |= {task.id: task for task in tasks.crashed if task.id not in self._old}
        states = {
            (slot_key_of(task), task.status.state, task.status.message, port)
            for task in (*tasks.running, *tasks.coming, *tasks.completed)
            if (port := closed_port_of(task.status.err)) or not task.status.err
        }
        if not states <= self._seen:
            self._seen |= states
            self._progress_at = now
        blocked = tasks.blocked
        if (
            blocked
            and lacks_room(blocked)
            and (room_is_coming or awaits_candidate(view, blocked))
        ):
            self._progress_at = now
        for task in tasks.running:  # its host's clock may be ahead or behind
            reported = max(task.status.timestamp, task.created_at)
            self._running_since.setdefault(task.id, min(reported, now))
        monitor = self._monitor(view, service, now)
        self.is_settled = bool(job_schedule(service.spec)) or (
            tasks.is_ready
            and update_state(service) not in (*IN_PROGRESS, *PAUSED)
            and all(now >= self._running_since[task.id] + monitor for task in tasks.running)
        )
        if not self.is_settled:
            self.trouble = self._failure(view, service) or self._stall(view, service, now)

    def _monitor(self, view: View, service: Service, now: datetime) -> timedelta:
        rule = update_rule(service.spec)
        if is_completed_early(service):
            return timedelta()
        if not one_shots.is_likely(view, service, now):
            return rule.monitor
        return max(rule.monitor, min(SETUP_WAIT, self._timeout or rule.deadline))

    def node_faults(self, view: View) -> dict[str, str]:
        """Return why nodes could not start tasks during this rollout, by node name."""
        return {
            node.name: start_error(task)
            for task in self.tasks.retried
            if task.id not in self._old and task.node_id and (node := view.node(task.node_id))
        }

    def restart_clock(self, now: datetime) -> None:
        """Reset the timeout, because the tasks were waiting for another service."""
        self._progress_at = now

    def cause(self, view: View, service: Service) -> Trouble:
        """Explain why the updater paused or rolled back the update."""
        ended = [
            task
            for task in view.tasks_of_service(service.id)
            if task.id not in self._old
            and task.status.state in (TaskState.FAILED, TaskState.REJECTED, TaskState.COMPLETE)
            and not is_blamed_on_node(view, task)
        ]
        ended += filter(is_unhealthy, view.tasks_of_service(service.id))
        suspects = ended or list(self._crashed.values()) or self.tasks.coming
        if not suspects:
            return Trouble("its update was stopped")
        task = max(suspects, key=creation_order)
        return Trouble(trouble_of(task), task)

    def _failure(self, view: View, service: Service) -> Trouble | None:
        if update_state(service) in PAUSED:
            return self.cause(view, service)
        if self.tasks.given_up:
            return Trouble(trouble_of(self.tasks.given_up[0]), self.tasks.given_up[0])
        ends = Counter(slot_key_of(task) for task in self._crashed.values())
        for task in reversed(self._crashed.values()):
            if (count := ends[slot_key_of(task)]) >= CRASHES:
                return Trouble(f"{trouble_of(task)} ({count} times)", task)
        return None

    def _stall(self, view: View, service: Service, now: datetime) -> Trouble | None:
        waited = now - self._progress_at - view.stalled_since(self._progress_at)
        blocked = self.tasks.blocked
        if not self._timeout and self._awaits_reboot(view):
            self._progress_at = now  # the node returns, or counts as lost
            return None
        if not self._timeout and any(
            awaits_grace_period(view, task, now) for task in self.tasks.coming
        ):
            self._progress_at = now
            return None
        if self.tasks.lacks_nodes:
            return Trouble(NO_NODE) if waited >= (self._timeout or NO_ROOM_WAIT) else None
        if blocked is not None and blocked.status.err.startswith(HELD) and not self._timeout:
            self._progress_at = now  # a restore is loading its data, and a hold always ends
            return None
        if (
            blocked is not None
            and not self._timeout
            and self._awaits_copies(view, blocked, now)
        ):
            self._progress_at = now
            return None
        if blocked is not None:
            limit = self._timeout or _time_to_unblock(view, service, blocked)
            return Trouble(trouble_of(blocked), blocked) if waited >= limit else None
        rule = update_rule(service.spec)
        to_stop = max(stop_time(view, service.spec), self._old_stop_time)
        limit = self._timeout or rule.deadline + to_stop
        limit += rule.delay + (rule.monitor if self.tasks.is_ready else timedelta())
        # A health check has its own timeout, and a running job has none.
        is_busy = any(task.status.state >= TaskState.STARTING for task in self.tasks.coming)
        if waited < limit:
            return None
        if is_busy and not self._timeout:
            return self._hanging_hook(service) if waited >= limit + HOOK_WAIT else None
        task = next(iter((*reversed(self._crashed.values()), *self.tasks.coming)), None)
        why = f": {trouble_of(task)}" if task is not None else ""
        return Trouble(f"no progress for {limit.total_seconds():.0f} s{why}", task)

    def _awaits_reboot(self, view: View) -> bool:
        if self.tasks.lacks_nodes:
            return bool(view.all_keyed(NodeShutdown))
        return self.tasks.blocked is not None and awaits_reboot(self.tasks.blocked)

    def _awaits_copies(self, view: View, task: Task, now: datetime) -> bool:
        """Whether the task's replicated volumes are still being created, converted or moved."""
        is_pending = task.status.state is TaskState.PENDING
        volumes = replicated(view, pinned_volumes(view, task)) if is_pending else []
        records = (volume.record for volume in volumes)
        busy = [
            r for r in records if r.phase is not Phase.REPLICATED or r.successor is not None
        ]
        if not busy:
            self._copying_since = None
            return False
        self._copying_since = self._copying_since or now
        is_faulty = any(  # the leader tries other nodes first
            is_down(view, node)
            or ((copy := copy_on(view, node, record)) and copy.state is CopyState.FAILED)
            for record in busy
            for node in record.copies
        )
        waited = now - self._copying_since - view.stalled_since(self._copying_since)
        return waited < (ERROR_WAIT if is_faulty else COPY_WAIT)

    def _hanging_hook(self, service: Service) -> Trouble | None:
        for task in self.tasks.coming if POST_START in run_options(service.spec.labels) else ():
            if task.status.state is TaskState.STARTING:
                return Trouble(
                    "its post_start hooks have not ended, or it is not healthy yet; --timeout"
                    " gives it more time",
                    task,
                )
        return None


def lacks_room(task: Task) -> bool:
    """Whether the task waits for resources or an IP address that other tasks use."""
    return task.status.state <= TaskState.PENDING and is_lack_of_room(task.status.err)


def awaits_candidate(view: View, task: Task) -> bool:
    """Whether a canary's task on one of this task's networks is stopping, which frees room."""
    return bool(view.all_keyed(Canary)) and any(
        is_candidate(other.service_spec.labels)
        and stopping(other)
        and not unreachable(view, other)
        for attachment in task.spec.networks
        for other in view.tasks_on_network(NetworkID(attachment.target))
    )


def is_lack_of_room(error: str) -> bool:
    """Whether a scheduler or allocator error can clear when another task exits."""
    return "not enough" in error or "no free address" in error


def _time_to_unblock(view: View, service: Service, blocked: Task) -> timedelta:
    if (port := closed_port_of(blocked.status.err)) is not None:
        return PORT_WAITS.get(port, update_rule(service.spec).deadline)
    if blocked.status.state > TaskState.PENDING:
        return ERROR_WAIT
    leaving = (  # they may free the port or the device that the task waits for
        stop_time(view, task.service_spec)
        for task in view.tasks_of_service(service.id)
        if stopping(task) and not unreachable(view, task)
    )
    return NO_ROOM_WAIT + max(leaving, default=timedelta())
