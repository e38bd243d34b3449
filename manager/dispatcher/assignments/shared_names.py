"""Marks the DNS names that several apps have on a network, or that one must not reach. Pure."""

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from manager.state.name_owners import claimant, host_names_of, owners_on
from manager.state.view import View
from shoal.model.assignment import NetworkService
from shoal.model.objects import Network, Service
from shoal.model.rollouts import AppRollout


def with_name_owners(
    view: View, network: Network, listed: Sequence[tuple[Service, NetworkService]]
) -> list[NetworkService]:
    """Return a network's services with their `private_names` and `reserved_names`."""
    if not (owners := owners_on(view, network)):
        return [entry for _, entry in listed]
    holders: dict[str, set[str]] = {}
    for service, entry in listed:
        for name in _names(service, entry):
            holders.setdefault(name, set()).add(claimant(service.spec))
    reserved = {
        app: tuple(name for name in _own_names(view, app) if holders.get(name, {app}) != {app})
        for app in {claimant(service.spec) for service, _ in listed}
    }
    marked = []
    for service, entry in listed:
        app = claimant(service.spec)
        lost = {n for n in _names(service, entry) if n in owners and owners[n].app != app}
        marked.append(
            replace(entry, private_names=tuple(sorted(lost)), reserved_names=reserved[app])
        )
    # COMPAT(peer 0.8): Its agents know neither field, and answer with the first service.
    return sorted(marked, key=lambda entry: len(entry.private_names))


def _names(service: Service, entry: NetworkService) -> Iterator[str]:
    yield from map(str.lower, (entry.name, *entry.aliases))
    yield from host_names_of(service.spec)


def _own_names(view: View, app: str) -> tuple[str, ...]:
    rollout = view.keyed(AppRollout, app)
    return rollout.own_names if rollout is not None else ()
