"""Finds DNS names that an app shares with other apps on a common network. Pure."""

from collections import defaultdict
from collections.abc import Iterable, Iterator

from manager.state.view import View
from shoal.model.apps.versions import app_of
from shoal.model.formats.wording import first_names
from shoal.model.ids import NetworkID
from shoal.model.objects import Service
from shoal.model.shoal_labels import aliases
from shoal.model.spec.service import ServiceSpec

_NAMED = 5
_Names = dict[str, set[str]]
"""Service names, keyed by the DNS name that resolves to them."""


def name_clash_notices(view: View, app: str) -> list[str]:
    """Return a notice for each DNS name clash; `view` is the state after the deploy."""
    notices: list[str] = []
    for identity in sorted(_networks(view.services_of_app(app))):
        network = view.network(identity)
        members: dict[str, list[Service]] = defaultdict(list)
        for service in view.services_on_network(identity):
            members[app_of(service.spec.labels)].append(service)
        if network is None or len(members) < 2:
            continue
        own = members.pop(app)
        outside = [service for services in members.values() for service in services]
        shared, foreign = _names(own, {identity}), _names(outside, {identity})
        private = _names(view.services_of_app(app), _networks(own) - {identity})
        hidden: _Names = defaultdict(set)
        for other, services in members.items():
            reached = _names(view.services_of_app(other), _networks(services) - {identity})
            for name in reached.keys() & shared.keys() if other else ():
                hidden[name] |= reached[name]
        notices += _notices(network.name, shared, private, foreign, hidden)
    return notices


def _notices(
    network: str, shared: _Names, private: _Names, foreign: _Names, hidden: _Names
) -> Iterator[str]:
    for name in sorted(shared.keys() | private.keys()):
        if name in shared and name in foreign:
            own, others = shared[name], foreign[name]
            effect = "a lookup there may return any of them"
        elif name in foreign or name in hidden:
            own, others = shared.get(name) or private[name], foreign.get(name) or hidden[name]
            effect = "each app's own networks take precedence"
        else:
            continue
        yield (
            f"name clash on network {network}: {name} is an alias of {_listed(own)} and of"
            f" {_listed(others)}; {effect}. Use the full service name to be sure"
        )


def _networks(services: Iterable[Service]) -> set[NetworkID]:
    return {
        NetworkID(attachment.target)
        for service in services
        for attachment in service.spec.task_template.networks
    }


def _names(services: Iterable[Service], networks: set[NetworkID]) -> _Names:
    found: _Names = {}
    for service in services:
        for name in _aliases(service.spec, networks):
            found.setdefault(name.lower(), set()).add(service.spec.name)
    return found


def _aliases(spec: ServiceSpec, networks: set[NetworkID]) -> Iterator[str]:
    for attachment in spec.task_template.networks:
        if attachment.target in networks:
            yield from (spec.name, *attachment.aliases, *aliases(spec.labels))


def _listed(services: set[str]) -> str:
    return first_names(sorted(services), _NAMED)
