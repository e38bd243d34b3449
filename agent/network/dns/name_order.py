"""Finds which services answer the names that no manager has given an owner. Pure.

COMPAT(stored 0.8): The managers ask for this once, so that an upgrade changes no answer.
"""

from collections.abc import Iterable

from shoal.model.assignment import NetworkService

_MOST_SERVICES = 500


def name_order(services: Iterable[NetworkService]) -> tuple[str, ...]:
    """Return the keys of the services that share a name, with the one that answers first."""
    sharing: dict[tuple[str, str], list[str]] = {}
    keys = []
    for service in services:
        keys.append(service.key)
        names = {name.lower() for name in (service.name, *service.aliases)}
        for name in names.difference(service.private_names):
            sharing.setdefault((service.network_id, name), []).append(service.key)
    clashing = {key for found in sharing.values() if len(found) > 1 for key in found}
    return tuple(key for key in keys if key in clashing)[:_MOST_SERVICES]
