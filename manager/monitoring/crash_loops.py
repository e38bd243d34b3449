"""Finds when crash loops began, from the timeline: the store keeps too few old tasks."""

from collections.abc import Iterable
from datetime import datetime, timedelta
from typing import NamedTuple

import structlog

from manager.audit.stored_log import KEPT, StoredLog
from manager.monitoring.problems.service_state import Standing
from manager.store import keys
from shoal.model.access.audit import Selection
from shoal.model.errors import Unavailable
from shoal.model.ids import ServiceID
from shoal.model.objects import Service

_log = structlog.get_logger(__name__)

_SERVICES_AT_ONCE = 5
_LONGEST_GAP = timedelta(minutes=10)


class _Loop(NamedTuple):
    start: datetime
    earlier: list[datetime]


class CrashLoops:
    """Reads the timeline once per crash loop.

    Attributes:
        starts: the time of the first crash, for each service in a crash loop.
        crashes: the times of those services' crashes before their last rollout.
    """

    def __init__(self, log: StoredLog) -> None:
        self._log = log
        self._known: dict[tuple[ServiceID, datetime], _Loop] = {}
        self.starts: dict[ServiceID, datetime] = {}
        self.crashes: dict[ServiceID, list[datetime]] = {}

    async def update(self, standings: Iterable[Standing], now: datetime) -> None:
        """Look up a limited batch of new crash loops, and forget those that ended."""
        loops = {
            (standing.service.id, _last_rollout(standing.service)): (standing.service, failure)
            for standing in standings
            if (failure := standing.failure(now)) is not None and failure.count > 1
        }
        self._known = {key: loop for key, loop in self._known.items() if key in loops}
        for key in [key for key in loops if key not in self._known][:_SERVICES_AT_ONCE]:
            service, failure = loops[key]
            prefix = f"{service.spec.name}."
            selection = Selection(limit=KEPT[keys.DEATHS], search=prefix)
            try:
                entries = await self._log.read(keys.DEATHS, selection)
            except Unavailable as error:
                _log.debug("start of a crash loop not read yet", reason=str(error))
                break
            crashes = [entry.time for entry in entries if entry.name.startswith(prefix)]
            start = _loop_start(failure.since, (time for time in crashes if time >= key[1]))
            self._known[key] = _Loop(start, [time for time in crashes if time < key[1]])
        self.starts = {service: loop.start for (service, _), loop in self._known.items()}
        self.crashes = {service: loop.earlier for (service, _), loop in self._known.items()}


def _last_rollout(service: Service) -> datetime:
    """Return the start of the last rollout, since a new spec ends a crash loop."""
    return service.update_status.started_at if service.update_status else service.created_at


def _loop_start(known: datetime, crashes: Iterable[datetime]) -> datetime:
    """Return a crash loop's first crash, going back from `known` until a long gap."""
    for crash in sorted(crashes, reverse=True):
        if known - crash > _LONGEST_GAP:
            break
        known = min(known, crash)
    return known
