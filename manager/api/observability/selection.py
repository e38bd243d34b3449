"""Resolves the `service`, `app` and `node` parameters of log and chart requests."""

from manager.control.lookup import find_node
from manager.view import View
from shoal.common.engine_http.call import Call
from shoal.model.errors import NotFound
from shoal.model.ids import NodeID, ServiceID
from shoal.model.objects import Node


def selected_services(view: View, call: Call) -> frozenset[str]:
    """Return the selected service names (empty: all), which may be of removed services."""
    names = {
        service.spec.name
        if (service := view.service(ServiceID(text)) or view.service_named(text))
        else text
        for text in filter(None, call.texts("service"))
    }
    if app := call.text("app"):
        if not (services := view.services_of_app(app)):
            raise NotFound(f"app {app} has no services")
        names.update(service.spec.name for service in services)
    return frozenset(names)


def selected_node(view: View, call: Call) -> NodeID | None:
    """Return the node selected by `?node=`, or None for all nodes."""
    return find_node(view, call.text("node")).id if call.text("node") else None


def nodes_to_ask(view: View, only: NodeID | None) -> list[Node]:
    return [node for node in view.nodes() if only in (None, node.id) and not node.left]
