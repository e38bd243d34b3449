"""Tells on which nodes a global service runs. Pure."""

from manager.state.view import View, is_shutting_down
from shoal.model.errors import InvalidArgument
from shoal.model.ids import NodeID
from shoal.model.nodes.platforms import platform_of, supports
from shoal.model.objects import Node
from shoal.model.services.constraints import Constraint, first_unmet, parse_all
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import Availability, NodeState


def eligible_nodes(view: View, spec: ServiceSpec) -> list[Node]:
    """Return the nodes that accept new tasks and meet the spec's constraints and platforms."""
    constraints, excluded = constraints_of(spec) or (), excluded_by_platform(view, spec)
    return [
        node
        for node in view.nodes()
        if takes_tasks_now(view, node) and first_unmet(constraints, node) is None
        if node.id not in excluded
    ]


def excluded_by_platform(view: View, spec: ServiceSpec) -> set[NodeID]:
    """Return the nodes that meet the constraints, but cannot run the image.

    If none can run it, none is excluded. So the tasks stay pending and say why, and an update
    to such an image fails instead of stopping every task.
    """
    placement = spec.task_template.placement
    if placement is None or not placement.platforms:
        return set()
    nodes = [n for n in view.nodes() if n.description]
    foreign = {n.id for n in nodes if not supports(placement.platforms, platform_of(n))}
    if not foreign:
        return set()
    constraints = constraints_of(spec) or ()
    allowed = {n.id for n in nodes if first_unmet(constraints, n) is None}
    return allowed & foreign if allowed - foreign else set()


def constraints_of(spec: ServiceSpec) -> tuple[Constraint, ...] | None:
    """Return the parsed constraints; None if one is invalid, so that no node matches."""
    placement = spec.task_template.placement
    if placement is None:
        return ()
    try:
        return parse_all(placement.constraints)
    except InvalidArgument:
        return None


def takes_tasks_now(view: View, node: Node) -> bool:
    """Whether a node accepts new tasks, and is not shutting down."""
    return accepts_new_tasks(node) and not is_shutting_down(view, node.id)


def accepts_new_tasks(node: Node) -> bool:
    """Whether a node gets new tasks: ready, active and with a session."""
    heard = node.state is NodeState.READY and node.lost_since is None
    return heard and node.spec.availability == Availability.ACTIVE
