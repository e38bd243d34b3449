"""Guesses which services of an app call which. Pure.

A service calls those in its `depends_on`, those whose namespaces it shares, and those that it
names in a variable, its command or a config. A name that is only in an image or a secret shows
nowhere, so the guess may order work, but never decides that something is unused.
"""

from collections import defaultdict
from collections.abc import Iterable
from functools import cache

from manager.state.app_policies.dependencies import all_dependencies, stored_dependencies
from manager.state.sidecars import network_sidecars
from manager.state.view import View
from shoal.model.apps.members.settings import (
    Mention,
    Setting,
    config_setting,
    host_names,
    mentions_in,
    settings_of,
)
from shoal.model.apps.versions import app_of
from shoal.model.ids import ConfigID, NetworkID
from shoal.model.sidecars import owner_names
from shoal.model.spec.service import ServiceSpec


class Callees:
    """Finds the calls to some services. `view` has the configs of the callers."""

    def __init__(self, view: View, servers: Iterable[ServiceSpec]) -> None:
        self._view = view
        self._by_host = defaultdict[str, list[str]](list)
        self._mentions: dict[Setting, list[Mention]] = {}
        for spec in servers:
            for host in host_names(spec):
                self._by_host[host].append(spec.name)

    def of(self, caller: ServiceSpec, depends_on: Iterable[str]) -> set[str]:
        """Return the services that a service calls itself."""
        named = {found.service for own in self.mentions(caller).values() for found in own}
        return (named | declared_callees(caller, depends_on)) - {caller.name}

    def mentions(self, caller: ServiceSpec) -> dict[Setting, list[Mention]]:
        """Return the services that each of a service's settings names."""
        container = caller.task_template.container_spec
        configs = {
            reference.config_name: config_setting(config.data)
            for reference in (container.configs if container else ())
            if (config := self._view.config(ConfigID(reference.config_id))) is not None
        }
        settings = list(settings_of(caller, configs))
        for setting in settings:
            if setting not in self._mentions:
                self._mentions[setting] = list(mentions_in(setting, self._by_host))
        return {setting: self._mentions[setting] for setting in settings}


def declared_callees(caller: ServiceSpec, depends_on: Iterable[str]) -> set[str]:
    return {*depends_on, *owner_names(caller)}


def needs(view: View, client: ServiceSpec, server: ServiceSpec) -> bool:
    """Whether a service, or a sidecar that uses its IP address, calls another service."""
    callees, waits = Callees(view, [server]), stored_dependencies(view, app_of(client.labels))
    sidecars = (sidecar.spec for sidecar in network_sidecars(view, client.name))
    return any(
        server.name in callees.of(spec, waits.get(spec.name, ()))
        for spec in (client, *sidecars)
    )


def called_services(view: View, client: ServiceSpec) -> list[str]:
    """Return the services that a service calls itself, also those of other apps."""
    own = set[str]()
    if app := app_of(client.labels):
        callees = Callees(view, (service.spec for service in view.services_of_app(app)))
        own = callees.of(client, stored_dependencies(view, app).get(client.name, ()))
    return sorted(own.union(_callees_in_other_apps(view, client)) - {client.name})


def has_caller(view: View, server: ServiceSpec) -> bool:
    """Whether any service of its app or on one of its networks calls a service."""
    app, callees = app_of(server.labels), Callees(view, [server])
    waits = stored_dependencies(view, app)
    own = (service.spec for service in view.services_of_app(app))
    if any(server.name in callees.of(spec, waits.get(spec.name, ())) for spec in own):
        return True
    networks = (NetworkID(attachment.target) for attachment in server.task_template.networks)
    neighbours = (other.spec for n in networks for other in view.services_on_network(n))
    return any(
        server.name in callees.of(spec, ()) and server.name in called_services(view, spec)
        for spec in neighbours
        if app_of(spec.labels) != app
    )


def needed_services(view: View, client: ServiceSpec) -> list[str]:
    """Return the services that a service calls, directly or not, also those of other apps."""
    used = cache(lambda app: used_services(view, app) if app else {})
    found = {client.name: client}
    callers = [client]
    while callers:
        caller = callers.pop()
        own = used(app_of(caller.labels)).get(caller.name, ())
        for name in (*own, *_callees_in_other_apps(view, caller)):
            if name not in found and (service := view.service_named(name)) is not None:
                found[name] = service.spec
                callers.append(service.spec)
    return [name for name in found if name != client.name]


def _callees_in_other_apps(view: View, caller: ServiceSpec) -> list[str]:
    """They share a network with the caller. A name that its own app also has means that one."""
    app = app_of(caller.labels)
    networks = (NetworkID(attachment.target) for attachment in caller.task_template.networks)
    neighbours = {s.spec.name: s.spec for n in networks for s in view.services_on_network(n)}
    others = {
        name for name, spec in neighbours.items() if not app or app_of(spec.labels) != app
    }
    if not others:
        return []
    callees = set[str]()
    for mentions in Callees(view, neighbours.values()).mentions(caller).values():
        of_own_app = {mention.context for mention in mentions if mention.service not in others}
        callees.update(m.service for m in mentions if m.context not in of_own_app)
    return sorted(callees)


def used_services(view: View, app: str) -> dict[str, list[str]]:
    """Return the services that each service of an app calls, directly or not.

    This gives an order of starts, so a name does not count if it contradicts `depends_on`.
    """
    specs = {service.spec.name: service.spec for service in view.services_of_app(app)}
    callees, waits = Callees(view, specs.values()), stored_dependencies(view, app)
    declared = {name: declared_callees(specs[name], waits.get(name, ())) for name in specs}
    named = {name: callees.mentions(spec) for name, spec in specs.items()}
    servers = set[str]().union(*declared.values())
    servers.update(m.service for own in named.values() for found in own.values() for m in found)
    direct = {
        name: declared[name].union(
            mention.service
            for setting, mentions in own.items()
            for mention in mentions
            if name not in all_dependencies(declared, mention.service)
            # Through a shared `env_file`, a cache and a database name each other.
            if not (name in servers and setting in named[mention.service])
        )
        for name, own in named.items()
    }
    return {name: all_dependencies(direct, name) for name in specs}
