"""Finds the services that new tasks cannot reach, because Shoal is away on their node. Pure.

Containers keep running without their agent, but nobody tells that node's kernel about new IP
addresses. So it answers only the tasks that it knew when it lost its session.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from manager.state.app_policies.service_calls import needs
from manager.state.app_policies.unattended_tasks import is_backend
from manager.state.view import View
from shoal.model.defaults import is_job
from shoal.model.ids import NetworkID
from shoal.model.objects import Node, Service, Task
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import TaskState


class FrozenBackend(NamedTuple):
    """A task that gets requests on a node without a session."""

    node: Node
    task: Task

    def clients(self, view: View, service: Service, *, are_known: bool) -> Iterator[Task]:
        """Yield a service's running tasks on other nodes that this one knows, or does not."""
        networks = {attachment.network_id for attachment in self.task.networks}
        for task in view.tasks_of_service(service.id):
            node = view.node(task.node_id) if task.node_id is not None else None
            if node is None or _is_frozen(node) or not task.wanted:
                continue
            if task.status.state not in (TaskState.STARTING, TaskState.RUNNING):
                continue
            is_known = (
                self.node.lost_since is not None and task.created_at < self.node.lost_since
            )
            is_neighbor = any(attachment.network_id in networks for attachment in task.networks)
            if is_neighbor and is_known is are_known:
                yield task


def _is_frozen(node: Node) -> bool:
    return node.lost_since is not None and not node.is_connected


def frozen_backends(view: View, tasks: Iterable[Task]) -> Iterator[FrozenBackend]:
    for task in tasks:
        node = view.node(task.node_id) if task.node_id is not None else None
        if node is None or not _is_frozen(node) or is_job(task.service_spec):
            continue
        if is_backend(view, task):
            yield FrozenBackend(node, task)


def backend_lost_by_update(
    view: View, replaced: Sequence[Service], spec: ServiceSpec
) -> FrozenBackend | None:
    """Return a backend that the tasks of `replaced` reach, and those of `spec` would miss."""
    if not any(map(_is_frozen, view.nodes())):
        return None
    networks = (NetworkID(attachment.target) for attachment in spec.task_template.networks)
    neighbors = (task for network in networks for task in view.tasks_on_network(network))
    for backend in frozen_backends(view, neighbors):
        server = backend.task.service_spec
        if server.name == spec.name or not needs(view, spec, server):
            continue
        if any(any(backend.clients(view, old, are_known=True)) for old in replaced):
            return backend
    return None
