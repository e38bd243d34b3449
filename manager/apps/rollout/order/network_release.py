"""Ends the networks and aliases that a rollout's services have kept for old clients. Pure."""

from collections.abc import Callable

from msgspec.structs import replace

from manager.apps.history.history_store import read_history
from manager.apps.history.rollback_choice import rollback_advice
from manager.apps.plan.order.drops import Need, Needed
from manager.apps.rollout.service_decider import Peers, ServiceDecider, Situation
from manager.apps.rollout.states import Effect
from manager.apps.verdict.verdict import new_watch
from manager.apps.verdict.waits import QUIET, wait_for_stop
from manager.orchestration.tasks.slots import stopping
from manager.state.kept_networks import aliases_of, described, is_kept_in_vain, kept_aliases
from shoal.model.apps.change_order import KeptNetworks
from shoal.model.apps.versions import short_name
from shoal.model.apps.warnings import warning_notices
from shoal.model.objects import Service
from shoal.model.rollouts import Phase
from shoal.model.spec.service import ServiceSpec


def watch_restart(at: Situation, own: ServiceDecider) -> None:
    """Watch a service again if it gets new tasks to leave the networks that it kept."""
    if own.phase is not Phase.SUCCEEDED or (service := own.service) is None:
        return
    is_released = own.has_done(Effect.RELEASE_NETWORKS)
    if at.rollout.steps[service.spec.name].order.kept:  # perhaps by an earlier leader
        is_released = at.view.keyed(KeptNetworks, service.id) is None
    restarts = service.spec.task_template.force_update
    if is_released and restarts != own.timers.restarts:
        watch = new_watch(at.view, service, at.alarm.now, service.spec_version - 1)
        own.timers = replace(own.timers, restarts=restarts, watch=watch)
        own.show("Updating", phase=Phase.WATCHING)
        at.notices.append(
            f"service {own.name} gets new tasks once more, to leave the networks that it"
            " kept for the old version of other services"
        )


class NetworkRelease:
    """The kept networks and aliases during one step. `need` tells who still needs them."""

    def __init__(self, at: Situation, services: Peers, need: Callable[[], Needed]) -> None:
        self._at, self._view = at, at.view
        self._services = services
        self._need = need

    def release(self) -> bool:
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
            need = self._need().need
            is_lasting = need is Need.LASTING or own.step.order.keeps_earlier
            if own.phase is Phase.FAILED or (is_lasting and not is_kept_in_vain(view, service)):
                self._report_kept(service)
                return True
            if need is Need.UNTIL_REPLACED:
                self._explain_wait(own)
                return False
        if (refusal := own.refusal_of(Effect.RELEASE_NETWORKS)) is not None:
            self._warn(f"service {own.name} keeps its earlier networks and aliases: {refusal}")
            return True
        return own.write(Effect.RELEASE_NETWORKS)

    def _explain_wait(self, own: ServiceDecider) -> None:
        """Once all services are done, no progress line shows the clients' old tasks."""
        view, services = self._view, self._services
        if not all(service.is_done for service in services.values()):
            return
        for client in map(services.__getitem__, self._need().clients):
            tasks = view.tasks_of_service(client.service.id) if client.service else ()
            late = [
                t for t in tasks if stopping(t) and self._at.alarm.expired(t.updated_at, QUIET)
            ]
            if (wait := wait_for_stop(view, late)).reason:
                kept = f"service {own.name} keeps its earlier networks for the old tasks of"
                self._at.notices.extend(filter(None, [wait.advice]))
                self._at.notices.append(f"{kept} {client.name}: {wait.reason}")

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
                way_back = rollback_advice(read_history(self._view, stored.app))
                self._warn(
                    f"the old version of {client.name} cannot reach {own.name}, which {fate}."
                    f" Deploy a correction, or run `{way_back}`"
                )

    def _warn(self, warning: str) -> None:
        self._at.notices.extend(warning_notices([warning]))


def _has_networks_of(spec: ServiceSpec, other: ServiceSpec) -> bool:
    return aliases_of(spec) == aliases_of(other)
