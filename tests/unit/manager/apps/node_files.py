"""Simulated node file systems and IP addresses, for bind mount sources and ports."""

from collections import defaultdict
from urllib.parse import parse_qs, urlsplit

from manager.dispatcher.assignments.host_binds import with_host_binds
from manager.state.view import View
from manager.store.codec import encode
from shoal.model.api.node_checks.host_paths import PathKind, PathState
from shoal.model.apps.port_addresses import AddressState, node_addresses
from shoal.model.assignment import AssignedTask
from shoal.model.errors import Unavailable
from shoal.model.host_paths import API_SOCKETS, bind_source
from shoal.model.ids import NodeID
from shoal.model.objects import Task
from shoal.model.spec.task import ContainerSpec

_MISSING = PathState(kind=PathKind.MISSING)


class NodeFiles:
    """Keyed by hostname. `silent` nodes do not respond, `old` ones lack the route."""

    def __init__(self, view: View) -> None:
        self._view = view
        self.states = defaultdict[str, dict[str, PathState]](dict)
        self.silent: set[str] = set()
        self.requests = 0
        self.addresses = defaultdict[str, dict[str, AddressState]](dict)

    def put(self, path: str, *hosts: str, kind: PathKind = PathKind.DIRECTORY) -> None:
        for host in hosts:
            self.states[host][path] = PathState(kind=kind)

    def hosts_with(self, path: str) -> set[str]:
        return {host for host, found in self.states.items() if found.get(path, _MISSING).exists}

    def answer(self, node: NodeID, target: str) -> tuple[int, bytes]:
        self.requests += 1
        return self._answer(node, target, "path", self.states, _MISSING)

    def answer_addresses(self, node: NodeID, target: str) -> tuple[int, bytes]:
        return self._answer(node, target, "address", self.addresses, AddressState.MISSING)

    def _answer(self, node, target, parameter, states, missing) -> tuple[int, bytes]:
        host = self._hostname(node)
        if host in self.silent:
            raise Unavailable(f"node {node} does not answer")
        names = parse_qs(urlsplit(target).query)[parameter]
        return 200, encode({name: states[host].get(name, missing) for name in names})

    def provide(self, task: Task) -> bool:
        """Create the sources that the dispatcher allows; return whether all exist."""
        host = self._hostname(task.node_id)
        if not self.addresses[host].keys() >= set(node_addresses(task.service_spec)):
            return False
        for mount in self._assigned(task).container.mounts:
            path = bind_source(mount)
            if path and path not in API_SOCKETS and host not in self.hosts_with(path):
                if not (mount.bind_options and mount.bind_options.create_mountpoint):
                    return False
                self.put(path, host, kind=PathKind.EMPTY_DIRECTORY)
        return True

    def awaits(self, task: Task) -> bool:
        """Whether the task's node lacks a directory that has had data."""
        host = self._hostname(task.node_id)
        return any(host not in self.hosts_with(p) for p in self._assigned(task).awaited_paths)

    def _assigned(self, task: Task) -> AssignedTask:
        assigned = AssignedTask(
            id=task.id,
            service_id=task.service_id,
            service_name=task.service_spec.name,
            name=task.name,
            slot=task.slot,
            desired_state=task.desired_state,
            container=task.spec.container_spec or ContainerSpec(),
        )
        return with_host_binds(self._view, task, assigned)

    def _hostname(self, identity: NodeID | None) -> str:
        node = self._view.node(identity) if identity is not None else None
        return node.hostname if node is not None else ""
