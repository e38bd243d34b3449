"""Stores which ports the old tasks of an app's services listen on. Run by the leader.

An old task may run on another node than its successor, so the leader asks its agent when the
successor is created. The image is pulled and the container started meanwhile.
"""

from collections.abc import Iterator
from datetime import timedelta

from msgspec.structs import replace

from manager.agents.node_queries import AskAgent, NodeQueries
from manager.state.app_policies.expected_ports import task_to_ask
from manager.state.keyed_changes import delete, edit
from manager.state.serving import is_wanted_and_running
from manager.state.view import View, listening_of
from manager.store.commit import Commit
from shoal.common.aio.concurrent import run_by_key
from shoal.model.apps.listening_ports import (
    FIRST_EPHEMERAL_PORT,
    LISTEN_SECONDS,
    Listening,
    ListeningPorts,
    PortUse,
)
from shoal.model.apps.versions import app_of
from shoal.model.changes import Change, Event
from shoal.model.defaults import endpoint_of, protocol_of
from shoal.model.ingress.port_readiness import IMAGE_PORT
from shoal.model.objects import Service, Task
from shoal.model.rollouts import AppRollout
from shoal.model.sidecars import network_owner
from shoal.model.states import TaskState

_ASK_SECONDS = 2.0


def affects_listening_ports(event: Event, view: View) -> bool:
    """Whether an app's task is created or awaits an answer, or a new service may be ready."""
    changed = event.object
    if isinstance(changed, AppRollout):
        return not changed.is_running and view.keyed(ListeningPorts, changed.app) is not None
    if not isinstance(changed, Task) or not app_of(changed.service_spec.labels):
        return False
    if event.before is None:
        return True
    if changed.status.state is TaskState.STARTING:
        service = view.service(changed.service_id)
        return service is not None and task_to_ask(view, service, changed) is not None
    is_running = changed.status.state is TaskState.RUNNING
    return is_running and listening_of(view, changed.service_spec).is_new


def _app_of_event(event: Event) -> str:
    changed = event.object
    if isinstance(changed, Task):
        return app_of(changed.service_spec.labels)
    return changed.id.partition("/")[2]


def _first_published(service: Service, protocol: str) -> tuple[int, ...]:
    published = (p for p in endpoint_of(service.spec).ports if protocol_of(p) == protocol)
    return tuple(port.target_port for port in published)[:1]


def _assumed_ports(service: Service, old: Task, known: Listening) -> PortUse:
    """Without an answer, the earlier ports or a published one stand in."""
    ports = known.ports or _first_published(service, "tcp")
    if not ports and not old.wanted:  # a drain stops it without waiting for the answer
        ports = (IMAGE_PORT,)
    return PortUse(ports=ports, udp_ports=known.udp_ports or _first_published(service, "udp"))


def _served_udp_ports(service: Service, found: PortUse) -> tuple[int, ...]:
    """Only its clients tell a high port from a temporary one, unless it is published."""
    if found.udp_ports or found.has_clients is not None:
        return found.udp_ports
    return tuple(
        port for port in _first_published(service, "udp") if port >= FIRST_EPHEMERAL_PORT
    )


class ListeningPortsFinder:
    """Maintains `ListeningPorts`: at first of all apps, and then of those in `events`."""

    def __init__(
        self, view: View, commit: Commit, ask_agent: AskAgent, events: list[Event]
    ) -> None:
        self._view = view
        self._commit = commit
        self._queries = NodeQueries(ask_agent, _ASK_SECONDS)
        self._events = events
        self._apps = {app_of(service.spec.labels) for service in view.services()} - {""}
        self._apps |= {record.id.partition("/")[2] for record in view.all_keyed(ListeningPorts)}

    async def reconcile(self) -> None:
        self._apps.update(map(_app_of_event, self._events))
        self._events.clear()
        apps = sorted(self._apps)
        services = (service for app in apps for service in self._view.services_of_app(app))
        asked = [(service, old) for service in services if (old := self._old_task(service))]
        answers = await run_by_key((s.spec.name, self._listening(s, old)) for s, old in asked)
        await self._commit.write_decided(
            "listening ports", lambda: [c for app in apps for c in self._changes(app, answers)]
        )
        self._apps.clear()

    def _old_task(self, service: Service) -> Task | None:
        view = self._view
        for task in view.tasks_of_service(service.id):
            if old := task_to_ask(view, service, task):
                return old
        return None

    async def _listening(self, service: Service, old: Task) -> Listening:
        """Ask a task's agent."""
        tasks = self._view.tasks_of_service(service.id)
        started = [task for task in tasks if task.status.state is TaskState.STARTING]
        age = max(task.created_at for task in tasks) - old.reported_at
        is_sidecar = bool(network_owner(service.spec))
        found = await self._queries.port_use(old, only_own=is_sidecar)
        known = listening_of(self._view, service.spec)
        has_no_port = found is not None and not (found.ports or found.udp_ports)
        is_early = has_no_port and age < timedelta(seconds=LISTEN_SECONDS)
        newest = max((task.created_at for task in started), default=None)
        found = found or _assumed_ports(service, old, known)
        return replace(
            known,
            ports=found.ports,
            # A sidecar's `ports` have its UDP ports too.
            udp_ports=() if is_sidecar else _served_udp_ports(service, found),
            spec_version=service.spec_version,
            asked_version=old.spec_version,
            is_early=is_early,
            holds_until=newest if is_early else None,
        )

    def _changes(self, app: str, answers: dict[str, Listening]) -> Iterator[Change]:
        view = self._view
        record, rollout = view.keyed(ListeningPorts, app), view.keyed(AppRollout, app)
        stored = record.services if record else {}
        planned = rollout.services if rollout is not None and rollout.is_running else {}
        entries = {name: known for name, known in stored.items() if name in planned}
        for service in view.services_of_app(app):
            name = service.spec.name
            if (known := answers.get(name) or stored.get(name)) is None:
                continue
            has_run = any(map(is_wanted_and_running, view.tasks_of_service(service.id)))
            if known.is_new and (has_run or name not in planned):
                known = Listening()  # what it declares is no guess for its successors
            elif known.spec_version > service.spec_version:
                known = Listening()  # the service was created again, with versions from 1
            entries[name] = known
        entries = {name: known for name, known in entries.items() if known != Listening()}
        if entries:
            yield from edit(view, ListeningPorts, app, None, services=entries)
        else:
            yield from delete(view, ListeningPorts, app)
