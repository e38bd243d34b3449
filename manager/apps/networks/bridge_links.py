"""Makes `links` resolve between services with `network_mode: bridge`. Pure.

Docker writes the linked container's address to /etc/hosts. Tasks move and have no common
bridge, so linked services share an overlay network instead.
"""

from msgspec.structs import replace

from manager.apps.compose.app_spec import AppService, AppSpec
from manager.apps.services.service_specs import named
from manager.state.view import View
from shoal.model.spec.network import BRIDGE, NetworkSpec, is_alias
from shoal.model.spec.task import NetworkAttachmentConfig
from shoal.model.stack_labels import APP_LABEL


def with_bridge_links(view: View, app: AppSpec) -> AppSpec:
    """Attach linked services to a network, unless one of them already runs without any.

    A service stays attached: the link may be in a profile that this deploy leaves out.
    """
    name = f"{app.name}_bridge.links"
    on_bridge = {key for key, service in app.services.items() if _is_on_bridge(service)}
    stored = {key: _stored_networks(view, app.services[key]) for key in on_bridge}
    linked = {key for key, networks in stored.items() if networks == [name]}
    warnings = []
    for key, service in app.services.items():
        for other in service.links:
            pair = {key, other}
            if len(pair) == 1 or other not in app.services or pair.isdisjoint(on_bridge):
                continue
            if pair <= on_bridge and [] not in (stored[key], stored[other]):
                linked |= pair
            else:
                warnings.append(
                    f"service {key}: its link to {other} does not resolve, because they share"
                    " no network. Remove network_mode from both, and deploy again"
                )
    app = replace(app, warnings=(*app.warnings, *warnings))
    if not linked:
        return app
    network = NetworkSpec(
        name=name,
        labels={APP_LABEL: app.name},
        driver="overlay",
        scope="swarm",
    )
    services = {
        key: _attached(key, service, network) if key in linked else service
        for key, service in app.services.items()
    }
    return replace(app, services=services, networks=(*app.networks, network))


def _is_on_bridge(service: AppService) -> bool:
    return [network.target for network in service.spec.task_template.networks] == [BRIDGE]


def _stored_networks(view: View, service: AppService) -> list[str] | None:
    """Return the names of a service's present networks; None for a new service."""
    if (stored := view.service_named(service.spec.name)) is None:
        return None
    return [network.target for network in named(view, [stored.spec])[0].task_template.networks]


def _attached(key: str, service: AppService, network: NetworkSpec) -> AppService:
    aliases = (key,) if is_alias(key) else ()
    attachment = NetworkAttachmentConfig(target=network.name, aliases=aliases)
    template = replace(service.spec.task_template, networks=(attachment,))
    return replace(service, spec=replace(service.spec, task_template=template))
