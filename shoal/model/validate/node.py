"""Validate the spec of a node. Pure; called by `manager.cluster_objects.nodes`."""

from shoal.model.spec.node import NodeSpec
from shoal.model.states import Availability, NodeRole
from shoal.model.validate.container_settings import check_label_names
from shoal.model.validate.limits import check_limits
from shoal.model.validate.spec_errors import SWARM_WORDING, invalid


def check_node(spec: NodeSpec) -> None:
    """Refuse an unknown role or availability, and labels without a name."""
    check_limits(spec)
    if spec.role not in tuple(NodeRole):
        raise invalid(
            "Role", f'invalid Role: "{spec.role}" is not one of {", ".join(NodeRole)}'
        )
    check_availability(spec.availability)
    check_label_names(spec.labels, "Labels", SWARM_WORDING)


def check_availability(word: str) -> None:
    """Refuse an unknown availability, in a node's spec or in a request to join."""
    if word not in tuple(Availability):
        known = ", ".join(Availability)
        raise invalid("Availability", f'invalid Availability: "{word}" is not one of {known}')
