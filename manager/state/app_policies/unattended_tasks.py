"""Decides which tasks keep their requests although their node is down. Pure.

If only the agent is away, the containers still run. Withdrawing a service's last task would
turn that into an outage. Such a task does not count as healthy (`serving.gets_requests`),
because nobody checks it: only DNS, virtual IPs, published ports and the ingress use it.
"""

from manager.state.app_policies.service_data import has_data
from manager.state.serving import gets_requests, is_deployed_app, is_down, is_wanted_and_running
from manager.state.view import View, adopted_volumes, is_shutting_down
from shoal.model.apps.versions import app_of
from shoal.model.objects import Node, Task
from shoal.model.replication.records import ReplicatedVolume
from shoal.model.volumes.local_volumes import may_be_same, volume_mounts


def is_unattended(node: Node) -> bool:
    """Whether the node is down, and its host has answered ever since it lost its session.

    A host that was silent once may have rebooted, and then runs no containers.
    """
    return is_down(node) and node.answered_at is not None and not node.left


def is_backend(view: View, task: Task) -> bool:
    """Whether requests are routed to the task."""
    return gets_requests(view, task) or keeps_requests(view, task)


def keeps_requests(view: View, task: Task) -> bool:
    """Whether an app's task on an unattended node is all that its service has."""
    node = view.node(task.node_id) if task.node_id is not None else None
    if node is None or not is_unattended(node) or not is_wanted_and_running(task):
        return False
    others = (other for other in view.tasks_of_service(task.service_id) if other.id != task.id)
    return (
        not any(gets_requests(view, other) or _takes_over(other, task) for other in others)
        and not is_shutting_down(view, node.id)
        and is_deployed_app(view, app_of(task.service_spec.labels))
        and not _may_write_to_old_data(view, node, task)
    )


def _takes_over(other: Task, task: Task) -> bool:
    is_placed = other.wanted and not other.ended and other.node_id is not None
    return is_placed and bool(task.slot) and other.slot == task.slot


def _may_write_to_old_data(view: View, node: Node, task: Task) -> bool:
    """Whether its app has a task on the node whose data may now be in use elsewhere.

    The node's names and virtual IPs are frozen, so requests would still reach that task.
    """
    app = app_of(task.service_spec.labels)
    return app_has_replicated_volume(view, node, app) or any(
        _has_left_data(view, neighbor) for neighbor in _tasks_of_app(view, node, app)
    )


def app_has_replicated_volume(view: View, node: Node, app: str) -> bool:
    """Whether one of an app's tasks on the node mounts a replicated volume."""
    return any(_has_replicated_volume(view, task) for task in _tasks_of_app(view, node, app))


def _tasks_of_app(view: View, node: Node, app: str) -> list[Task]:
    tasks = view.tasks_of_node(node.id)
    return [t for t in tasks if not t.ended and app_of(t.service_spec.labels) == app]


def _has_left_data(view: View, task: Task) -> bool:
    """Whether the task has data, and a successor on another node."""
    service = view.service(task.service_id)
    if service is None or not has_data(view, service):
        return False
    others = view.tasks_of_service(service.id)
    return any(other.node_id != task.node_id and _takes_over(other, task) for other in others)


def _has_replicated_volume(view: View, task: Task) -> bool:
    """Whether the task mounts a volume whose other copy may be promoted at any moment."""
    names = [mount.source for mount in volume_mounts(task.service_spec)]
    if adopted := adopted_volumes(view, view.service(task.service_id)):
        names.extend(adopted.names.values())
    volumes = view.all_keyed(ReplicatedVolume) if names else ()
    return any(may_be_same(name, volume.name) for volume in volumes for name in names)
