"""The networks and DNS aliases of a service: those of its spec, and the kept ones. Pure."""

from collections.abc import Iterable

from manager.state.view import View
from shoal.model.apps.change_order import KeptNetworks, NamesByNetwork
from shoal.model.apps.versions import app_of
from shoal.model.defaults import is_on_host_network
from shoal.model.formats.wording import first_names
from shoal.model.ids import NetworkID
from shoal.model.objects import Service
from shoal.model.shoal_labels import aliases
from shoal.model.sidecars import network_owner
from shoal.model.spec.network import PREDEFINED_IDS
from shoal.model.spec.service import ServiceSpec

_NAMED = 5


def aliases_of(spec: ServiceSpec) -> dict[str, tuple[str, ...]]:
    """Return the aliases that a spec gives its service on each of its cluster networks."""
    found: dict[str, tuple[str, ...]] = {}
    for attachment in spec.task_template.networks:
        if attachment.target not in PREDEFINED_IDS.values():
            found[attachment.target] = (*found.get(attachment.target, ()), *attachment.aliases)
    return merged(found, dict.fromkeys(found, tuple(aliases(spec.labels))))


def merged(first: NamesByNetwork, second: NamesByNetwork) -> dict[str, tuple[str, ...]]:
    """Return the networks and aliases of both."""
    return {
        network: tuple(dict.fromkeys((*first.get(network, ()), *second.get(network, ()))))
        for network in (*first, *second)
    }


def missing_in(spec: ServiceSpec, names: NamesByNetwork) -> dict[str, tuple[str, ...]]:
    """Return the networks and aliases that a spec lacks."""
    own = aliases_of(spec)
    missing = {
        network: tuple(name for name in names[network] if name not in own.get(network, ()))
        for network in names
    }
    return {key: rest for key, rest in missing.items() if rest or key not in own}


def shares_name(spec: ServiceSpec, others: Iterable[ServiceSpec]) -> bool:
    """Whether another service has one of the service's aliases on the same network."""
    own = aliases_of(spec)
    return any(
        not set(own.get(network, ())).isdisjoint(names)
        for other in others
        for network, names in aliases_of(other).items()
    )


def has_own_networks(spec: ServiceSpec) -> bool:
    """Whether the service's tasks can join cluster networks."""
    return not (is_on_host_network(spec.task_template) or network_owner(spec))


def kept_aliases(view: View, service: Service) -> dict[str, tuple[str, ...]]:
    """Return what a service keeps beyond its spec, on the networks that still exist.

    A name that another service has taken over is not kept, so that no client gets the old one.
    """
    record = view.keyed(KeptNetworks, service.id)
    if record is None or not has_own_networks(service.spec):
        return {}
    taken = {
        (identity, name.lower())
        for other in view.services_of_app(app_of(service.spec.labels))
        for identity, names in aliases_of(other.spec).items()
        for name in names
    }
    free = {
        identity: tuple(name for name in names if (identity, name.lower()) not in taken)
        for identity, names in record.aliases.items()
    }
    return {
        identity: names
        for identity, names in missing_in(service.spec, free).items()
        if (network := view.network(NetworkID(identity))) and not network.pending_delete
    }


def is_kept_in_vain(view: View, service: Service) -> bool:
    """Whether no other service of the app, and none of their tasks, needs what is kept."""
    kept, own = kept_aliases(view, service), aliases_of(service.spec)
    name, present = service.spec.name, merged(own, kept)
    for other in view.services_of_app(app_of(service.spec.labels)):
        tasks = (task for task in view.tasks_of_service(other.id) if not task.ended)
        specs = (other.spec, *(task.service_spec for task in tasks))
        for networks in map(aliases_of, specs if other.id != service.id else ()):
            if names_on(name, present, networks) - names_on(name, own, networks):
                return False
    return True


def names_on(name: str, aliases: NamesByNetwork, networks: Iterable[str]) -> set[str]:
    """Return the DNS names by which a task on these networks reaches the service `name`."""
    shared = (network for network in networks if network in aliases)
    return {known.lower() for network in shared for known in (name, *aliases[network])}


def kept_networks(view: View, service: Service) -> list[NetworkID]:
    """Return the networks that a service's tasks join although its spec has left them."""
    kept = kept_aliases(view, service)
    own = aliases_of(service.spec) if kept else {}
    return [NetworkID(network) for network in kept if network not in own]


def described(view: View, spec: ServiceSpec, dropped: NamesByNetwork) -> str:
    """Name the networks and aliases that a spec lacks, for a message."""
    own, parts = aliases_of(spec), list[str]()
    for identity, names in dropped.items():
        network = view.network(NetworkID(identity))
        if identity in own:
            parts += (f"the alias {name}" for name in names)
        else:
            parts.append(f"the network {network.name if network is not None else identity}")
    return first_names(list(dict.fromkeys(parts)), _NAMED)


def has_task_on_left_network(view: View, service: Service) -> bool:
    """Whether a task of the service has a network that the task's own spec does not name."""
    return any(
        attachment.network_id not in aliases_of(task.service_spec)
        for task in view.tasks_of_service(service.id)
        if task.wanted and not task.ended
        for attachment in task.networks
    )
