"""Finds out whether the new tasks of apps listen, and have clients. Run by the leader.

The answer tells a worker from a server, and when a seed's database is up. It is stored in the
service's `ServiceUptime`, and only for services whose treatment depends on it.
"""

from collections.abc import Iterator
from datetime import datetime, timedelta
from functools import cache, partial
from typing import NamedTuple

from msgspec.structs import replace

from manager.agents.node_queries import AskAgent, NodeQueries
from manager.orchestration.tasks.update_rules import leaving_task
from manager.state.app_policies.limited_attempts import may_be_unproven, may_get_one_attempt
from manager.state.app_policies.lone_workers import may_be_lone_worker, may_be_unused
from manager.state.app_policies.roles import SERVER_UPTIME
from manager.state.app_policies.service_calls import has_caller, used_services
from manager.state.serving import is_on_down_node, is_wanted_and_running
from manager.state.sidecars import shares_namespaces
from manager.state.view import View
from manager.store.commit import Commit
from shoal.common.aio.concurrent import run_all
from shoal.common.clock import Clock
from shoal.model.apps.listening_ports import LISTEN_SECONDS, PortUse
from shoal.model.apps.one_shot import ServiceUptime
from shoal.model.apps.versions import AppVersion, app_of
from shoal.model.changes import Change, Event, Update
from shoal.model.defaults import is_job
from shoal.model.ids import TaskID
from shoal.model.objects import Node, Service, Task

_ASK_SECONDS = 2.0
_SHORTEST_PAUSE = timedelta(seconds=0.5)
_UNDECIDED_PAUSE = timedelta(seconds=30)
"""The longest pause while a task is young, or its node does not answer."""
_WORKER_SILENCE = timedelta(seconds=1)
"""After this time without a port, a task counts as a worker's."""
_SERVER_SILENCE = timedelta(seconds=LISTEN_SECONDS)
"""The same for a service that has listened before, or that another one calls."""


class _Question(NamedTuple):
    """`is_leaving`: the task needs a successor. `is_urgent`: the record says otherwise."""

    task: Task
    is_leaving: bool = False
    is_urgent: bool = False


def affects_port_watch(event: Event, view: View) -> bool:
    """Whether an app has a new version, or one of its tasks runs or may need a successor."""
    match event.before, event.object:
        case _, Task() as task if is_wanted_and_running(task):
            return bool(app_of(task.service_spec.labels))
        case _, Task() as task:
            service = view.service(task.service_id)
            return service is not None and leaving_task(view, service) is not None
        case Service(), Service() as service:
            # The removal of a sidecar can leave the order of its owner open.
            return event.after is None or may_be_unused(view, service)
        case Node() as before, Node() as node:
            return (before.state, before.spec) != (node.state, node.spec)
        case before, changed:
            return before is None and isinstance(changed, AppVersion)


class PortWatch:
    """Asks a task's node ever more rarely, and once more before the task is replaced."""

    def __init__(self, view: View, commit: Commit, ask_agent: AskAgent, clock: Clock) -> None:
        self._view = view
        self._commit = commit
        self._queries = NodeQueries(ask_agent, _ASK_SECONDS)
        self._clock = clock
        self._due: dict[TaskID, datetime] = {}

    async def reconcile(self) -> float | None:
        now, watched = self._clock.now(), list(_watched_tasks(self._view))
        self._due = {w.task.id: self._due.get(w.task.id, now) for w in watched}
        asked = [w for w in watched if w.is_urgent or self._due[w.task.id] <= now]
        answers = await run_all(self._queries.port_use(w.task, only_own=True) for w in asked)
        now, found = self._clock.now(), list(zip(asked, answers, strict=True))

        def changes() -> list[Change]:
            return [c for w, answer in found for c in _changes(self._view, w, answer, now)]

        if changes():
            await self._commit.write_decided("whether tasks listen", changes)
        for question, answer in found:
            self._due[question.task.id] = now + _pause(question.task, now, answer)
        due = min(self._due.values(), default=None)
        return None if due is None else max((due - now).total_seconds(), 0.0)


def _watched_tasks(view: View) -> Iterator[_Question]:
    """Yield the oldest running task of each service, unless all is known about it."""
    may_have_seed = cache(partial(_may_have_seed, view))
    for record in view.all_keyed(ServiceUptime):
        service = view.service(record.service_id)
        if service is None or is_job(service.spec):
            continue
        running = filter(is_wanted_and_running, view.tasks_of_service(service.id))
        task = min(running, key=lambda task: (task.reported_at, task.id), default=None)
        if task is None or is_on_down_node(view, task):
            continue
        if may_be_unused(view, service):
            is_leaving = leaving_task(view, service) is not None
            is_noted = record.leaving_task == task.id
            yield _Question(task, is_leaving, is_urgent=is_leaving != is_noted)
        elif (
            task.id != record.listening_task
            and task.status.container
            and (may_be_lone_worker(service.spec) or may_have_seed(app_of(service.spec.labels)))
        ):
            yield _Question(task)


def _changes(
    view: View, question: _Question, answer: PortUse | None, now: datetime
) -> list[Change]:
    task = question.task
    service, record = view.service(task.service_id), view.keyed(ServiceUptime, task.service_id)
    if service is None or record is None:
        return []
    seen = replace(record, leaving_task=task.id if question.is_leaving else None)
    if answer is not None and _listens(view, service, answer):
        if record.listening_task != task.id:
            seen = replace(seen, is_silent=False, listening_task=task.id, listens_since=now)
    elif answer is not None and not record.is_silent and record.listening_task != task.id:
        seen = replace(seen, is_silent=_has_stayed_silent(view, service, record, task, now))
    if answer is not None and answer.has_clients:
        seen = replace(seen, is_unused=False, has_clients=True)
    elif _is_only_task(view, task) and (answer is not None or question.is_leaving):
        seen = replace(seen, is_unused=_is_unused(view, service, seen, answer))
    return [Update(seen)] if seen != record else []


def _listens(view: View, service: Service, answer: PortUse) -> bool:
    """A UDP server on a high port shows only by its clients, which may be a sidecar's."""
    return bool(
        answer.ports or (answer.has_clients and not shares_namespaces(view, service.spec))
    )


def _is_unused(
    view: View, service: Service, record: ServiceUptime, answer: PortUse | None
) -> bool:
    """A node that cannot tell has not said that there were no clients."""
    if answer is None or answer.has_clients is None or record.listens_since is None:
        return False
    is_possible = not record.has_clients and may_be_lone_worker(service.spec)
    return is_possible and not has_caller(view, service.spec)


def _is_only_task(view: View, task: Task) -> bool:
    """An update that has begun keeps its order, so only a service's only task decides it."""
    tasks = view.tasks_of_service(task.service_id)
    return [other.id for other in tasks if other.wanted and not other.ended] == [task.id]


def _pause(task: Task, now: datetime, answer: PortUse | None) -> timedelta:
    """The questions never end: a server may open its port only when its database is back.

    A first client may come at any time too, and a crash would take the record of it along.
    """
    age = now - task.reported_at
    if answer is not None and answer.ports:
        return max(age, _UNDECIDED_PAUSE)
    pause = max(age / 5, _SHORTEST_PAUSE)
    is_settled = answer is not None and age >= SERVER_UPTIME
    return pause if is_settled else min(pause, _UNDECIDED_PAUSE)


def _has_stayed_silent(
    view: View, service: Service, record: ServiceUptime, task: Task, now: datetime
) -> bool:
    age = now - task.reported_at
    if not _is_only_task(view, task) or age < _WORKER_SILENCE:
        return False
    if age >= _SERVER_SILENCE:
        return True
    used = used_services(view, app_of(service.spec.labels)).values()
    return record.listens_since is None and not any(service.spec.name in own for own in used)


def _may_have_seed(view: View, app: str) -> bool:
    """The version also has the services that its rollout has yet to create."""
    newest = max(view.all_keyed(AppVersion, app), key=lambda v: v.number, default=None)
    specs = newest.services.values() if newest is not None else ()
    return any(may_get_one_attempt(spec) or may_be_unproven(view, spec) for spec in specs)
