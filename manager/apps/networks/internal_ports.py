"""Leaves out the ports of a service that has only internal networks, as Compose does. Pure.

A published port would give its tasks the gateway network, and with it a route to the internet.
"""

from collections.abc import Collection

from msgspec.structs import replace

from manager.apps.compose.app_spec import AppSpec
from manager.apps.networks.spec_ports import ports_in, with_ports
from manager.apps.services.service_specs import named
from manager.cluster_objects.lookup import visible_networks
from manager.state.view import View
from shoal.model.spec.service import ServiceSpec


def without_internal_ports(view: View, app: AppSpec) -> AppSpec:
    """Return the app without such ports. A service that publishes them already goes on."""
    networks = {network.name: network.spec for network in visible_networks(view)}
    networks |= {network.name: network for network in app.networks}
    internal = {name for name, network in networks.items() if network.internal}
    services, notices = dict(app.services), list(app.notices)
    for key, service in app.services.items():
        if not _publishes_from(internal, service.spec):
            continue
        # COMPAT(stored 0.7): That release published them, as `docker stack deploy` does.
        present = view.service_named(service.spec.name)
        if present is not None and _publishes_from(internal, named(view, [present.spec])[0]):
            notices.append(
                f"service {key}: all its networks are internal, but its ports stay open, and it"
                " reaches the internet. To isolate it, remove its `ports`"
            )
            continue
        services[key] = replace(service, spec=with_ports(service.spec, ()), port_ranges=())
        notices.append(
            f"service {key}: its ports are not published, as in Docker Compose: all its"
            " networks are internal. To publish them, add a network that is not"
        )
    return replace(app, services=services, notices=tuple(notices))


def _publishes_from(internal: Collection[str], spec: ServiceSpec) -> bool:
    attached = [attachment.target for attachment in spec.task_template.networks]
    return bool(ports_in(spec) and attached) and all(name in internal for name in attached)
