"""Resolves and validates the networks in a service spec. Pure."""

import msgspec

from manager.cluster_objects.lookup import find_network
from manager.state.view import View, ingress_of
from shoal.model.defaults import endpoint_of, ingress_ports, is_host_port
from shoal.model.errors import NotFound, PermissionDenied
from shoal.model.objects import Network
from shoal.model.spec.network import BRIDGE, BRIDGE_NETWORK, HOST, HOST_NETWORK
from shoal.model.spec.service import ServiceSpec
from shoal.model.spec.task import NetworkAttachmentConfig
from shoal.model.validate.spec_errors import failed_precondition, invalid, unimplemented

_HOST_NETWORKS = ("none", "docker_gwbridge")


def resolve_networks(view: View, spec: ServiceSpec) -> ServiceSpec:
    """Replace network names with IDs. The spec must come from `canonical_service`.

    Raises an error if a network does not exist or services cannot use it, or if ports cannot be
    published.
    """
    named = spec
    spec = without_bridge(spec)
    template = spec.task_template
    if any(attachment.target in (HOST, HOST_NETWORK) for attachment in template.networks):
        return _on_host_network(spec)
    found: dict[str, NetworkAttachmentConfig] = {}
    for position, wanted in enumerate(template.networks):
        network = _find(view, wanted.target)
        if network.spec.ingress:
            raise invalid(
                f"TaskTemplate.Networks[{position}].Target",
                "Service cannot be explicitly attached to the ingress network"
                f' "{network.name}"',
            )
        if network.spec.internal and spec is not named:
            raise unimplemented(
                f"TaskTemplate.Networks[{position}].Target",
                f"{network.name} is internal: adding the network bridge for a default route"
                " is not supported",
            )
        if network.id in found:
            raise invalid(
                f"TaskTemplate.Networks[{position}].Target",
                f"network {network.name} is named twice",
            )
        found[network.id] = msgspec.structs.replace(wanted, target=network.id)
    if ingress_ports(endpoint_of(spec).ports) and ingress_of(view) is None:
        raise failed_precondition(
            "service needs ingress network, but no ingress network is present"
        )
    if not found:
        return spec
    template = msgspec.structs.replace(template, networks=tuple(found.values()))
    return msgspec.structs.replace(spec, task_template=template)


def without_bridge(spec: ServiceSpec) -> ServiceSpec:
    """Drop the network `bridge`: tasks have outbound access through their node anyway."""
    template = spec.task_template
    rest = tuple(
        attachment
        for attachment in template.networks
        if attachment.target not in (BRIDGE, BRIDGE_NETWORK)
    )
    if rest == template.networks:
        return spec
    template = msgspec.structs.replace(template, networks=rest)
    return msgspec.structs.replace(spec, task_template=template)


def _on_host_network(spec: ServiceSpec) -> ServiceSpec:
    """Return a spec whose tasks use their host's network directly."""
    template = spec.task_template
    if len(template.networks) > 1:
        raise invalid(
            "TaskTemplate.Networks", "the network host cannot be combined with other networks"
        )
    (one,) = template.networks
    if one.aliases:
        raise invalid(
            "TaskTemplate.Networks[0].Aliases", "aliases are not supported on the network host"
        )
    for position, port in enumerate(endpoint_of(spec).ports):
        if not is_host_port(port) or port.published_port != port.target_port:
            raise invalid(
                f"EndpointSpec.Ports[{position}]",
                "on the network host a port can only be published as it is, with mode host:"
                f" published={port.target_port},target={port.target_port},mode=host",
            )
    own = msgspec.structs.replace(one, target=HOST_NETWORK)
    template = msgspec.structs.replace(template, networks=(own,))
    return msgspec.structs.replace(spec, task_template=template)


def _find(view: View, target: str) -> Network:
    try:
        return find_network(view, target)
    except NotFound:
        if target in _HOST_NETWORKS:
            raise PermissionDenied(
                f"The network {target} cannot be used with services. Only networks scoped to"
                " the swarm can be used, such as those created with the overlay driver."
            ) from None
        raise
