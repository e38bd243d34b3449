"""Completes the networks and ports of a converted project from the cluster's state. Pure.

COMPAT(stored 0.5): Each part decides from a service's stored spec whether it keeps what a
release before 0.6 made of the same file, so that an unchanged project restarts nothing.
"""

from manager.apps.compose.app_spec import AppSpec
from manager.apps.networks.bridge_links import with_bridge_links
from manager.apps.networks.internal_ports import without_internal_ports
from manager.apps.networks.ip_versions import EarlierDocument, with_ip_versions
from manager.apps.networks.lan_routes import with_lan_routes
from manager.apps.networks.port_ranges import with_chosen_ports
from manager.state.view import View


def with_networking(view: View, app: AppSpec, earlier: EarlierDocument) -> AppSpec:
    """Return the app with links, default routes and published ports, and their notices."""
    routed = with_lan_routes(view, with_bridge_links(view, app))
    numbered = with_chosen_ports(view, without_internal_ports(view, routed))
    return with_ip_versions(view, numbered, earlier)
