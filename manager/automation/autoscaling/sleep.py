"""The leader's controller that puts idle services to sleep.

Idle time is kept in memory, so it begins again under a new leader. Requests wake a service
through `manager.cluster_objects.waking`.
"""

from datetime import datetime, timedelta

from msgspec.structs import replace

from manager.agents.node_queries import AskAgent
from manager.apps.plan.container_data import has_data_now
from manager.automation.autoscaling.idleness import Quiet, obstacle_to_waking, quiet_after
from manager.cluster_objects.waking import waking
from manager.ingress.traffic.watch import TrafficWatch
from manager.state.replicas import closing, is_asleep, is_closed, may_sleep, rescaling
from manager.store.commit import Commit
from manager.store.memory import Memory
from shoal.common.clock import Clock, monotonic
from shoal.model.autoscaling.settings import active_scale_settings
from shoal.model.changes import Change, Group
from shoal.model.formats.units import go_duration
from shoal.model.ids import ServiceID
from shoal.model.objects import Service
from shoal.model.traffic import REPORT_SECONDS, Watched

CLOSED_SECONDS = 4 * REPORT_SECONDS
"""Time for Traefik to load the holding route, and for agents to report a last request."""


class Sleep:
    """Scales services with `min: 0` to zero. It measures nothing while all of them sleep."""

    def __init__(
        self, memory: Memory, commit: Commit, traffic: TrafficWatch, clock: Clock, ask: AskAgent
    ) -> None:
        self._memory = memory
        self._commit = commit
        self._traffic = traffic
        self._clock = clock
        self._ask = ask
        self._quiet: dict[ServiceID, Quiet] = {}

    async def reconcile(self) -> float | None:
        view, now = self._memory, self._clock.now()
        before, self._quiet = self._quiet, {}
        groups, is_watching = [], False
        for service in list(view.services()):
            if not may_sleep(view, service):
                continue
            if obstacle := obstacle_to_waking(view, service):
                groups.append(waking(view, service.id, obstacle, now))
            elif not is_asleep(view, service):
                is_watching = True
                changes = await self._next_step(service, before.get(service.id), now)
                groups.append(Group(changes, f"idle time of {service.spec.name}"))
        groups = [group for group in groups if group.changes]
        await self._commit.write(groups)
        return REPORT_SECONDS if is_watching or groups else None

    async def _next_step(
        self, service: Service, before: Quiet | None, time: datetime
    ) -> tuple[Change, ...]:
        """Take a reading; return the changes that close, reopen or stop an awake service."""
        view, now = self._memory, monotonic()
        traffic = self._traffic.read(Watched(service=service.spec.name, connections=True))
        closed = is_closed(view, service)
        if before is not None and before.is_closed and not closed:  # a held request reopened it
            before = None
        quiet = quiet_after(before, view, service, traffic, now)
        if quiet is not None:
            self._quiet[service.id] = quiet
        if closed and (quiet is None or not quiet.is_closed):
            return closing(view, service, time, closed=False)
        settings = active_scale_settings(service.spec)
        if quiet is None or traffic.silent or settings is None or settings.idle is None:
            return ()
        if not closed:
            if now - quiet.since < settings.idle.total_seconds():
                return ()
            self._quiet[service.id] = replace(quiet, is_closed=True)
            return closing(view, service, time, closed=True)
        if quiet.closed_at is None:  # only now is the write known to be done
            self._quiet[service.id] = replace(quiet, closed_at=now)
        elif now - quiet.closed_at >= CLOSED_SECONDS:
            # Made first, so that they conflict with what is written during the search.
            stop = rescaling(view, service, 0, f"no request for {_text(settings.idle)}", time)
            reopen = closing(view, service, time, closed=False)
            return reopen if await has_data_now(view, service, self._ask) else stop
        return ()


def _text(idle: timedelta) -> str:
    """Return a duration as users write it: `15m`, not `15m0s`."""
    return go_duration(idle.total_seconds()).replace("m0s", "m").replace("h0m", "h")
