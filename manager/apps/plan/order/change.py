"""The facts about a planned change: what runs, what is replaced, and who calls whom. Pure."""

from collections.abc import Iterable, Mapping, Sequence
from functools import cached_property
from itertools import chain
from types import MappingProxyType
from typing import NamedTuple

from msgspec.structs import replace

from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.services.spec_entries import container_of
from manager.ingress.handover import covers, possible_specs, targets_of
from manager.ingress.handover_plan import takers_by_holder
from manager.orchestration.scheduler.volume_holds import awaits_held_volume
from manager.orchestration.tasks.slots import OutdatedTasks
from manager.state.app_policies.dependencies import stored_dependencies
from manager.state.app_policies.restores import is_held_back
from manager.state.app_policies.service_calls import Callees
from manager.state.kept_networks import aliases_of, kept_aliases, merged, names_on
from manager.state.replicas import is_asleep
from manager.state.serving import is_on_down_node
from manager.state.view import View
from manager.store.tables import Tables
from shoal.model.apps.change_order import NamesByNetwork
from shoal.model.apps.versions import app_of
from shoal.model.defaults import is_job
from shoal.model.ingress.handovers import RouteTarget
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
        guards: the services that get an automatic canary.
        built: the services whose images the deploy builds.
        new_workers: the added services that copy an unchanged one which does not listen.
        is_held: the rollout waits for `shoal promote`, without a time limit.
        is_whole: the plan gives all services of the project or version their specs.
        left_out: the services of the project that the deploy does not name.
        may_start_first: the services that the user has not made stop-first.
    """

    listening: frozenset[str] = frozenset()
    ports: Mapping[str, Sequence[int]] = MappingProxyType({})
    crowded: frozenset[str] = frozenset()
    refused: frozenset[tuple[str, str]] = frozenset()
    in_place: frozenset[str] = frozenset()
    tight: frozenset[str] = frozenset()
    stops_app: bool = False
    guards: frozenset[str] = frozenset()
    built: frozenset[str] = frozenset()
    new_workers: frozenset[str] = frozenset()
    is_held: bool = False
    is_whole: bool = False
    left_out: frozenset[str] = frozenset()
    may_start_first: frozenset[str] = frozenset()


class AppChange:
    """The steps of a plan. `view` is the cluster before them, and `after` with their specs."""

    def __init__(self, view: View, after: Tables, steps: Iterable[ServiceStep]) -> None:
        self.view = view
        self.after = after
        self.steps = {step.spec.name: step for step in steps}
        self.app = next((app_of(step.spec.labels) for step in self.steps.values()), "")

    def running(self, step: ServiceStep) -> list[Task]:
        """Return the tasks that may answer requests when the step begins. A job has none.

        While no task of the service runs yet, those are the ones that have a node.
        """
        if step.before is None or is_job(step.before.spec):
            return []
        placed = [
            task
            for task in self.view.tasks_of_service(step.before.id)
            if task.wanted and not task.ended and not is_on_down_node(self.view, task)
            if task.node_id is not None
        ]
        return [task for task in placed if task.status.state is TaskState.RUNNING] or placed

    def will_run(self, step: ServiceStep) -> bool:
        """Whether the old version runs now, or a restore may start it before the step."""
        if step.before is None or is_job(step.before.spec):
            return False
        return bool(self.running(step)) or is_held_back(self.view, step.before)

    def is_in_use(self, step: ServiceStep) -> bool:
        """Whether the service runs, would wake up for a request, or runs on after a move."""
        if (service := step.before) is None:
            return False
        is_paused = is_asleep(self.view, service) or awaits_held_volume(self.view, service)
        return is_paused or self.will_run(step)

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
    def old_clients(self) -> dict[str, set[frozenset[str]]]:
        """The services whose old version is in use and goes, with the networks of each spec.

        During an unfinished update, the old tasks have other networks than their service.
        """
        return {
            name: {
                self.networks_of(self.view, spec).union(kept_aliases(self.view, step.before))
                for spec in (step.before.spec, *(task.service_spec for task in tasks))
            }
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
        own = names_with_hostname(step.before.spec, step.spec)
        return merged(own, kept_aliases(self.view, step.before))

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

    def services_on_domains_of(self, step: ServiceStep) -> set[str]:
        """Return the other services that may have a route on a service's present domains.

        The order of a change must count them all, because a domain moves as a whole.
        """
        present = _domains(self._present_targets(step))
        return {
            name
            for name, targets in (self._new_targets.items() if present else ())
            if name != step.spec.name
            if "" in present | _domains(targets) or present & _domains(targets)
        }

    def route_takers(self, giver: ServiceStep) -> set[str]:
        """Return the services that may get requests of a route which another one gives up."""
        given = self._present_targets(giver) - self._new_targets.get(giver.spec.name, set())
        return {
            name
            for name, taken in self._new_targets.items()
            if name != giver.spec.name
            if any(covers(old, new) or covers(new, old) for old in given for new in taken)
        }

    @cached_property
    def awaited_takers(self) -> dict[str, list[str]]:
        """By service in use whose new release must not answer a route, the route's takers."""
        written = {
            name: None if step.action is Action.REMOVE else step.spec
            for name, step in self.steps.items()
        }
        return {
            name: [taker for taker in takers if taker in self.steps]
            for name, takers in takers_by_holder(self.view, self.app, written).items()
            if not self.steps[name].is_dropped and self.is_in_use(self.steps[name])
        }

    def _present_targets(self, step: ServiceStep) -> set[RouteTarget]:
        """Return a service's routes, with those that it keeps until an earlier move ends."""
        specs = possible_specs(self.view, step.before) if step.before else ()
        return {target for spec in specs for target in targets_of(routes_of(spec))}

    @cached_property
    def _new_targets(self) -> dict[str, set[RouteTarget]]:
        remaining = (s.spec for s in self.steps.values() if s.action is not Action.REMOVE)
        return {
            spec.name: found for spec in remaining if (found := targets_of(routes_of(spec)))
        }

    def new_callees(self, step: ServiceStep) -> set[str]:
        """Return the services that the new spec calls."""
        return self._callees_after.of(step.spec, (wait.service for wait in step.depends_on))

    def called_ports(self, step: ServiceStep, callee: str) -> set[int]:
        """Return the ports with which the new spec's settings name another service."""
        return _called_ports(self._callees_after, step.spec, callee)

    def presently_called_ports(self, caller: Service, callee: str) -> set[int]:
        """Return the ports with which a service's present settings name another service."""
        return _called_ports(self._callees_now, caller.spec, callee)

    def presently_names(self, caller: Service, server: ServiceSpec) -> bool:
        """Whether a service's present settings have a name of a server, in any app."""
        return any(Callees(self.view, [server]).mentions(caller.spec).values())

    @cached_property
    def _callees_now(self) -> Callees:
        return Callees(self.view, (s.spec for s in self.view.services_of_app(self.app)))

    @cached_property
    def _callees_after(self) -> Callees:
        remaining = (s.spec for s in self.steps.values() if s.action is not Action.REMOVE)
        return Callees(self.after, remaining)

    @cached_property
    def present_callers(self) -> Mapping[str, list[Service]]:
        """By service, those that call it now."""
        services = self.view.services_of_app(self.app)
        waits = stored_dependencies(self.view, self.app)
        callers: dict[str, list[Service]] = {}
        for service in services:
            for name in self._callees_now.of(service.spec, waits.get(service.spec.name, ())):
                callers.setdefault(name, []).append(service)
        return callers


def names_with_hostname(spec: ServiceSpec, other: ServiceSpec) -> NamesByNetwork:
    """Return a spec's aliases, and its `hostname` unless the other spec has it too."""
    names = aliases_of(spec)
    own, others = (container_of(version).hostname for version in (spec, other))
    if not own or own == others or "{{" in own:
        return names
    return merged(names, dict.fromkeys(names, (own,)))


def _domains(targets: Iterable[RouteTarget]) -> set[str]:
    """Return the domains of routes; "" stands for a route that matches several."""
    return {"" if "*" in host else host for host, _ in targets}


def _called_ports(callees: Callees, spec: ServiceSpec, callee: str) -> set[int]:
    mentions = chain.from_iterable(callees.mentions(spec).values())
    return {found.port for found in mentions if found.service == callee and found.port}
