"""Gives a service the default route of its macvlan or ipvlan network, as Docker does. Pure.

Docker takes the route from the network with the highest `gw_priority`, then from one with IPv6,
then from the first by name. If that is on a host's link, it publishes no ports.
"""

from collections.abc import Mapping

from msgspec.structs import replace

from manager.apps.compose.app_spec import AppService, AppSpec
from manager.apps.networks.spec_ports import ports_in, with_ports
from manager.apps.services.service_specs import named
from manager.cluster_objects.lookup import visible_networks
from manager.state.view import View
from shoal.model.services.endpoint_options import DEFAULT_ROUTE, option_of, options_on
from shoal.model.spec.network import NetworkSpec
from shoal.model.validate.macvlan_ipvlan import parent_of


def with_lan_routes(view: View, app: AppSpec) -> AppSpec:
    """Choose default routes. A service that runs with its node's route keeps that."""
    networks = {network.name: network.spec for network in visible_networks(view)}
    networks |= {network.name: network for network in app.networks}
    services, notices = dict(app.services), list(app.notices)
    for key, service in app.services.items():
        notices += (f"service {key}: {text}" for text in _unused_options(service, networks))
        if (lan := _chosen_lan(service, networks)) is None:
            continue
        if obstacle := _obstacle(view, service, lan, networks):
            notices.append(
                f"service {key}: its outgoing traffic goes through its node, not through the"
                f" gateway of {lan}. {obstacle}"
            )
            continue
        services[key] = _routed(service, lan)
        if not any(pool.gateway for pool in networks[lan].ipam.config):
            notices.append(
                f"service {key}: {lan} names no gateway, so its default route goes to the"
                " subnet's first IP address, as in Docker. If no router is there, set"
                f' {DEFAULT_ROUTE}: "false" in its driver_opts for that network'
            )
        if ports_in(service.spec):
            notices.append(
                f"service {key}: its ports are not published, as in Docker: clients reach it at"
                f" its own IP address on {lan}. To publish them, and send its traffic through"
                f' its node, set {DEFAULT_ROUTE}: "false" in its driver_opts for that network'
            )
    return replace(app, services=services, notices=tuple(notices))


def _choice(service: AppService, network: str) -> str:
    return option_of(options_on(service.spec.task_template, network), DEFAULT_ROUTE)


def _is_lan(network: NetworkSpec) -> bool:
    return bool(parent_of(network)) and not network.internal


def _attached(service: AppService, networks: Mapping[str, NetworkSpec]) -> list[NetworkSpec]:
    names = (attachment.target for attachment in service.spec.task_template.networks)
    return [networks[name] for name in names if name in networks]


def _unused_options(service: AppService, networks: Mapping[str, NetworkSpec]) -> list[str]:
    return [
        f"{DEFAULT_ROUTE} has no effect on {network.name}: it needs a macvlan or ipvlan network"
        " that is not internal"
        for network in _attached(service, networks)
        if _choice(service, network.name) == "true" and not _is_lan(network)
    ]


def _chosen_lan(service: AppService, networks: Mapping[str, NetworkSpec]) -> str | None:
    """Return the macvlan or ipvlan network that the file selects for the default route."""

    def rank(network: NetworkSpec) -> tuple[bool, int, bool, str]:
        is_asked_for = _is_lan(network) and _choice(service, network.name) == "true"
        priority = service.gateway_priorities.get(network.name, 0)
        return not is_asked_for, -priority, not network.enable_ipv6, network.name

    routable = (network for network in _attached(service, networks) if not network.internal)
    first = min(routable, key=rank, default=None)
    if first is None or not _is_lan(first) or _choice(service, first.name) == "false":
        return None
    return first.name


def _obstacle(
    view: View, service: AppService, lan: str, networks: Mapping[str, NetworkSpec]
) -> str:
    """Return how to get the route, if the service does not get it by itself."""
    if _choice(service, lan):
        return ""
    present = view.service_named(service.spec.name)
    attachments = named(view, [present.spec])[0].task_template.networks if present else ()
    stored = {
        option_of(attachment.driver_opts, DEFAULT_ROUTE)
        for attachment in attachments
        if attachment.target in networks and _is_lan(networks[attachment.target])
    }
    if "true" in stored:
        return ""
    step = (
        f'set {DEFAULT_ROUTE}: "true" in its driver_opts for that network, which restarts it'
        + (" and closes its published ports" if ports_in(service.spec) else "")
    )
    return f"To change that, {step}" if stored == {""} else ""


def _routed(service: AppService, lan: str) -> AppService:
    template = service.spec.task_template
    attachments = tuple(
        replace(attachment, driver_opts={**attachment.driver_opts, DEFAULT_ROUTE: "true"})
        if attachment.target == lan
        else attachment
        for attachment in template.networks
    )
    spec = replace(service.spec, task_template=replace(template, networks=attachments))
    return replace(service, spec=with_ports(spec, ()), port_ranges=())
