"""Connection draining: detects when a stopping task gets no new requests. Pure.

A stopping task is removed from DNS, virtual IPs and published ports at one store revision. It
is drained once every node that could send it requests has applied that revision: nodes with
another task on one of its networks, Traefik nodes, and all nodes if it has published ports.
`_awaits_reconnect` says when a disconnected node counts. Each manager tracks its own agents'
progress, and reads the others' from the store (`Applied`).
"""

from collections import deque
from collections.abc import Mapping, Sequence
from functools import cache, partial

import msgspec

from manager.dispatcher.assignments.network_assignments import (
    NetworkAssignment,
    NetworkAssignments,
)
from manager.ingress.backends import is_routed
from manager.ingress.traefik_service import proxy_tasks
from manager.state.app_policies.restarting_nodes import is_restarting
from manager.state.serving import is_down, is_last_to_stop
from manager.state.view import View
from shoal.model.apps.versions import app_of
from shoal.model.changes import Event
from shoal.model.defaults import endpoint_of, ingress_ports
from shoal.model.ids import NetworkID, NodeID, ServiceID, TaskID
from shoal.model.objects import Applied, Node, Service, Task
from shoal.model.states import TaskState

NOTHING_APPLIED = Applied()
MOST_REMEMBERED_SERVICES = 1000
"""Maximum number of services remembered as having removed a published port."""


class AppliedProgress:
    """Tracks the revision an agent's network has applied, from its `Applied` messages."""

    def __init__(self) -> None:
        self._sent: deque[tuple[int, int]] = deque()
        self._last = 0
        self._applied = 0
        self._revision = 0

    def sent(self, sequence: int, revision: int) -> None:
        """Record that a message with the state at `revision` was sent.

        Sequence 1 resets the count. The revision is 0 for all but the last message of a set.
        """
        if sequence == 1:
            self._sent.clear()
            self._applied = 0
        self._sent.append((sequence, revision))
        self._last = sequence

    def applied(self, sequence: int) -> None:
        """Record that the agent's network has applied all messages up to `sequence`."""
        if not self._applied < sequence <= self._last:
            return
        self._applied = sequence
        while self._sent and self._sent[0][0] <= sequence:
            self._revision = max(self._revision, self._sent.popleft()[1])

    def reached(self, current_revision: int, *, current: bool) -> int:
        """Return the revision that the agent has applied.

        `current` means nothing is left to send; a caught-up agent is then at
        `current_revision`.
        """
        if current and self._last and self._applied == self._last:
            return max(current_revision, self._revision)
        return self._revision


class OwnSession(msgspec.Struct, frozen=True):
    """An agent session on this manager: the revisions it has applied and was opened at."""

    applied: int
    opened: int


class SessionHolder(msgspec.Struct, frozen=True):
    """Which manager has a node's session; its key was written at `revision`."""

    manager: NodeID
    revision: int


class DrainingResult(msgspec.Struct, frozen=True, kw_only=True):
    """The nodes to notify of drained tasks, and the progress record to store, if any."""

    nodes: frozenset[NodeID] = frozenset()
    record: Applied | None = None


class ConnectionDraining:
    """The cluster's stopping tasks and which of them are drained, as one manager sees it."""

    def __init__(self, me: NodeID, networks: NetworkAssignments) -> None:
        self._me = me
        self._networks = networks
        self._stopping_since: dict[TaskID, int] = {}
        self._drained: set[TaskID] = set()
        self._unpublished_ports: dict[ServiceID, None] = {}
        self._tasks_per_node: dict[
            NetworkID, tuple[NetworkAssignment, Mapping[NodeID, int]]
        ] = {}

    def __bool__(self) -> bool:
        """Whether any task that served requests is stopping."""
        return bool(self._stopping_since)

    def note(self, event: Event) -> None:
        """Record a change of a task, or of a service's ports."""
        task = event.object
        if isinstance(task, Service):
            self._note_ports(task.id, event)
        if not isinstance(task, Task):
            return
        if event.after is not None and _is_stopping(task):
            self._stopping_since.setdefault(task.id, task.guard)
        elif task.id in self._stopping_since:
            del self._stopping_since[task.id]
            self._drained.discard(task.id)
            if not self._stopping_since:
                self._tasks_per_node.clear()

    def _note_ports(self, service: ServiceID, event: Event) -> None:
        """Remember a service that unpublished a port: nodes may not have applied that yet."""
        after = event.after
        left = after.endpoint.ports if isinstance(after, Service) else ()
        if isinstance(event.before, Service) and any(
            port not in left for port in ingress_ports(event.before.endpoint.ports)
        ):
            self._unpublished_ports[service] = None
            if len(self._unpublished_ports) > MOST_REMEMBERED_SERVICES:
                del self._unpublished_ports[next(iter(self._unpublished_ports))]

    def drained(self, view: View, task: Task) -> bool:
        """Whether a stopping task gets no new requests; False for any other task."""
        if task.wanted:
            return False
        if task.id not in self._stopping_since or task.id in self._drained:
            return True
        possible_clients = self._possible_clients(view, task)
        return possible_clients is not None and not possible_clients

    def check(
        self,
        view: View,
        own_sessions: Mapping[NodeID, OwnSession],
        holders: Mapping[NodeID, SessionHolder],
        written: Applied,
    ) -> DrainingResult:
        """Find newly drained tasks among the stopping tasks on connected nodes.

        Args:
            view: the cluster.
            own_sessions: this manager's sessions, open or being opened.
            holders: the manager of each node's session, according to the view.
            written: this manager's last written record.
        """
        to_notify: set[NodeID] = set()
        done: list[TaskID] = []
        fresh = True
        heard = {n for n, by in holders.items() if by.manager != self._me or n in own_sessions}
        absent = [node for node in view.nodes() if node.id not in heard and not is_down(node)]
        # Most stopping tasks have the same clients, so the nodes are not visited for each task.
        slowest_of = cache(partial(_slowest_session, own_sessions))
        newest_of = cache(partial(_newest_sessions, holders, self._me))
        for identity in sorted(self._stopping_since):
            task = view.task(identity)
            holder = holders.get(task.node_id) if task is not None and task.node_id else None
            if task is None or holder is None:
                continue
            if holder.manager == self._me and identity in self._drained:
                continue
            possible_clients = self._possible_clients(view, task)
            slowest = slowest_of(possible_clients)
            if slowest is not None and (
                slowest.applied < self._stopping_since[identity]
                or slowest.opened > view.revision
            ):
                continue
            if holder.manager != self._me:
                if slowest is None:
                    continue  # without such sessions, no manager waits for this one's record
                done.append(identity)
                fresh = fresh and slowest.opened <= written.revision
            elif _awaits_reconnect(view, task, possible_clients, absent):
                continue
            elif _is_drained_elsewhere(view, identity, newest_of(possible_clients)):
                self._drained.add(identity)
                to_notify.add(task.node_id or NodeID(""))
        same = fresh and set(done) <= set(written.tasks)
        return DrainingResult(
            nodes=frozenset(to_notify),
            record=None if same else Applied(revision=view.revision, tasks=tuple(done)),
        )

    def _possible_clients(self, view: View, task: Task) -> frozenset[NodeID] | None:
        """Return the nodes that could send the task requests; None if all could."""
        if task.service_id in self._unpublished_ports or _has_published_ports(view, task):
            return None
        # Any task may have had a route a moment ago.
        found = {proxy.node_id for proxy in proxy_tasks(view) if proxy.node_id is not None}
        for attachment in task.networks:
            for node, count in self._count_tasks(view, attachment.network_id).items():
                if node != task.node_id or count > 1:
                    found.add(node)
        return frozenset(found)

    def _count_tasks(self, view: View, network: NetworkID) -> Mapping[NodeID, int]:
        """Return how many tasks each node has on a network; cached while they are the same."""
        assignment = self._networks.of(view, network)
        if assignment is None:
            return {}
        known = self._tasks_per_node.get(network)
        if known is not None and known[0].endpoints is assignment.endpoints:
            return known[1]
        counts: dict[NodeID, int] = {}
        for endpoint in assignment.endpoints.values():
            counts[endpoint.node_id] = counts.get(endpoint.node_id, 0) + 1
        self._tasks_per_node[network] = (assignment, counts)
        return counts


def _slowest_session(
    sessions: Mapping[NodeID, OwnSession], clients: frozenset[NodeID] | None
) -> OwnSession | None:
    """Return the least that the clients' sessions have applied, and their latest opening."""
    relevant = _of_clients(sessions, clients)
    if not relevant:
        return None
    return OwnSession(min(s.applied for s in relevant), max(s.opened for s in relevant))


def _awaits_reconnect(
    view: View, task: Task, clients: frozenset[NodeID] | None, absent: Sequence[Node]
) -> bool:
    """Whether to wait for a disconnected node that is not down, as after a manager's restart.

    Behind the ingress, where the wait is long, only a node with a Traefik counts. An app's
    other tasks wait for any client, unless that would only prolong a gap.
    """
    nodes = [node for node in absent if clients is None or node.id in clients]
    if nodes and is_routed(view, task):
        running = (p for p in proxy_tasks(view) if p.status.state is TaskState.RUNNING)
        return not {proxy.node_id for proxy in running}.isdisjoint(node.id for node in nodes)
    return (
        any(not is_restarting(view, node) for node in nodes)
        and bool(app_of(task.service_spec.labels))
        and not is_last_to_stop(view, task)
    )


def _is_stopping(task: Task) -> bool:
    """Whether the task is still running after being marked for shutdown."""
    return not task.wanted and task.status.state is TaskState.RUNNING


def _has_published_ports(view: View, task: Task) -> bool:
    """Whether every node may forward a published port to the task.

    Ports of the service's previous spec count too: nodes may not have applied the change yet.
    """
    ports = endpoint_of(task.service_spec).ports
    service = view.service(task.service_id)
    if service is not None:
        ports = (*ports, *service.endpoint.ports)
        if service.previous_spec is not None:
            ports = (*ports, *endpoint_of(service.previous_spec).ports)
    return bool(ingress_ports(ports))


def _of_clients[T](by_node: Mapping[NodeID, T], clients: frozenset[NodeID] | None) -> list[T]:
    if clients is None:
        return list(by_node.values())
    return [by_node[node] for node in clients if node in by_node]


def _newest_sessions(
    holders: Mapping[NodeID, SessionHolder], me: NodeID, clients: frozenset[NodeID] | None
) -> Mapping[NodeID, int]:
    """Return the revision of each other manager's newest session with one of the clients."""
    newest: dict[NodeID, int] = {}
    for holder in _of_clients(holders, clients):
        if holder.manager != me:
            newest[holder.manager] = max(newest.get(holder.manager, 0), holder.revision)
    return newest


def _is_drained_elsewhere(view: View, task: TaskID, newest: Mapping[NodeID, int]) -> bool:
    """Whether the managers in `newest` report the task as drained.

    A record written before a session opened does not cover that session.
    """
    for manager, revision in newest.items():
        node = view.node(manager)
        said = (
            node.applied if node is not None and node.applied is not None else NOTHING_APPLIED
        )
        if said.revision < revision or task not in said.tasks:
            return False
    return True
