"""Finds the services whose constraints rule a node out once its labels change. Pure."""

from collections.abc import Iterator, Mapping

from msgspec.structs import replace

from manager.orchestration.scheduler.path_pins import pinned_node, pins_of
from manager.orchestration.scheduler.volume_claims import meets_constraints
from manager.orchestration.tasks.global_nodes import accepts_new_tasks, constraints_of
from manager.state.view import View, adopted_volumes
from shoal.model.defaults import is_global
from shoal.model.formats.wording import counted
from shoal.model.objects import Node, Service
from shoal.model.services.constraints import first_unmet
from shoal.model.volumes.locations import VolumeClaim


def label_warnings(view: View, node: Node, labels: Mapping[str, str]) -> Iterator[str]:
    """Yield a warning for each service that needs the node, and could no longer use it."""
    changed = replace(node, spec=replace(node.spec, labels=labels))
    for service in sorted(view.services(), key=lambda service: service.spec.name):
        constraints = constraints_of(service.spec) or ()
        unmet = first_unmet(constraints, changed)
        if unmet is None or first_unmet(constraints, node) is not None:
            continue
        if effects := "; ".join(_effects(view, service, node)):
            yield (
                f"service {service.spec.name}: its constraint {unmet.text} would rule out"
                f" {node.name}: {effects}"
            )


def _effects(view: View, service: Service, node: Node) -> Iterator[str]:
    spec, tasks = service.spec, view.tasks_of_service(service.id)
    here = sum(task.wanted and not task.ended and task.node_id == node.id for task in tasks)
    others = (other for other in view.nodes() if other.id != node.id)
    has_room = any(accepts_new_tasks(n) and meets_constraints(spec, n) for n in others)
    data = [
        f"volume {claim.volume}"
        for claim in view.all_keyed(VolumeClaim, spec.name)
        if claim.node_id == node.id
    ]
    data += (
        f"host path {pin.path}"
        for pin in pins_of(view, spec)
        if pinned_node(view, spec, pin) == node.id
    )
    if here:
        moves = has_room and not data and not is_global(spec)
        verb = ("move" if moves else "stop") + "s" * (here == 1)
        yield f"{counted(here, 'task')} {verb}{' to another node' * moves}"
    if not has_room:
        yield "no other available node meets its constraints"
    if data:
        yield f"its {data[0]} is there"
    elif (adopted := adopted_volumes(view, service)) is not None and adopted.node_id == node.id:
        yield "on another node, it starts without the data in its anonymous volumes"
