"""Which volumes must move to another node together, and the command that moves them. Pure."""

from collections.abc import Iterable
from shlex import join

from manager.orchestration.scheduler.replicated_volumes import replicated
from manager.orchestration.scheduler.volume_holds import users_of
from manager.orchestration.scheduler.volume_hosts import pinned_volumes
from manager.state.sidecars import linked_services
from manager.state.view import View
from shoal.model.ids import NodeID
from shoal.model.objects import Node, Task
from shoal.model.volumes.locations import VolumeClaim


def volumes_of_linked_tasks(view: View, task: Task, node: NodeID) -> set[str]:
    """Return the volumes of the task's sidecars and their owners, which move with it."""
    return {
        volume
        for service in linked_services(view, task.service_spec)
        for other in view.tasks_of_service(service.id)
        if other.wanted and other.node_id == node
        for volume in pinned_volumes(view, other)
    }


def moving_together(view: View, volumes: Iterable[str], node: NodeID) -> tuple[str, ...]:
    """Return these plain volumes, and those that their tasks on a node need, transitively."""
    found, new = set[str](), set(volumes)
    while new := {name for name in new - found if not replicated(view, (name,))}:
        found |= new
        new = {
            volume
            for task in users_of(view, tuple(new), node)
            for volume in (
                *pinned_volumes(view, task),
                *volumes_of_linked_tasks(view, task, node),
            )
        }
    return tuple(sorted(found))


def move_command(view: View, volumes: Iterable[str], node: Node, target: str) -> str:
    """Return the command that moves volumes from a node, with all that must go with them."""
    names = moving_together(view, volumes, node.id)
    claims = view.all_keyed(VolumeClaim)
    is_ambiguous = any(claim.volume in names and claim.node_id != node.id for claim in claims)
    source = ("--node", node.name) if is_ambiguous else ()
    return join(("shoal", "volume", "move", *names, *source, "--to", target))
