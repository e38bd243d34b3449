"""What users may not do to a task's container, because its service decides when it runs.

A task's successor may already run. A restarted old container would run beside it, uncounted,
with an address that belongs to another task by now. All else is allowed as for any container:
signals, pause, new limits, another name, removal, more networks.
"""

import shlex

from agent.engine.container import Container
from shoal.model.assignment import Assignments
from shoal.model.container import RestartPolicy
from shoal.model.errors import Conflict, PermissionDenied
from shoal.model.ids import TaskID
from shoal.model.states import TaskState
from shoal.model.task_labels import SERVICE_NAME_LABEL


def check_start(container: Container) -> None:
    """Refuse to start a task's container that has ended: a task runs only once.

    Raises:
        Conflict: the container belongs to a task.
    """
    if container.record.owner and not (container.state.running or container.restarting_by_user):
        raise start_refused(container)


def start_refused(container: Container) -> Conflict:
    """Return an error that says why a task's container is not started, and what to do."""
    owner, service = _owner(container)
    return Conflict(
        f"{owner}, which starts each of its containers itself, and once: to have new ones now,"
        f" use `docker service update --force {service}`"
    )


def check_restart_policy(container: Container, policy: RestartPolicy) -> None:
    """Refuse a restart policy for a task's container: it would run beside its successor.

    Raises:
        Conflict: the container belongs to a task.
    """
    if container.record.owner and policy.name not in ("", "no"):
        owner, service = _owner(container)
        condition = "on-failure" if policy.name == "on-failure" else "any"
        raise Conflict(
            f"{owner}, whose restart policy counts: change it with"
            f" `docker service update --restart-condition {condition} {service}`"
        )


def check_connect(container: Container, assignments: Assignments, network: str) -> None:
    """Refuse to connect a task to its service's network again, or after it has ended.

    Raises:
        PermissionDenied: it is refused.
    """
    record = container.record
    if not record.owner:
        return
    if is_ending(container, assignments):
        owner, _ = _owner(container)
        raise PermissionDenied(f"{owner} that has ended: it joins no more networks")
    if _is_of_service(container, assignments, network):
        raise PermissionDenied(f"{record.name} is already attached to network {network}")


def check_disconnect(container: Container, assignments: Assignments, network: str) -> None:
    """Refuse to disconnect a task from a network of its service.

    The service's names and ports there would still lead to it.

    Raises:
        PermissionDenied: it is refused.
    """
    if _is_of_service(container, assignments, network):
        owner, service = _owner(container)
        raise PermissionDenied(
            f"{owner}, whose names and ports would still lead to it on network {network}: take"
            f" the service off it by"
            f" `docker service update --network-rm {shlex.quote(network)} {service}`"
        )


def _is_of_service(container: Container, assignments: Assignments, text: str) -> bool:
    """Whether a network, given by name or start of its id, is one of the service's."""
    attached = {each.network for each in container.record.attachments}
    networks = (each for each in assignments.networks.values() if each.id in attached)
    return any(text == each.name or each.id.startswith(text) for each in networks)


def is_ending(container: Container, assignments: Assignments) -> bool:
    """Whether the container's task has ended, or managers want it to end."""
    task = assignments.tasks.get(TaskID(container.record.owner))
    if task is None or not container.state.running:
        return True
    return task.desired_state >= TaskState.SHUTDOWN


def _owner(container: Container) -> tuple[str, str]:
    record = container.record
    service = record.config.labels.get(SERVICE_NAME_LABEL) or "SERVICE"
    return f"container {record.name} belongs to a task of the service {service}", service
