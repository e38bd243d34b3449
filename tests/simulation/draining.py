"""Checks that a task stops only when no host sends it requests, or after the deadline.

It reads the state of the hosts' kernels, not their reports. A host counts if it sent requests
to the task when the stop was requested, and has had the same session since.
"""

from collections.abc import Callable, Mapping

from msgspec import Struct

from agent.task.manager import DRAIN_SECONDS
from shoal.model.ids import NodeID, TaskID
from shoal.model.states import TaskState
from tests.doubles.fake_controller import ContainerEvent
from tests.simulation.hosts import Host
from tests.simulation.truth import Revision, Truth

SLACK = 1e-3


class _Stop(Struct, frozen=True):
    """A stop request's time, the task's address, and the sessions of its client hosts."""

    at: float
    address: str
    sessions: Mapping[NodeID, str]


class ConnectionDraining:
    """Checks each task that is to stop."""

    def __init__(
        self,
        truth: Truth,
        hosts: Mapping[NodeID, Host],
        session: Callable[[NodeID], str],
    ) -> None:
        self._truth = truth
        self._session = session
        self._hosts = hosts
        self._stops: dict[TaskID, _Stop] = {}

    def check(self, revision: Revision) -> None:
        """Remember which hosts send requests to the tasks that are to stop now."""
        for _, after in revision.stops():
            address = next(iter(after.status.addresses), "")
            self._stops[after.id] = _Stop(
                self._truth.now(), address, self._clients(after.id, address)
            )

    def _clients(self, task: TaskID, address: str) -> dict[NodeID, str]:
        found = {}
        for name, host in self._hosts.items():
            session = self._session(name)
            if session and host.powered and self._sends_requests(host, task, address):
                found[name] = session
        return found

    def _sends_requests(self, host: Host, task: TaskID, address: str) -> bool:
        """Whether a container on the host can reach the task, according to its kernel."""
        located = {
            local.id
            for local in self._truth.view.tasks_of_node(host.node)
            if local.status.state >= TaskState.ASSIGNED and not local.ended
        }
        another = any(
            other.id != task and other.wanted and address in other.status.addresses
            for other in self._truth.view.tasks()
        )
        return host.host_network.sends_requests_to(task, "" if another else address, located)

    def container_event(self, node: NodeID, identity: TaskID, event: ContainerEvent) -> None:
        """Check a container that begins to stop."""
        task, stop = self._truth.view.task(identity), self._stops.get(identity)
        if event is not ContainerEvent.STOPPING or task is None or task.ended or stop is None:
            return
        if self._truth.view.node(node) is None:
            return  # a removed node gets no assignments
        if self._truth.now() >= stop.at + DRAIN_SECONDS - SLACK:
            return
        for name, session in stop.sessions.items():
            host = self._hosts[name]
            if host.agent is None or self._session(name) != session:
                continue
            if self._sends_requests(host, identity, stop.address):
                self._truth.report(
                    f"{self._truth.name(task)} was stopped, and {name} still leads to it"
                )
