"""Finds the change of an app that has broken a service, and the state that worked before. Pure.

A deploy succeeds if its tasks outlive the monitor period. So a version may be `deployed`, and
still have crashed until the next one came.
"""

from collections.abc import Iterable
from datetime import datetime, timedelta
from itertools import pairwise

from manager.apps.history.releases import History, is_of_settings
from manager.monitoring.problems.facts import Facts
from manager.state.app_policies.dependencies import all_dependencies, stored_dependencies
from manager.state.app_policies.restart_policy import ended_by_itself
from manager.state.view import View
from shoal.model.api.problems import Problem
from shoal.model.apps.scale import is_same_spec
from shoal.model.apps.versions import SHOAL_ENV, SHOAL_SECRET, AppVersion, VersionState
from shoal.model.defaults import is_job

RECENT = timedelta(hours=1)
"""A problem that begins within this time after a change may be caused by it."""
_LEAST_CALM, _LONGEST_GAP = timedelta(seconds=30), timedelta(minutes=10)


class LastChanges:
    """An app's versions, as they have affected a problem's services and their dependencies.

    Attributes:
        names: those services.
    """

    def __init__(self, view: View, history: History, problem: Problem, facts: Facts) -> None:
        own = [name for name in problem.services if name in history.live]
        waits = stored_dependencies(view, history.app)
        self.names = {*own, *(other for name in own for other in all_dependencies(waits, name))}
        self._history = history
        self._now = facts.now
        self._since = problem.since or facts.now
        services = [s for s in map(view.service_named, own) if s and not is_job(s.spec)]
        tasks = (task for service in services for task in view.tasks_of_service(service.id))
        crashed = list(filter(ended_by_itself, tasks))
        logged = (time for service in services for time in facts.crashes.get(service.id, ()))
        self._crashes = sorted({*logged, *(task.status.timestamp for task in crashed)})
        lives = (
            task.status.timestamp - max(task.created_at, task.start_after or task.created_at)
            for task in crashed
            if is_same_spec(task.service_spec, history.live.get(task.service_spec.name))
        )
        self._time_to_crash = max(min(lives, default=timedelta()), timedelta())

    def bad_value(self) -> tuple[AppVersion, AppVersion] | None:
        """Return the versions before and with a variable or secret, if that is to blame.

        A change is not to blame if the services were already crashing before it.
        """
        current = self._history.current
        applied = (
            version
            for version in self._history.versions
            if version.state is not VersionState.FAILED or version is current
        )
        changes = [
            (before, version)
            for before, version in pairwise(applied)
            if _is_of_values(version) or not is_of_settings(version)
            if not self._has_same_specs(before, version)
        ]
        for before, version in reversed(changes):
            if not self._was_crashing(before):
                is_recent = version.created_at <= self._since < version.updated_at + RECENT
                is_same_code = self.release(before) == self.release(version)
                is_cause = _is_of_values(version) and is_same_code and is_recent
                return (before, version) if is_cause else None
        return None

    def best_of(self, versions: Iterable[AppVersion]) -> AppVersion | None:
        """Return the version to go back to, from candidates that come newest first.

        It must not have been crashing when it was replaced. If possible, it has run for longer
        than the present tasks take to crash.
        """
        by_release: dict[object, list[AppVersion]] = {}
        for version in versions:
            by_release.setdefault(self.release(version), []).append(version)
        calm = [same for same in by_release.values() if not self._was_crashing(same[0])]
        proven = (same for same in calm if any(map(self._has_outlived_a_crash, same)))
        return next(proven, calm[0])[0] if calm else None

    def release(self, version: AppVersion) -> tuple[int, ...]:
        """Return these services' part of a version's release."""
        whole = self._history.release(version)
        return tuple(whole.get(name, 0) for name in sorted(self.names))

    def _has_same_specs(self, one: AppVersion, other: AppVersion) -> bool:
        pairs = ((one.services.get(name), other.services.get(name)) for name in self.names)
        return all(first is second or is_same_spec(first, second) for first, second in pairs)

    def _span(self, version: AppVersion) -> tuple[datetime, datetime]:
        """Return from when until when these services had a version's specs."""
        others = [v for v in self._history.versions if not self._has_same_specs(v, version)]
        last = max((v.number for v in others if v.number < version.number), default=0)
        first = next(v for v in self._history.versions if v.number > last)
        ends = (v.created_at for v in others if v.number > version.number)
        return first.created_at, next(ends, self._now)

    def _has_outlived_a_crash(self, version: AppVersion) -> bool:
        start, end = self._span(version)
        return end - start >= self._time_to_crash

    def _was_crashing(self, version: AppVersion) -> bool:
        """Whether a version was replaced before a task had clearly outlived its last crash."""
        start, end = self._span(version)
        if not (crashes := [time for time in self._crashes if start <= time < end]):
            return False
        gaps = (later - time for time, later in pairwise(crashes))
        pace = max([self._time_to_crash, *(gap for gap in gaps if gap < _LONGEST_GAP)])
        return end - crashes[-1] < max(2 * pace, _LEAST_CALM)


def _is_of_values(version: AppVersion) -> bool:
    return version.source in (SHOAL_ENV, SHOAL_SECRET)
