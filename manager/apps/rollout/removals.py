"""Removes what a rollout's version drops, once no client needs it any more. Pure."""

from collections.abc import Callable, Iterable
from functools import cache

from manager.apps.plan.order.drops import Dropped, Need, Needed, kind_of, need_of
from manager.apps.plan.steps import Action
from manager.apps.rollout.service_decider import Peers, ServiceDecider, Situation
from manager.apps.rollout.states import Effect
from manager.apps.rollout.takers import Takers
from manager.ingress.handover import holds_route
from manager.state.kept_networks import aliases_of, described, kept_aliases
from shoal.model.apps.change_order import KeptNetworks
from shoal.model.apps.versions import short_name
from shoal.model.apps.warnings import warning_notices
from shoal.model.formats.wording import first_names
from shoal.model.objects import Service
from shoal.model.rollouts import Phase
from shoal.model.spec.service import ServiceSpec

_NAMED = 5


class Removals:
    """The dropped services, networks and aliases of a rollout, during one step.

    `is_deferred` tells whether a service waits for the promotion of a canary.
    """

    def __init__(
        self, at: Situation, services: Peers, takers: Takers, is_deferred: Callable[[str], bool]
    ) -> None:
        self._at, self._view = at, at.view
        self._services = services
        self._takers = takers
        self._first = [
            service
            for name, service in services.items()
            if service.is_removal and not at.rollout.steps[name].order.stays
            if not is_deferred(name)
        ]
        self._need = cache(self._find_need)

    def _find_need(self, dropped: Dropped) -> Needed:
        states = {name: service.state for name, service in self._services.items()}
        return need_of(self._view, self._at.rollout.steps, states, self._at.alarm, dropped)

    def delays(self, service: ServiceDecider) -> bool:
        """Whether a service may not be written or removed yet. If so, it shows why."""
        order = service.step.order
        if order.awaits_removals and self._awaits_removals(service):
            return True
        if not order.serves_on:
            return False
        if order.takers:
            need, clients = self._takers.need(service.step.spec.name)
        else:
            need, clients = self._need_of_clients(service)
        if need is Need.UNTIL_REPLACED:
            service.wait_for(f"{self._listed(clients)} to be deployed")
        elif need is Need.LASTING:
            self._leave(service, self._listed(clients))
        return need is not Need.NONE

    def _awaits_removals(self, service: ServiceDecider) -> bool:
        name, left = service.step.spec.name, []
        is_changed = service.step.action is not Action.KEEP
        for dropped in self._first:
            takers = dropped.step.order.takers
            if takers and name not in takers:
                continue
            if not dropped.is_done:
                left.append(dropped.name)
            elif is_changed and name in takers and dropped.phase is Phase.FAILED:
                service.skip(f"{dropped.name} keeps running, and is in its way")
                return True
        if left:
            service.wait_for(f"{first_names(left, _NAMED)} to be removed")
        return bool(left)

    def _need_of_clients(self, dropped: ServiceDecider) -> Needed:
        needed, service = self._need(kind_of(dropped.step)), dropped.service
        if needed.need is Need.NONE and service and holds_route(self._view, service):
            return self._need_of_route()
        return needed

    def _need_of_route(self) -> Needed:
        """The ingress may keep a route that the dropped service's spec no longer shows."""
        others = {name: one for name, one in self._services.items() if not one.is_removal}
        if failed := [name for name, one in others.items() if one.phase is Phase.FAILED]:
            return Needed(Need.LASTING, tuple(failed))
        unfinished = tuple(name for name, one in others.items() if not one.is_done)
        return Needed(Need.UNTIL_REPLACED if unfinished else Need.NONE, unfinished)

    def _leave(self, service: ServiceDecider, clients: str) -> None:
        service.skip(f"it stays because the deploy of {clients} has not succeeded", "Kept")
        self._warn(
            f"service {service.name} is not in the new version, but keeps running, because"
            f" the deploy of {clients} has not succeeded. Repeat the command, or deploy a"
            " correction with --remove-orphans, to remove it"
        )

    def release_networks(self) -> bool:
        """End the kept networks and aliases that nobody needs; return whether none is open."""
        if (stored := self._at.rollout.stored) is None:
            return True
        for other in self._view.services_of_app(stored.app):
            if other.spec.name not in self._services:
                self._report_kept(other)
        done = [service for service in self._services.values() if service.is_done]
        for service in done:
            self._report_cut_off(service)
        return all([self._release(service) for service in done])  # noqa: C419 - each one acts

    def _release(self, own: ServiceDecider) -> bool:
        view, service = self._view, own.service
        if service is None or view.keyed(KeptNetworks, service.id) is None:
            return True
        if kept_aliases(view, service):
            need, _ = self._need(Dropped.NAME)
            if (
                need is Need.LASTING
                or own.phase is Phase.FAILED
                or own.step.order.keeps_earlier
            ):
                self._report_kept(service)
                return True
            if need is Need.UNTIL_REPLACED:
                return False
        if (refusal := own.refusal_of(Effect.RELEASE_NETWORKS)) is not None:
            self._warn(f"service {own.name} keeps its earlier networks and aliases: {refusal}")
            return True
        return own.write(Effect.RELEASE_NETWORKS)

    def _report_kept(self, service: Service) -> None:
        if kept := kept_aliases(self._view, service):
            names = described(self._view, service.spec, kept)
            self._warn(
                f"service {short_name(service.spec)} keeps {names} for the old version of other"
                " services, until a deploy or rollback of the whole app succeeds"
            )

    def _report_cut_off(self, own: ServiceDecider) -> None:
        """Say if a client stays at its old version, which cannot reach the service any more."""
        order, service, stored = own.step.order, own.service, self._at.rollout.stored
        if not order.cuts_off or stored is None:
            return
        if own.is_removal and service is None:
            fate = "was removed"
        elif service and not own.is_removal and _has_networks_of(service.spec, own.step.spec):
            fate = "has its new networks"
        else:
            return  # it was not changed, or was rolled back
        for client in map(self._services.__getitem__, order.cuts_off):
            if client.phase is Phase.FAILED and not client.is_removal:
                self._warn(
                    f"the old version of {client.name} cannot reach {own.name}, which {fate}."
                    f" Deploy a correction, or run `shoal rollback {stored.app}`"
                )

    def _warn(self, warning: str) -> None:
        self._at.notices.extend(warning_notices([warning]))

    def _listed(self, names: Iterable[str]) -> str:
        return first_names([self._services[name].name for name in names], _NAMED)


def _has_networks_of(spec: ServiceSpec, other: ServiceSpec) -> bool:
    return aliases_of(spec) == aliases_of(other)
