"""Waits until the tasks of a drained node run on other nodes."""

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from datetime import datetime
from typing import NamedTuple

from shoal.cli.client.api import Client
from shoal.cli.client.follower import Follower
from shoal.cli.cluster.nodes import Node, ObjectVersion, inspect_node
from shoal.common.error_text import printable
from shoal.model.api.routes import docker_routes
from shoal.model.defaults import grace_periods_to_stop
from shoal.model.errors import FailedPrecondition, Unavailable
from shoal.model.formats.json_names import SwarmJSON
from shoal.model.formats.units import go_duration
from shoal.model.ingress.floating_ip import FLOATING_SERVICE
from shoal.model.ingress.traefik_source import PROXY_SERVICE
from shoal.model.states import Availability

_PENDING_SECONDS = 10.0
"""How long a task that an earlier drain has left pending may take to get a node."""
_OF_SHOAL = (PROXY_SERVICE, FLOATING_SERVICE)
"""Shoal's global services stay while visitors need them: the ingress, and the floating IP."""
_ALIVE = ("assigned", "accepted", "preparing", "ready", "starting", "running")
_WANTED = ("ready", "running", "complete")


class _Status(SwarmJSON, frozen=True, kw_only=True):
    state: str = ""
    err: str = ""


class _Container(SwarmJSON, frozen=True, kw_only=True):
    stop_grace_period: int | None = None


class _TaskSpec(SwarmJSON, frozen=True, kw_only=True):
    container_spec: _Container | None = None


class Task(SwarmJSON, frozen=True, kw_only=True):
    """What a drain needs to know of a task."""

    spec: _TaskSpec = _TaskSpec()
    created_at: datetime
    service_id: str = ""
    slot: int = 0
    job_iteration: ObjectVersion | None = None
    node_id: str = ""
    desired_state: str = ""
    status: _Status = _Status()


class _Spec(SwarmJSON, frozen=True, kw_only=True):
    name: str = ""


class _Service(SwarmJSON, frozen=True, kw_only=True):
    id: str
    spec: _Spec = _Spec()


class _Slot(NamedTuple):
    service_id: str
    number: int
    run: ObjectVersion | None


class _Delay(NamedTuple):
    service: str
    reason: str
    is_stuck: bool = False


_Slots = Mapping[_Slot, Sequence[Task]]


async def stop_seconds(cluster: Client, nodes: Collection[str]) -> float:
    """Return how long the nodes' tasks may take to stop, which a drain's limit must add."""
    services = await cluster.get(docker_routes.SERVICE_LIST.path(), list[_Service])
    of_shoal = {service.id for service in services if service.spec.name in _OF_SHOAL}
    periods = (
        task.spec.container_spec.stop_grace_period or 0
        for task in await cluster.get(docker_routes.TASK_LIST.path(), list[Task])
        if task.node_id in nodes and task.status.state in _ALIVE
        if task.spec.container_spec is not None and task.service_id not in of_shoal
    )
    # The API does not show whether the spec of a task has hooks.
    return max(periods, default=0) / 1e9 * grace_periods_to_stop(has_hooks=True)


class DrainWait:
    """Follows one node's slots. Call `note_tasks` before the drain, and `wait` after it.

    Args:
        unplaced: the services for which the forecast has found no other node.
        staying: the services that need only stop: members that their clusters can spare.
    """

    def __init__(
        self, cluster: Client, node: Node, unplaced: Collection[str], staying: Collection[str]
    ) -> None:
        self._cluster = cluster
        self._node = node
        self._unplaced = unplaced
        self._staying = staying
        self._names: dict[str, str] = {}
        self._slots: set[_Slot] = set()
        self._left_earlier: set[_Slot] = set()
        self._follower = Follower()

    async def note_tasks(self) -> None:
        """Note the slots that are on the node, or have left it and do not run yet."""
        for slot, tasks in (await self._read()).items():
            started = [t for t in tasks if t.node_id and not _is_coming(t)]
            if started and started[-1].node_id == self._node.id:
                self._slots.add(slot)
                if started[-1].status.state not in _ALIVE:
                    self._left_earlier.add(slot)

    async def wait(self, seconds: float) -> None:
        """Return once the tasks run elsewhere. Raise if some cannot, or after `seconds`."""
        self._follower, shown = Follower("shoal ps", timeout=seconds), set[str]()
        while True:
            try:
                delays = await self._follower.poll(self._delays)
            except Unavailable as error:
                delays = [_Delay("the cluster", str(error))]
            if not delays:
                return
            if all(delay.is_stuck for delay in delays):
                raise FailedPrecondition(self._failure("some tasks cannot move", delays))
            if self._follower.is_late:
                what = f"after {go_duration(seconds)}, some tasks do not run elsewhere"
                raise Unavailable(self._failure(what, delays))
            if new := sorted({delay.service for delay in delays if not delay.is_stuck} - shown):
                print(printable(f"Waiting for {', '.join(new)}."), flush=True)
                shown.update(new)

    def _failure(self, what: str, delays: Sequence[_Delay]) -> str:
        lines = sorted({printable(f"{delay.service}: {delay.reason}") for delay in delays})
        name = self._node.name
        remedy = f"{name} stays drained; `shoal node activate {name}` lets it run tasks again."
        return "\n  ".join((f"{what}:", *lines, remedy))

    async def _read(self) -> _Slots:
        slots = defaultdict[_Slot, list[Task]](list)
        tasks = await self._cluster.get(docker_routes.TASK_LIST.path(), list[Task])
        for task in sorted(tasks, key=lambda task: task.created_at):
            is_global = not task.slot and task.job_iteration is None
            if task.service_id and (task.node_id == self._node.id or not is_global):
                slots[_Slot(task.service_id, task.slot, task.job_iteration)].append(task)
        if unknown := {slot.service_id for slot in slots} - self._names.keys():
            found = await self._cluster.get(docker_routes.SERVICE_LIST.path(), list[_Service])
            self._names |= {i: i for i in unknown} | {s.id: s.spec.name for s in found}
        return slots

    async def _delays(self) -> list[_Delay]:
        node = await inspect_node(self._cluster, self._node.id)
        if node.spec.availability != Availability.DRAIN:
            raise FailedPrecondition(
                f"somebody has set {node.name} to {node.spec.availability}: the drain has ended"
            )
        return [
            delay
            for slot, tasks in (await self._read()).items()
            for delay in self._of_slot(slot, tasks, is_down=node.status.state == "down")
        ]

    def _of_slot(self, slot: _Slot, tasks: Sequence[Task], is_down: bool) -> Iterator[_Delay]:
        name = self._names[slot.service_id]
        if not slot.number and name in _OF_SHOAL:
            return
        own = [t for t in tasks if t.node_id == self._node.id and t.status.state in _ALIVE]
        if any(task.desired_state in _WANTED for task in own) or (own and not is_down):
            self._slots.add(slot)
        if slot not in self._slots:
            return
        coming = [task for task in tasks if _is_coming(task) and task.node_id != self._node.id]
        if name in self._staying:
            coming = [task for task in coming if task.status.state not in ("new", "pending")]
        is_stopping = not is_down and any(task.desired_state not in _WANTED for task in own)
        if is_stopping or (own and not coming and not is_down):
            yield _Delay(name, f"its task has not stopped on {self._node.name}")
        for task in coming:
            has_no_node = task.status.state == "pending" and bool(task.status.err)
            is_overdue = self._follower.waited >= _PENDING_SECONDS
            is_hopeless = name in self._unplaced or (slot in self._left_earlier and is_overdue)
            errors = (t.status.err for t in reversed(tasks) if t.node_id != self._node.id)
            reason = next(filter(None, errors), f"its new task is {task.status.state}")
            yield _Delay(name, reason, has_no_node and is_hopeless)
        last = tasks[-1]
        if not (own or coming) and last.node_id != self._node.id and _has_failed(last):
            yield _Delay(name, f"its new task has failed: {last.status.err}")


def _is_coming(task: Task) -> bool:
    is_early = task.status.state in ("new", "pending", *_ALIVE[:-1])
    return is_early and task.desired_state in _WANTED


def _has_failed(task: Task) -> bool:
    return task.status.state in ("failed", "rejected")
