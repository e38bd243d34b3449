"""The leader's controller that scales services between `max` and `min`, but not to zero.

Samples are kept in memory, so a new leader scales down only after a full period of its own.
"""

from typing import NamedTuple

from msgspec.structs import replace

from manager.agents.node_queries import AskAgent
from manager.apps.plan.container_data import has_data_now
from manager.automation.autoscaling.candidates import CandidateSize, candidate_cpu
from manager.automation.autoscaling.observation import is_in_release, sample_of
from manager.automation.autoscaling.policy import Policy, Scaling
from manager.automation.autoscaling.room import (
    blocks_own_update,
    replicas_without_room,
    room_for_replicas,
)
from manager.ingress.traffic.watch import TrafficWatch
from manager.state.app_policies.found_data import has_found_data
from manager.state.replicas import effective_replicas, rescaling
from manager.state.view import is_stopped
from manager.store.commit import Commit
from manager.store.memory import Memory
from shoal.common.clock import Clock, monotonic
from shoal.model.autoscaling.settings import ScaleSettings, active_scale_settings
from shoal.model.canary.records import Canary
from shoal.model.changes import Group
from shoal.model.ids import ServiceID
from shoal.model.objects import Service
from shoal.model.traffic import REPORT_SECONDS, Watched


class _Ceiling(NamedTuple):
    """The replicas for the rest of a release; with `leaves_gap`, one fewer than would fit."""

    replicas: int
    leaves_gap: bool


class Autoscaler:
    """Samples each autoscaled service once a second, and writes only a new number."""

    def __init__(
        self, memory: Memory, commit: Commit, traffic: TrafficWatch, clock: Clock, ask: AskAgent
    ) -> None:
        self._memory = memory
        self._commit = commit
        self._traffic = traffic
        self._clock = clock
        self._ask = ask
        self._policies: dict[ServiceID, Policy] = {}
        self._ceilings: dict[ServiceID, _Ceiling] = {}
        self._candidates: dict[ServiceID, CandidateSize] = {}

    async def reconcile(self) -> float | None:
        view, now = self._memory, self._clock.now()
        known, self._policies = self._policies, {}
        changed, groups = [], []
        for service in list(view.services()):
            if (settings := self._settings_to_follow(service)) is None:
                continue
            policy = known.get(service.id)
            if policy is None or not _has_same_targets(policy.settings, settings):
                policy = Policy(settings)
            policy.settings, self._policies[service.id] = settings, policy
            if (scaling := self._decide(service, policy)) is not None:
                changes = rescaling(view, service, scaling.replicas, scaling.reason, now)
                if await self._would_lose_data(service, scaling):
                    policy.note_change()  # which spaces out the searches
                    continue
                groups.append(Group(changes, f"{service.spec.name}: {scaling.reason}"))
                changed.append(policy)
        for gone in self._ceilings.keys() - self._policies.keys():
            del self._ceilings[gone]
        groups += self._resize_candidates()
        outcome = await self._commit.write(groups)
        for position, policy in enumerate(changed):
            if position not in outcome.conflicts:
                policy.note_change()
        return REPORT_SECONDS if self._policies or self._candidates else None

    async def _would_lose_data(self, service: Service, scaling: Scaling) -> bool:
        """A release replaces the containers anyway, and has the consent for that."""
        view = self._memory
        if (
            scaling.replicas >= effective_replicas(view, service)
            or service.id in self._ceilings
        ):
            return False
        return has_found_data(view, service) or await has_data_now(view, service, self._ask)

    def _resize_candidates(self) -> list[Group]:
        known, self._candidates = self._candidates, {}
        groups = []
        for canary in self._memory.all_keyed(Canary):
            if canary.is_resizable:
                size = known.get(canary.candidate) or CandidateSize(
                    self._memory, self._traffic.read
                )
                self._candidates[canary.candidate] = size
                groups.append(size.resizing(canary, self._clock.now()))
        return [group for group in groups if group is not None]

    def _settings_to_follow(self, service: Service) -> ScaleSettings | None:
        """Return the settings of a service that runs, unless they allow only one number."""
        settings = active_scale_settings(service.spec)
        if settings is None or settings.awake(0) == settings.max:
            return None
        view = self._memory
        runs = effective_replicas(view, service) > 0 and not is_stopped(view, service)
        return settings if runs else None

    def _decide(self, service: Service, policy: Policy) -> Scaling | None:
        view, settings = self._memory, policy.settings
        name = service.spec.name
        # Without `requests`, Traefik is not read: a worker scales even if Traefik hangs.
        watched = Watched(
            service=name, requests=bool(settings.requests), cpu=bool(settings.cpu)
        )
        traffic = self._traffic.read(watched)
        sample = sample_of(view, service, settings, traffic, monotonic())
        # An abort or a promotion gives the service its candidate's load too.
        moved = candidate_cpu(view, self._traffic.read, service) if settings.cpu else 0.0
        policy.add(sample._replace(cpu=sample.cpu + moved))
        replicas = effective_replicas(view, service)
        if (ceiling := self._ceiling(service, replicas)) is None:
            return policy.decide(replicas, room_for_replicas(view, service, replicas))
        if (fitting := settings.awake(ceiling)) < replicas:
            return Scaling(fitting, "the release needs more room than the nodes have")
        return None

    def _ceiling(self, service: Service, replicas: int) -> int | None:
        """Return the most replicas with which a release that lacks room can finish.

        Only one running replica is given up, because a new version may fit on no node at all.
        """
        view, found = self._memory, self._ceilings.pop(service.id, None)
        if not is_in_release(view, service):
            return None
        if found is None or not found.leaves_gap:
            is_blocked = blocks_own_update(view, service)
            if surplus := replicas_without_room(view, service) + is_blocked:
                found = _Ceiling(replicas - surplus, leaves_gap=is_blocked)
        if found is None:
            return None
        self._ceilings[service.id] = found
        return found.replicas


def _has_same_targets(before: ScaleSettings, after: ScaleSettings) -> bool:
    return replace(before, min=after.min, max=after.max, idle=after.idle) == after
