"""Decides which app answers a DNS name that several have on one network. Pure.

A name stays with the app that had it first. `owners_on` brings the stored record up to date for
each reader, so no answer depends on when the leader writes it.
"""

from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime

from manager.state.kept_networks import aliases_of
from manager.state.view import View
from shoal.model.apps.lifecycle import is_temporary
from shoal.model.apps.versions import app_of, short_name
from shoal.model.changes import Event
from shoal.model.ids import NetworkID
from shoal.model.objects import Network, Node, Service, StoredObject
from shoal.model.rollouts import AppRollout
from shoal.model.run_options import DOMAINNAME, run_options
from shoal.model.services.network_names import NameOwner, NetworkNames
from shoal.model.spec.service import ServiceSpec

Claims = Mapping[str, list[Service]]
"""The services that have each name on a network."""


def claimant(spec: ServiceSpec) -> str:
    """Return who owns a service's names: its app, or else the service itself."""
    return app_of(spec.labels) or f"/{spec.name}"


def host_names_of(spec: ServiceSpec) -> set[str]:
    """Return the `hostname` of a service's tasks, also with its domain; none for a template."""
    container = spec.task_template.container_spec
    if container is None or not container.hostname or "{{" in container.hostname:
        return set()
    name = container.hostname.lower()
    domain = run_options(spec.labels).get(DOMAINNAME)
    return {name, f"{name}.{domain}".lower()} if domain else {name}


def names_of(spec: ServiceSpec, network: str) -> set[str]:
    """Return a service's names on a network; none if the spec does not have that network."""
    if (aliases := aliases_of(spec).get(network)) is None:
        return set()
    app = app_of(spec.labels)
    container = (f"{app}-{short_name(spec)}-1",) if app else ()
    return {name.lower() for name in (spec.name, *aliases, *container)} | host_names_of(spec)


def project_names(specs: Iterable[ServiceSpec]) -> tuple[str, ...]:
    """Return the short names by which the services of a project call each other."""
    names: set[str] = set()
    for spec in specs:
        for aliases in aliases_of(spec).values():
            names.update(map(str.lower, aliases), host_names_of(spec))
    return tuple(sorted(names))


def claims_on(view: View, network: Network) -> Claims:
    """Return the services that have each name on a network."""
    claims: dict[str, list[Service]] = {}
    for service in view.services_on_network(network.id):
        if not is_temporary(service.spec.labels):
            for name in names_of(service.spec, network.id):
                claims.setdefault(name, []).append(service)
    return claims


def owners_on(view: View, network: Network) -> dict[str, NameOwner]:
    """Return the owner of each name; none on a network that only its own app uses."""
    record = view.keyed(NetworkNames, network.id)
    creator = app_of(network.spec.labels)
    members = view.services_on_network(network.id)
    if record is None and all(claimant(service.spec) == creator for service in members):
        return {}
    stored = record.owners if record is not None else {}
    return {
        name: _owner(view, network, name, services, stored.get(name))
        for name, services in sorted(claims_on(view, network).items())
    }


def with_changed_owners(event: Event, view: View) -> list[NetworkID]:
    """Return the networks whose names a change of their record, a rollout or a node affects."""
    records: Sequence[NetworkNames] = ()
    if isinstance(event.object, NetworkNames):
        records = (event.object,)
    elif _input_of(event.before) != _input_of(event.after):
        records = view.all_keyed(NetworkNames)
    return [NetworkID(record.id.partition("/")[2]) for record in records]


def _input_of(obj: StoredObject | None) -> object:
    """Return the fields of a rollout or node on which the names depend."""
    if isinstance(obj, AppRollout):
        return obj.uid, obj.is_running
    return obj.name_order if isinstance(obj, Node) else ()


def _owner(
    view: View, network: Network, name: str, services: list[Service], stored: NameOwner | None
) -> NameOwner:
    by_age = sorted(services, key=lambda service: _seniority(service, network, name))
    apps = list(dict.fromkeys(claimant(service.spec) for service in by_age))
    if stored is not None and stored.app not in apps:
        return _successor(view, name, stored, apps)
    first = stored.app if stored is not None else apps[0]
    if len(apps) == 1 or (stored is not None and not stored.is_guess):
        return NameOwner(app=first)
    answering = _answering_before(view, network, services)
    return NameOwner(app=answering or first, is_guess=not answering)


def _seniority(service: Service, network: Network, name: str) -> tuple[bool, datetime]:
    """Order the services that have a name which is not recorded. An alias hides a hostname."""
    spec, earlier = service.spec, service.previous_spec
    is_alias = name in map(str.lower, (spec.name, *aliases_of(spec)[network.id]))
    is_added = earlier is not None and name not in names_of(earlier, network.id)
    return not is_alias, service.updated_at if is_added else service.created_at


def _answering_before(view: View, network: Network, services: list[Service]) -> str:
    """Return who answered on a node before the name had an owner; "" if no node says so.

    COMPAT(stored 0.8): Its agents took the service that they had learned of first.
    """
    apps = {f"{network.id}/{service.id}": claimant(service.spec) for service in services}
    for node in view.nodes():
        order = [apps[key] for key in node.name_order if key in apps]
        if len(set(order)) > 1:
            return order[0]
    return ""


def _successor(view: View, name: str, former: NameOwner, apps: list[str]) -> NameOwner:
    """Return the owner of a name that its app no longer has, and that `apps` have.

    The app may only be between a removal and a deploy, so another one takes the name only when
    it is deployed itself. Stacks and plain services have no rollouts, and take it at once.
    """
    own = view.keyed(AppRollout, former.app)
    if own is not None and own.is_running and name in own.own_names:
        return NameOwner(app=former.app)
    waiting = {}
    for app in apps:
        if (rollout := view.keyed(AppRollout, app)) is None:
            return NameOwner(app=app)
        waiting[app] = former.waiting.get(app, "") if former.waiting else rollout.uid
        if waiting[app] != rollout.uid and rollout.is_of_project:
            return NameOwner(app=app)
    return NameOwner(app=former.app, waiting=waiting)
