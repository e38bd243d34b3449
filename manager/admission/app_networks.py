"""Finds the networks and DNS names with which a service would reach outside its app. Pure."""

from collections.abc import Iterator, Sequence

from manager.access.ownership import owner_of
from manager.state.view import View
from shoal.model.ids import NetworkID
from shoal.model.objects import Network, Service
from shoal.model.shoal_labels import aliases
from shoal.model.spec.service import ServiceSpec
from shoal.model.spec.task import ContainerSpec


def attachments(view: View, spec: ServiceSpec) -> list[tuple[Network, set[str]]]:
    """Return a service's networks, each with the DNS names that the service has there."""
    hostname = (spec.task_template.container_spec or ContainerSpec()).hostname
    found = []
    for attachment in (*spec.task_template.networks, *spec.networks):
        network = view.network(NetworkID(attachment.target)) or next(
            (network for network in view.networks() if network.name == attachment.target), None
        )
        names = (spec.name, hostname, *attachment.aliases, *aliases(spec.labels))
        if network is not None:
            found.append((network, {name.lower() for name in names if name}))
    return found


def crossings(after: View, present: Sequence[Service], service: Service) -> Iterator[str]:
    """Yield what a service may not have; `present` are its app's services before the change."""
    app = owner_of(service)
    for network, names in attachments(after, service.spec):
        had = _names_on(after, network, present)
        if owner_of(network) != app and not had:
            yield "a network that is not the app's"
            continue
        others = [s for s in after.services_on_network(network.id) if owner_of(s) != app]
        if others or owner_of(network) != app:
            taken = _names_on(after, network, others)
            for name in sorted(names - had):
                # A name with a dot or a placeholder could be a public domain that others call.
                if name in taken or not {".", "{"}.isdisjoint(name):
                    yield f"the DNS name {name} on the shared network {network.name}"


def _names_on(view: View, network: Network, services: Sequence[Service]) -> set[str]:
    return {
        name
        for service in services
        for attached, names in attachments(view, service.spec)
        if attached.id == network.id
        for name in names
    }
