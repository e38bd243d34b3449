"""Sizes a canary's candidate: for its share of the service's replicas, and for its own load."""

from collections.abc import Callable
from datetime import datetime

from msgspec.structs import replace

from manager.apps.api_views.canaries import watched_of
from manager.apps.plan.canary.candidate import replicas_for_share
from manager.automation.autoscaling.observation import total_cpu
from manager.automation.autoscaling.policy import Policy, Sample
from manager.automation.autoscaling.room import room_for_replicas
from manager.state.replicas import effective_replicas
from manager.state.view import View
from shoal.common.clock import monotonic
from shoal.model.apps.versions import AppVersion
from shoal.model.autoscaling.manual import with_replicas
from shoal.model.autoscaling.settings import ScaleSettings, active_scale_settings
from shoal.model.canary.records import Canary
from shoal.model.changes import Group, Update
from shoal.model.defaults import replicas_of
from shoal.model.objects import Service
from shoal.model.traffic import Traffic, Watched


class CandidateSize:
    """Follows one candidate. Like its service, an autoscaled one does not shrink."""

    def __init__(self, view: View, read_traffic: Callable[[Watched], Traffic]) -> None:
        self._view = view
        self._read = read_traffic
        self._policy: Policy | None = None
        self._counted: tuple[float, int] | None = None

    def resizing(self, canary: Canary, now: datetime) -> Group | None:
        """Take a sample, and return the change that is due."""
        view = self._view
        service, candidate = view.service(canary.service_id), view.service(canary.candidate)
        version = view.keyed(AppVersion, f"{canary.app}/{canary.app_version}")
        if not (service and candidate and version):
            return None
        updated = replace(service, spec=version.services.get(service.spec.name, service.spec))
        present = replicas_of(candidate.spec)
        wanted = replicas_for_share(view, updated, canary.planned_share)
        if (settings := active_scale_settings(updated.spec)) is not None:
            wanted = max(wanted, self._for_load(canary, service, candidate, settings))
        elif canary.is_held and not effective_replicas(view, updated):
            wanted = 0  # or it would get all visitors of a service that was scaled to 0
        wanted = min(wanted, max(present, room_for_replicas(view, candidate, present)))
        if wanted == present:
            return None
        # Without a previous spec, which marks a user's change and ends the canary.
        resized = replace(
            candidate,
            spec=with_replicas(candidate.spec, wanted),
            spec_version=candidate.spec_version + 1,
            updated_at=now,
        )
        return Group((Update(resized),), f"{candidate.spec.name}: {wanted} replicas")

    def _for_load(
        self, canary: Canary, service: Service, candidate: Service, settings: ScaleSettings
    ) -> int:
        """Return the replicas that the candidate's own load needs; at least the present."""
        policy = self._policy = self._policy or Policy(replace(settings, min=1))
        requests = self._request_rate(canary, service) if settings.requests else 0.0
        cpu = candidate_cpu(self._view, self._read, service) if settings.cpu else 0.0
        policy.add(Sample(at=monotonic(), requests=requests, cpu=cpu, is_complete=False))
        present = max(1, replicas_of(candidate.spec))
        if (scaling := policy.decide(present, settings.max)) is None:
            return present
        policy.note_change()
        return scaling.replicas

    def _request_rate(self, canary: Canary, service: Service) -> float:
        """Return the new version's requests per second since the last sample.

        A node's first report has all requests since the canary began, so the service's rate
        is the limit.
        """
        traffic, now = self._read(watched_of(canary, service.spec.name)), monotonic()
        total = traffic.sides.new.total.requests
        (then, before), self._counted = self._counted or (now, total), (now, total)
        rate = max(0, total - before) / (now - then) if now > then else 0.0
        return min(rate, traffic.requests_per_second)


def candidate_cpu(view: View, read: Callable[[Watched], Traffic], service: Service) -> float:
    """Return the CPU use of the service's candidate, in percent of one replica's allowance."""
    canary = view.keyed(Canary, service.id)
    if canary is None or not canary.share or not (candidate := view.service(canary.candidate)):
        return 0.0
    traffic = read(Watched(service=candidate.spec.name, requests=False, cpu=True))
    return total_cpu(view, candidate, traffic) or 0.0
