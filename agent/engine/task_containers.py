"""Operations forbidden on a task's container, whose lifecycle its service controls.

The task's replacement may already be running. A restarted old container would run beside it,
uncounted, with an IP address that now belongs to another task. Everything else is allowed:
signals, pause, new limits, rename, removal, extra networks.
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
    """Raise Conflict if this is a task's exited container, which users cannot start."""
    if container.record.owner and not (container.state.running or container.restarting_by_user):
        raise start_refused(container)


def start_refused(container: Container) -> Conflict:
    """Build the error for a manual start of a task's container."""
    owner, service = _owner(container)
    return Conflict(
        f"{owner} and cannot be started manually: to replace the service's containers, use"
        f" `docker service update --force {service}`"
    )


def check_restart_policy(container: Container, policy: RestartPolicy) -> None:
    """Reject a restart policy for a task's container, which its service replaces."""
    if container.record.owner and policy.name not in ("", "no"):
        owner, service = _owner(container)
        condition = "on-failure" if policy.name == "on-failure" else "any"
        raise Conflict(
            f"{owner}, whose restart policy applies: change it with `docker service update"
            f" --restart-condition {condition} {service}`"
        )


def check_connect(container: Container, assignments: Assignments, network: str) -> None:
    """Refuse to connect an ended task, or to a network its service already has."""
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

    The service's DNS names and ports on that network would still route to it.

    Raises:
        PermissionDenied: the network belongs to the service.
    """
    if _is_of_service(container, assignments, network):
        owner, service = _owner(container)
        raise PermissionDenied(
            f"{owner}, whose names and ports would still route to it on network {network}:"
            " disconnect the service with `docker service update --network-rm"
            f" {shlex.quote(network)} {service}`"
        )


def _is_of_service(container: Container, assignments: Assignments, text: str) -> bool:
    """Whether the network with this name or id prefix belongs to the service."""
    attached = {attachment.network for attachment in container.record.attachments}
    networks = (network for network in assignments.networks.values() if network.id in attached)
    return any(text == network.name or network.id.startswith(text) for network in networks)


def is_ending(container: Container, assignments: Assignments) -> bool:
    """Whether the container's task has ended or is being shut down."""
    task = assignments.tasks.get(TaskID(container.record.owner))
    if task is None or not container.state.running:
        return True
    return task.desired_state >= TaskState.SHUTDOWN


def _owner(container: Container) -> tuple[str, str]:
    record = container.record
    service = record.config.labels.get(SERVICE_NAME_LABEL) or "SERVICE"
    return f"container {record.name} belongs to a task of the service {service}", service
