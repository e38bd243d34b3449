"""Refuses commands that a container's state does not allow."""

from agent.engine.container import Container
from shoal.model.errors import Conflict, NotFound, Unavailable


def check_exists(container: Container) -> None:
    if container.removed or container.state.status == "removing":
        raise NotFound(f"No such container: {container.id}")


def check_startable(container: Container) -> None:
    check_exists(container)
    if container.damage:
        raise Conflict(f"container cannot be started: {container.damage}")
    if container.state.status == "paused":
        raise Conflict("cannot start a paused container, try unpause instead")
    if container.state.status == "dead":
        raise Conflict("container is marked for removal and cannot be started")


def check_running(container: Container) -> None:
    if container.state.status == "paused":
        raise Conflict(f"Container {container.id} is already paused")
    if container.state.status != "running":
        raise Conflict(f"Container {container.id} is not running")


def check_observed(container: Container) -> None:
    if container.is_unobserved:
        raise Unavailable(
            f"the agent does not yet know whether container {container.record.name} runs: try"
            " again, or see `shoal doctor` on its host"
        )
