"""The leader's controller that puts idle services to sleep.

Idle time is kept in memory, so it begins again under a new leader. Requests wake a service
through `manager.control.waking`.
"""

from datetime import timedelta

from manager.autoscaling.idleness import Quiet, obstacle_to_waking, quiet_after
from manager.control.waking import waking
from manager.replicas import is_asleep, may_sleep, rescaling
from manager.store.commit import Commit
from manager.store.memory import Memory
from manager.traffic.watch import TrafficWatch
from shoal.common.clock import Clock, monotonic
from shoal.model.autoscaling.settings import active_scale_settings
from shoal.model.changes import Group
from shoal.model.formats.units import go_duration
from shoal.model.ids import ServiceID
from shoal.model.objects import Service
from shoal.model.traffic import REPORT_SECONDS, Watched


class Sleep:
    """Scales services with `min: 0` to zero. It measures nothing while all of them sleep."""

    def __init__(
        self, memory: Memory, commit: Commit, traffic: TrafficWatch, clock: Clock
    ) -> None:
        self._memory = memory
        self._commit = commit
        self._traffic = traffic
        self._clock = clock
        self._quiet: dict[ServiceID, Quiet] = {}

    async def reconcile(self) -> float | None:
        view, now = self._memory, self._clock.now()
        before, self._quiet = self._quiet, {}
        groups, is_watching = [], False
        for service in view.services():
            if not may_sleep(view, service):
                continue
            if obstacle := obstacle_to_waking(view, service):
                groups.append(waking(view, service.id, obstacle, now))
            elif not is_asleep(view, service):
                is_watching = True
                if idle := self._idle_time(service, before.get(service.id)):
                    reason = f"no request for {_text(idle)}"
                    changes = rescaling(view, service, 0, reason, now)
                    groups.append(Group(changes, f"{service.spec.name} is idle"))
        if groups := [group for group in groups if group.changes]:
            await view.wait_for((await self._commit.commit(groups)).revision)
        return REPORT_SECONDS if is_watching or groups else None

    def _idle_time(self, service: Service, before: Quiet | None) -> timedelta | None:
        """Take a reading; return the service's `idle` setting if that time has passed."""
        traffic = self._traffic.read(Watched(service=service.spec.name, connections=True))
        now = monotonic()
        if (quiet := quiet_after(before, self._memory, service, traffic, now)) is None:
            return None
        self._quiet[service.id] = quiet
        settings = active_scale_settings(service.spec)
        if traffic.silent or settings is None or settings.idle is None:
            return None
        return settings.idle if now - quiet.since >= settings.idle.total_seconds() else None


def _text(idle: timedelta) -> str:
    """Return a duration as users write it: `15m`, not `15m0s`."""
    return go_duration(idle.total_seconds()).replace("m0s", "m").replace("h0m", "h")
