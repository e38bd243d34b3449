"""A task's template values (`{{.Node.Hostname}}` etc.). Pure."""

from shoal.model.objects import Node, NodeDescription, Service, Task
from shoal.model.services.template import Context

_UNKNOWN = NodeDescription()


def context_of(task: Task, node: Node) -> Context:
    """Return the values for the placeholders in a task's spec."""
    described = node.description or _UNKNOWN
    return Context(
        service_id=task.service_id,
        service_name=task.service_spec.name,
        service_labels=task.service_spec.labels,
        node_id=node.id,
        node_hostname=described.hostname,
        node_architecture=described.platform.architecture,
        node_os=described.platform.os,
        task_id=task.id,
        task_name=task.name,
        task_slot=str(task.slot) if task.slot else node.id,
    )


def context_of_slot(service: Service, slot: int, node: Node) -> Context:
    """Return the template values shared by all tasks of a slot; 0 is a global slot."""
    described = node.description or _UNKNOWN
    return Context(
        service_id=service.id,
        service_name=service.spec.name,
        service_labels=service.spec.labels,
        node_id=node.id,
        node_hostname=described.hostname,
        node_architecture=described.platform.architecture,
        node_os=described.platform.os,
        task_slot=str(slot) if slot else node.id,
    )
