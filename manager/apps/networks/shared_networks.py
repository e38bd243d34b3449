"""Finds what a change means for the apps that share a network. Pure."""

from collections.abc import Iterator, Sequence

from manager.cluster_objects.lookup import visible_networks
from manager.state.kept_networks import aliases_of
from manager.state.view import View
from shoal.model.apps.records import AppOrigin, ProjectOrigin
from shoal.model.apps.risks import RiskKind, RiskyChange
from shoal.model.apps.versions import app_of, short_name
from shoal.model.defaults import image_of, image_registry
from shoal.model.formats.image_reference import parse_reference
from shoal.model.formats.wording import first_names
from shoal.model.ids import NetworkID
from shoal.model.objects import Network
from shoal.model.spec.service import ServiceSpec

_NAMED = 5


def joining_risks(
    view: View, app: str, origin: ProjectOrigin | None, specs: Sequence[ServiceSpec]
) -> Iterator[RiskyChange]:
    """Yield a risk for each network on which an app would newly meet a copy of itself.

    `view` is the cluster before the change, and `specs` include the unchanged services. Without
    `origin`, the stored one counts.
    """
    origin = origin or _stored_origin(view, app)
    had = {key for service in view.services_of_app(app) for key in aliases_of(service.spec)}
    joined = {key for spec in specs for key in aliases_of(spec)} - had
    # One folder may have the Compose files of several apps, which have other services.
    names = set(map(short_name, specs))
    for network in filter(None, (view.network(NetworkID(key)) for key in sorted(joined))):
        alike = {
            app_of(service.spec.labels)
            for service in view.services_on_network(network.id)
            if short_name(service.spec) in names
        }
        copies = [
            other for other in sorted(alike - {app, ""}) if _is_copy(view, other, origin, specs)
        ]
        if copies:
            message = (
                f"{app} joins network {network.name}, which {first_names(copies, _NAMED)} of"
                " the same project already uses. Both would reach the same services and their"
                " data. To keep a staging copy apart, put a variable into the network's `name`,"
                " and give each app its own value with `shoal env set`"
            )
            yield RiskyChange(kind=RiskKind.NETWORK_SHARED, service="", message=message)


def _is_copy(
    view: View, other: str, origin: ProjectOrigin | None, specs: Sequence[ServiceSpec]
) -> bool:
    """A pasted project has no repository or folder, so its services and images decide."""
    stored = _stored_origin(view, other)
    if origin and stored and not (origin.is_pasted or stored.is_pasted):
        return stored.is_same_project(origin)
    theirs = {_name_and_image(service.spec) for service in view.services_of_app(other)}
    return theirs.issuperset(map(_name_and_image, specs))


def _name_and_image(spec: ServiceSpec) -> tuple[str, str]:
    image = image_of(spec)
    return short_name(spec), parse_reference(image).name if image_registry(spec) else image


def lost_peer_warnings(view: View, app: str) -> Iterator[str]:
    """Name the apps that have joined a network of an app which is to be removed."""
    for network in visible_networks(view):
        users = _apps_on(view, network) if app_of(network.spec.labels) == app else set()
        if app in users and (others := sorted(users - {app})):
            yield (
                f"{first_names(others, _NAMED)} will no longer reach the services of {app} on"
                f" network {network.name}"
            )


def _apps_on(view: View, network: Network) -> set[str]:
    """Return the apps on a network, and the services that belong to no app."""
    specs = (service.spec for service in view.services_on_network(network.id))
    return {app_of(spec.labels) or spec.name for spec in specs}


def _stored_origin(view: View, app: str) -> ProjectOrigin | None:
    record = view.keyed(AppOrigin, app)
    return record.origin if record is not None else None
