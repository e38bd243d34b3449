"""Tells users which replicas an update has left waiting for a node. Pure."""

from manager.orchestration.tasks.slots import OutdatedTasks
from manager.state.app_policies.waiting_replicas import WaitingReplicas
from manager.state.serving import gets_requests, is_down
from manager.state.view import View
from shoal.model.apps.versions import short_name
from shoal.model.defaults import is_global, replicas_of
from shoal.model.formats.wording import first_names
from shoal.model.objects import Node, Service
from shoal.model.states import Availability

_NAMED = 5


def waiting_warnings(view: View, service: Service, waiting: WaitingReplicas) -> list[str]:
    """Return the warning about a service's waiting replicas, if it has any."""
    if not waiting.nodes:
        return []
    spec = service.spec
    nodes = first_names([f"{node.name} is {_state(node)}" for node in waiting.nodes], _NAMED)
    if is_global(spec):
        text = f"its task waits where the node takes none: {nodes}"
    else:
        slots = [str(slot) for slot in sorted(task.slot for task in waiting.tasks)]
        who = f"replicas {first_names(slots, _NAMED)} of {replicas_of(spec)} wait"
        if len(slots) == 1:
            who = f"replica {slots[0]} of {replicas_of(spec)} waits"
        text = f"{who} for a node, because {nodes}"
    outdated = OutdatedTasks(view, service)
    tasks = view.tasks_of_service(service.id)
    if any(outdated.includes(task) and gets_requests(view, task) for task in tasks):
        text += ". The previous release still runs there"
    outlook = "A node gets this release when it is back and active"
    return [f"service {short_name(spec)}: {text}. {outlook}"]


def _state(node: Node) -> str:
    if is_down(node):
        return "down"
    return "drained" if node.spec.availability == Availability.DRAIN else "paused"
