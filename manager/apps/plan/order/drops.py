"""Decides what a new version drops, who may still need it, and when it may go. Pure.

A version drops services, by removing them or scaling them to 0, and networks and aliases of the
services that remain. The *clients* are the services whose old tasks can reach something that is
dropped, and those that take over a dropped service's domains or names. `Drops` decides once,
for the plan. The forecast of downtime reads the result, and so does the rollout, which asks
`need_of` at each step.
"""

from collections.abc import Iterable, Iterator, Mapping
from enum import Enum, IntEnum, auto
from functools import cached_property
from typing import NamedTuple

from msgspec.structs import replace

from manager.apps.compose.app_spec import Dependency
from manager.apps.plan.canary.live_changes import needed_by_canaries, with_dependencies
from manager.apps.plan.order.change import AppChange, Circumstances
from manager.apps.plan.order.conflicts import Conflicts
from manager.apps.plan.order.stop_first import keeps_data, why_all_stop
from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.services.alarm import Alarm
from manager.orchestration.tasks.readiness import readiness_of
from manager.orchestration.tasks.slots import stopping, unreachable
from manager.orchestration.updates.journal_entries import entries_of, working_spec
from manager.state.app_policies.roles import is_reachable
from manager.state.kept_networks import (
    aliases_of,
    has_own_networks,
    kept_aliases,
    merged,
    missing_in,
    names_on,
)
from manager.state.member_groups import group_of
from manager.state.rollout_order import running_order
from manager.state.stop_times import stop_limit
from manager.state.view import View
from shoal.model.apps.change_order import NamesByNetwork
from shoal.model.defaults import is_job, update_rule
from shoal.model.ids import NetworkID
from shoal.model.objects import Task
from shoal.model.rollouts import Phase, StepState
from shoal.model.services.endpoint_options import has_fixed_address
from shoal.model.sidecars import owner_names
from shoal.model.states import FailureAction
from shoal.model.volumes.data_mounts import data_mounts

_MAX_CUT_OFF = 32


class Drops:
    """What one plan drops.

    Attributes:
        first: the dropped services that go before others although they may be needed, each
            with the reason.
        lost: by service, the networks and aliases that clients need, but it cannot keep.
        still_lost: by the name of a service in the project, the clients whose old tasks have
            lost it in the rollout that this plan supersedes.
        orders: the result for each step.
    """

    def __init__(self, change: AppChange, known: Circumstances) -> None:
        self._change = change
        self._known = known
        self.first: dict[str, str] = {}
        self.lost: dict[str, NamesByNetwork] = {}
        self.still_lost: dict[str, list[str]] = {}
        self.orders = {name: step.order for name, step in change.steps.items()}
        for step in change.steps.values():
            if step.action is Action.REMOVE:
                self._drop_service(step)
            elif step.action is Action.RECREATE:
                self._change_mode(step)
            elif step.is_dropped and not owner_names(step.spec):
                self._scale_to_zero(step)
        for step in change.steps.values():
            if step.action in (Action.UPDATE, Action.KEEP):
                self._drop_names(step)
        self._inherit_losses()

    def _set(self, name: str, **fields: object) -> None:
        self.orders[name] = replace(self.orders[name], **fields)

    @cached_property
    def _conflicts(self) -> Conflicts:
        return Conflicts(self._change, self._known)

    @cached_property
    def _needed_by_canaries(self) -> set[str]:
        return needed_by_canaries(self._change.steps, self._known.guards)

    def _drop_service(self, dropped: ServiceStep) -> None:
        """Let a dropped service stay for its clients, or make the others wait until it is gone.

        One that listens on no port, such as a scheduler, must not run beside its successor.
        """
        change, name = self._change, dropped.spec.name
        conflicts = dict(self._conflicts.of(dropped))
        is_server = name in self._known.listening and change.is_in_use(dropped)
        if is_server and not (conflicts or self._known.stops_app):
            self._set(name, stays=True)
            for client in self._clients_of(dropped):
                self._set(client, is_client=True)
            return
        if is_server and conflicts:
            self.first[name] = next(iter(conflicts.values()))
            self._cut_off_callers(dropped)
            if self._may_return(dropped, [change.steps[other] for other in conflicts]):
                self._set(name, old_spec=dropped.spec, successors=tuple(conflicts))
            needed = with_dependencies(change.steps, conflicts) - {name, *conflicts}
            if needed and not self._known.stops_app:
                callers = self._new_callers_of_names(dropped) - needed - conflicts.keys()
                self._set(name, takers=(*conflicts, *sorted(callers)))
        for other, step in change.steps.items():
            if other in conflicts or step.action is Action.CREATE:
                self._set(other, awaits_removals=True)
        created = (step for step in change.steps.values() if step.action is Action.CREATE)
        renamed = (step.spec.name for step in created if step.has_program_of(dropped))
        self._make_way_for_canaries(name, (*conflicts, *self.orders[name].takers, *renamed))

    def _make_way_for_canaries(self, dropped: str, successors: Iterable[str]) -> None:
        """A dropped service waits for the canaries, unless they need what takes its place."""
        if not self._needed_by_canaries.isdisjoint(successors):
            self._set(dropped, precedes_canaries=True)

    def _scale_to_zero(self, dropped: ServiceStep) -> None:
        """Let a server and its sidecars keep their replicas for the clients."""
        change, name = self._change, dropped.spec.name
        is_server = name in self._known.listening and change.is_in_use(dropped)
        if not is_server or self._known.stops_app or group_of(change.view, dropped.spec):
            return
        own = {name} | {
            other
            for other, step in change.steps.items()
            if step.action is Action.UPDATE
            and step.is_dropped
            and name in owner_names(step.spec)
        }
        clients = self._clients_of(dropped) - own
        if conflicts := dict(self._conflicts.of(dropped)):
            self.first[name] = next(iter(conflicts.values()))
            self._cut_off_callers(dropped)
            self._make_way_for_canaries(name, conflicts)
        elif clients and not any(change.steps[other].lost_storage for other in own):
            for other in own:
                self._set(other, stays=True)
            for client in clients:
                self._set(client, is_client=True)

    def waits_of(self, step: ServiceStep) -> tuple[Dependency, ...]:
        """Return a step's dependencies. One that is scaled to 0 last passes its own on."""
        waits: list[Dependency] = []
        for wait in step.depends_on:
            if wait.service in self.orders and self.orders[wait.service].stays:
                waits += self.waits_of(self._change.steps[wait.service])
            else:
                waits.append(wait)
        return tuple(dict.fromkeys(waits))

    def _may_return(self, dropped: ServiceStep, successors: list[ServiceStep]) -> bool:
        """Whether a failure may bring it back: neither side has data that might be migrated."""
        view = self._change.view
        return not (self._known.stops_app or keeps_data(view, dropped)) and all(
            (step.action is Action.CREATE or self._has_never_worked(step))
            and not data_mounts(step.spec)
            and update_rule(step.spec).failure_action is FailureAction.ROLLBACK
            for step in successors
        )

    def _has_never_worked(self, step: ServiceStep) -> bool:
        """Whether the step corrects a service without data that a failed deploy has left."""
        view, before = self._change.view, step.before
        if before is None or step.action is not Action.UPDATE or keeps_data(view, step):
            return False
        entries = entries_of(view, before)
        has_worked = working_spec(view, before, entries) or readiness_of(view, before).running
        return bool(entries) and not has_worked

    def _new_callers_of_names(self, dropped: ServiceStep) -> set[str]:
        """Return the new services that would reach a dropped one instead of its successor."""
        change, steps = self._change, self._change.steps
        heirs = {name for name in steps if change.taken_names(dropped.spec, steps[name])}
        return {
            name
            for name, step in steps.items()
            if step.action is Action.CREATE and not heirs.isdisjoint(change.new_callees(step))
        }

    def _cut_off_callers(self, dropped: ServiceStep) -> None:
        """Note whose old version calls a dropped service that goes first.

        A hold defers removals, except where it needs the service that gets the data.
        """
        change, name = self._change, dropped.spec.name
        callers = {service.spec.name for service in change.present_callers.get(name, ())}
        clients = sorted(callers & change.old_clients.keys())
        self._set(name, cuts_off=tuple(clients[:_MAX_CUT_OFF]))
        data = set(data_mounts(dropped.spec).values())
        heirs = {n for n, step in change.steps.items() if data.intersection(step.new_storage)}
        for client in clients if heirs else ():
            if not heirs.isdisjoint(with_dependencies(change.steps, [client])):
                self._set(client, is_final=True)

    def _clients_of(self, dropped: ServiceStep) -> set[str]:
        """Return the services whose old tasks reach a dropped one, and its successors."""
        change, name = self._change, dropped.spec.name
        networks = change.networks_of(change.view, dropped.spec)
        networks |= change.present_aliases(dropped).keys()
        clients = change.services_on_domains_of(dropped)
        clients.update(
            n for n, s in change.steps.items() if change.taken_names(dropped.spec, s)
        )
        for other, own in change.old_clients.items():
            before = change.steps[other].before
            is_sidecar = before is not None and name in owner_names(before.spec)
            if other != name and (is_sidecar or not all(map(networks.isdisjoint, own))):
                clients.add(other)
        return clients

    def _change_mode(self, step: ServiceStep) -> None:
        rolls_back = update_rule(step.spec).failure_action is FailureAction.ROLLBACK
        if step.before is None or self._known.stops_app or is_job(step.spec):
            return
        if rolls_back and self._change.is_in_use(step):
            self._set(step.spec.name, old_spec=step.before.spec)

    def _drop_names(self, step: ServiceStep) -> None:
        """Keep a service's dropped networks and aliases, if an old task would lose a name."""
        change, name = self._change, step.spec.name
        dropped = missing_in(step.spec, change.present_aliases(step))
        if not dropped or step.before is None:
            return
        earlier = missing_in(step.spec, kept_aliases(change.view, step.before))
        # A service that is down returns with what it has kept, and its clients use that again.
        usable = dropped if change.is_in_use(step) else earlier
        needed = {} if self._known.stops_app else dict(self._clients_by_network(step, usable))
        kept = {network: usable[network] for network in needed if self._can_keep(step, network)}
        lost = [network for network in needed if network not in (*kept, *earlier)]
        if lost:
            self.lost[name] = {network: dropped[network] for network in lost}
        cut_off = sorted({client for network in lost for client in needed[network]})
        self._set(
            name,
            kept=merged(earlier, kept),
            keeps_earlier=bool(earlier) and not self._known.is_whole,
            cuts_off=tuple(cut_off[:_MAX_CUT_OFF]),
        )
        for network in needed.keys() - lost:
            for client in needed[network]:
                self._set(client, is_client=True)

    def _clients_by_network(
        self, step: ServiceStep, dropped: NamesByNetwork
    ) -> Iterator[tuple[str, list[str]]]:
        """Yield the networks with dropped names that old tasks of other services depend on.

        The service's providers are replaced before it is written, and lose nothing.
        """
        change, name = self._change, step.spec.name
        present, wanted = change.present_aliases(step), aliases_of(step.spec)
        losing = [
            (other, networks)
            for other, own in change.old_clients.items()
            if other != name and other not in step.order.providers
            for networks in own
            if names_on(name, present, networks) - names_on(name, wanted, networks)
            if change.steps[other].action is not Action.REMOVE or self.orders[other].serves_on
        ]
        for network in dropped:
            if clients := sorted({other for other, networks in losing if network in networks}):
                yield network, clients

    def _inherit_losses(self) -> None:
        """Take over the gaps that the app's running rollout has opened, and not yet closed."""
        change = self._change
        if (earlier := running_order(change.view, change.app)) is None:
            return
        rollout, orders = earlier
        for name, order in orders.items():
            clients = [
                client
                for client in order.cuts_off
                if rollout.services[client].now.phase is not Phase.SUCCEEDED
                if self._has_lost(client, name)
            ]
            if not clients or name in self.lost or name in self.first:
                continue
            self.still_lost[rollout.services[name].key] = clients
            if name in change.steps:
                self._set(name, cuts_off=tuple(clients))

    def _has_lost(self, client: str, name: str) -> bool:
        """Whether a client has old tasks without a network on which the service is now."""
        service = self._change.view.service_named(name)
        present: NamesByNetwork = {}
        if service is not None:
            present = merged(aliases_of(service.spec), kept_aliases(self._change.view, service))
        return any(own.isdisjoint(present) for own in self._change.old_clients.get(client, ()))

    def _can_keep(self, step: ServiceStep, identity: str) -> bool:
        """Leaving a network later replaces the tasks again, which must cost no second stop.

        A hold has no end, so there a second stop is the smaller harm.
        """
        view, known = self._change.view, self._known
        if not (has_own_networks(step.spec) and step.before):
            return False
        if identity in aliases_of(step.spec):
            return True
        network = view.network(NetworkID(identity))
        if network is None or network.spec.driver != "overlay":
            return False
        if has_fixed_address(step.before.spec):
            return False
        stops = self._change.will_run(step) and why_all_stop(self._change, known, step)
        return known.is_held or not (stops or keeps_data(view, step))


class Dropped(IntEnum):
    """What a version drops, in the order of removal: each kind may call the later ones."""

    FRONTEND = 0
    """A service with a domain or a published port."""
    BACKEND = 1
    NAME = 2
    """A network or an alias of a service that remains."""


def kind_of(removal: ServiceStep) -> Dropped:
    return Dropped.FRONTEND if is_reachable(removal.spec) else Dropped.BACKEND


class Need(Enum):
    """Whether the clients of a rollout still need what its version drops."""

    NONE = auto()
    UNTIL_REPLACED = auto()
    LASTING = auto()
    """A client has failed or was skipped, so its old version remains."""


class Needed(NamedTuple):
    """A `Need`, with the full names of the clients that cause it."""

    need: Need
    clients: tuple[str, ...] = ()


def need_of(
    view: View,
    steps: Mapping[str, ServiceStep],
    states: Mapping[str, StepState],
    alarm: Alarm,
    dropped: Dropped,
) -> Needed:
    """Return which clients of a rollout still need something that its version drops."""
    failed, unfinished = [], []
    for name, step in steps.items():
        if not step.order.is_client and not _is_sidecar_of_client(step, steps):
            continue
        if step.order.stays and kind_of(step) >= dropped:
            continue
        if states[name].phase is Phase.FAILED:
            failed.append(name)
        elif states[name].phase is not Phase.SUCCEEDED or _has_stopping_task(view, name, alarm):
            unfinished.append(name)
    if failed:
        return Needed(Need.LASTING, tuple(failed))
    return Needed(Need.UNTIL_REPLACED, tuple(unfinished)) if unfinished else Needed(Need.NONE)


def _is_sidecar_of_client(step: ServiceStep, steps: Mapping[str, ServiceStep]) -> bool:
    """A client's old task serves on until the sidecars of its successor are ready."""
    owners = filter(None, map(steps.get, owner_names(step.spec)))
    return step.action is not Action.REMOVE and any(
        owner.order.is_client and owner.action is not Action.REMOVE for owner in owners
    )


def _has_stopping_task(view: View, name: str, alarm: Alarm) -> bool:
    """Whether an old task of a service may still be finishing its requests."""

    def may_run(task: Task) -> bool:
        if not stopping(task) or unreachable(view, task):
            return False
        return not alarm.expired(task.updated_at, stop_limit(view, task.service_spec))

    service = view.service_named(name)
    return service is not None and any(map(may_run, view.tasks_of_service(service.id)))
