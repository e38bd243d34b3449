"""The facts about a planned change: what runs, what is replaced, and who calls whom. Pure."""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from functools import cached_property
from types import MappingProxyType
from typing import NamedTuple

from msgspec.structs import replace

from manager.apps.plan.steps import Action, ServiceStep
from manager.orchestration.tasks.slots import OutdatedTasks
from manager.state.kept_networks import aliases_of, kept_aliases, merged
from manager.state.lifecycle.dependencies import stored_dependencies
from manager.state.replicas import is_asleep
from manager.state.serving import is_on_down_node
from manager.state.view import View
from manager.store.tables import Tables
from shoal.model.apps.change_order import NamesByNetwork
from shoal.model.apps.members.settings import (
    Mention,
    config_setting,
    host_names,
    mentions_in,
    settings_of,
)
from shoal.model.apps.versions import app_of
from shoal.model.defaults import is_job
from shoal.model.ids import ConfigID
from shoal.model.ingress.routes import routes_of
from shoal.model.objects import Service, Task
from shoal.model.sidecars import network_owner
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import TaskState


class Circumstances(NamedTuple):
    """What a plan's order depends on, apart from its steps.

    Attributes:
        listening: the services whose tasks are known to accept connections.
        ports: by service, the ports on which a task listens, if its node was asked.
        crowded: the services that get room only once the dropped ones are gone.
        refused: each dropped service with each service that cannot be written beside it.
        in_place: the services whose new tasks fit only in the place of the old ones.
        tight: those of `in_place` that have room for both once the dropped ones are gone.
        stops_app: the app is stopped while its data is replaced.
        is_held: the rollout waits for `shoal promote`, without a time limit.
        is_whole: the plan gives all services of the project or version their specs.
        left_out: the services of the project that the deploy does not name.
        can_keep_networks: every manager knows `KeptNetworks`.
    """

    listening: frozenset[str] = frozenset()
    ports: Mapping[str, Sequence[int]] = MappingProxyType({})
    crowded: frozenset[str] = frozenset()
    refused: frozenset[tuple[str, str]] = frozenset()
    in_place: frozenset[str] = frozenset()
    tight: frozenset[str] = frozenset()
    stops_app: bool = False
    is_held: bool = False
    is_whole: bool = False
    left_out: frozenset[str] = frozenset()
    can_keep_networks: bool = False


class AppChange:
    """The steps of a plan. `view` is the cluster before them, and `after` with their specs."""

    def __init__(self, view: View, after: Tables, steps: Iterable[ServiceStep]) -> None:
        self.view = view
        self.after = after
        self.steps = {step.spec.name: step for step in steps}

    def running(self, step: ServiceStep) -> list[Task]:
        """Return the service's tasks that may answer requests now. A job has none.

        In the gap of a stop-first update, those are the tasks that are about to run.
        """
        if step.before is None or is_job(step.before.spec):
            return []
        alive = [
            task
            for task in self.view.tasks_of_service(step.before.id)
            if task.wanted and not task.ended and not is_on_down_node(self.view, task)
        ]
        running = [task for task in alive if task.status.state is TaskState.RUNNING]
        if running or step.before.update is None:
            return running
        return [task for task in alive if task.node_id is not None]

    def is_in_use(self, step: ServiceStep) -> bool:
        """Whether the service runs, or would wake up for a request."""
        return bool(self.running(step) or (step.before and is_asleep(self.view, step.before)))

    def updated(self, step: ServiceStep) -> Service | None:
        """Return the service as its update finds it; None if the step is no update."""
        if step.before is None or step.action not in (Action.UPDATE, Action.KEEP):
            return None
        version = step.before.spec_version + 1
        return replace(step.before, spec=step.spec, spec_version=version, update_status=None)

    def old_tasks(self, step: ServiceStep) -> list[Task]:
        """Return the running tasks that end, including those of an unfinished update."""
        if (service := self.updated(step)) is None:
            return self.running(step)
        return list(filter(OutdatedTasks(self.view, service).includes, self.running(step)))

    @cached_property
    def old_clients(self) -> dict[str, frozenset[str]]:
        """The services whose old version is in use and goes, each with its networks."""
        return {
            name: self.networks_of(self.view, step.before.spec).union(
                *(self.networks_of(self.view, task.service_spec) for task in tasks),
                kept_aliases(self.view, step.before),
            )
            for name, step in self.steps.items()
            if step.before is not None
            if (tasks := self.old_tasks(step)) or (step.replaces_tasks and self.is_in_use(step))
        }

    @staticmethod
    def networks_of(view: View, spec: ServiceSpec) -> frozenset[str]:
        """Return the networks on which a service calls others. A sidecar uses its owner's."""
        seen = {spec.name}
        while (
            owner := view.service_named(network_owner(spec))
        ) and owner.spec.name not in seen:
            spec = owner.spec
            seen.add(spec.name)
        return frozenset(aliases_of(spec))

    def present_aliases(self, step: ServiceStep) -> NamesByNetwork:
        """Return the networks and aliases that a service has before its step."""
        if step.before is None:
            return {}
        return merged(aliases_of(step.before.spec), kept_aliases(self.view, step.before))

    def taken_names(self, giver: ServiceSpec, step: ServiceStep) -> set[str]:
        """Return the DNS names of another service that a step's service gets too."""
        had, wanted = aliases_of(giver), aliases_of(step.spec)
        present, name = self.present_aliases(step), step.spec.name
        return {
            taken
            for network in had
            for taken in names_on(giver.name, had, [network])
            & (names_on(name, wanted, [network]) - names_on(name, present, [network]))
        }

    def route_takers(self, giver: ServiceStep) -> set[str]:
        """Return the services whose routes may get a service's requests after the change."""
        given = self._hosts_of(giver.before.spec) if giver.before else set()
        return {
            name
            for name, hosts in (self._new_hosts.items() if given else ())
            if name != giver.spec.name
            if "" in (*given, *hosts) or not given.isdisjoint(hosts)
        }

    @cached_property
    def _new_hosts(self) -> dict[str, set[str]]:
        remaining = (s for s in self.steps.values() if s.action is not Action.REMOVE)
        return {s.spec.name: hosts for s in remaining if (hosts := self._hosts_of(s.spec))}

    @staticmethod
    def _hosts_of(spec: ServiceSpec) -> set[str]:
        """Return a service's domains; "" stands for a route that matches several."""
        rules = (router.rule for router in routes_of(spec).routers)
        return {"" if "*" in host else host for rule in rules for host, _ in rule.targets}

    def new_callees(self, step: ServiceStep) -> set[str]:
        """Return the services that the new spec depends on, or names in its settings."""
        named = _named_in(self.after, step.spec, self._new_owners)
        return named | {dependency.service for dependency in step.depends_on}

    def called_ports(self, step: ServiceStep, callee: str) -> set[int]:
        """Return the ports with which the new spec's settings name another service."""
        mentions = _mentions(self.after, step.spec, self._new_owners)
        return {one.port for one in mentions if one.service == callee and one.port}

    @cached_property
    def network_sidecars(self) -> Mapping[str, list[ServiceStep]]:
        """By owner, the services that use its network after the change."""
        sidecars: dict[str, list[ServiceStep]] = {}
        for step in self.steps.values():
            if step.action is not Action.REMOVE and (owner := network_owner(step.spec)):
                sidecars.setdefault(owner, []).append(step)
        return sidecars

    @cached_property
    def _new_owners(self) -> Mapping[str, list[str]]:
        return _owners(s.spec for s in self.steps.values() if s.action is not Action.REMOVE)

    @cached_property
    def present_callers(self) -> Mapping[str, list[Service]]:
        """By service, those that depend on it now, or name it in their settings."""
        app = app_of(next(iter(self.steps.values())).spec.labels)
        services, waits = self.view.services_of_app(app), stored_dependencies(self.view, app)
        owners = _owners(service.spec for service in services)
        callers: dict[str, list[Service]] = {}
        for service in services:
            named = _named_in(self.view, service.spec, owners)
            for name in named.union(waits.get(service.spec.name, ())):
                callers.setdefault(name, []).append(service)
        return callers


def names_on(name: str, aliases: NamesByNetwork, networks: Iterable[str]) -> set[str]:
    """Return the DNS names by which a task on these networks reaches the service `name`."""
    shared = (network for network in networks if network in aliases)
    return {known.lower() for network in shared for known in (name, *aliases[network])}


def _owners(specs: Iterable[ServiceSpec]) -> Mapping[str, list[str]]:
    owners = defaultdict[str, list[str]](list)
    for spec in specs:
        for name in host_names(spec):
            owners[name].append(spec.name)
    return owners


def _named_in(view: View, spec: ServiceSpec, owners: Mapping[str, list[str]]) -> set[str]:
    """Return the other services that a service's variables, command or configs name."""
    return {mention.service for mention in _mentions(view, spec, owners)} - {spec.name}


def _mentions(view: View, spec: ServiceSpec, owners: Mapping[str, list[str]]) -> list[Mention]:
    container = spec.task_template.container_spec
    configs = {
        reference.config_name: config_setting(config.data)
        for reference in (container.configs if container else ())
        if (config := view.config(ConfigID(reference.config_id))) is not None
    }
    settings = settings_of(spec, configs)
    return [mention for setting in settings for mention in mentions_in(setting, owners)]
