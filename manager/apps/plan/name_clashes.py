"""Finds DNS names that an app shares with other apps on a common network. Pure."""

from collections.abc import Iterable, Iterator

from manager.state.kept_networks import aliases_of
from manager.state.name_owners import claimant, claims_on, owners_on
from manager.state.view import View
from shoal.model.formats.wording import first_names
from shoal.model.ids import NetworkID
from shoal.model.objects import Network, Service

_NAMED = 5


def name_clash_notices(view: View, app: str) -> list[str]:
    """Return a notice for each DNS name clash; `view` is the state after the deploy."""
    joined = {key for service in view.services_of_app(app) for key in aliases_of(service.spec)}
    networks = filter(None, (view.network(NetworkID(key)) for key in sorted(joined)))
    return [notice for network in networks for notice in _notices(view, network, app)]


def _notices(view: View, network: Network, app: str) -> Iterator[str]:
    owners = owners_on(view, network)
    claims = claims_on(view, network) if owners else {}
    for name, owner in owners.items():
        own = [service for service in claims[name] if claimant(service.spec) == app]
        others = [service for service in claims[name] if claimant(service.spec) != app]
        if own and app in owner.waiting:
            yield (
                f"{_listed(own)} takes over the name {name} on network {network.name}, which"
                f" {owner.app.removeprefix('/')} has given up"
            )
        elif own and others:
            first = owner.app.removeprefix("/")
            yield (
                f"name clash on network {network.name}: {name} is a name of {_listed(own)} and"
                f" of {_listed(others)}. Each of these apps reaches its own service, and all"
                f" others reach {first}, which had the name first. Use the full service name to"
                " choose"
            )


def _listed(services: Iterable[Service]) -> str:
    return first_names(sorted(service.spec.name for service in services), _NAMED)
