"""Lists the branches of one repository: every minute, and when somebody asks."""

import asyncio
from collections.abc import Callable
from datetime import UTC, datetime

import structlog

from manager.agents.git_jobs import RunGitJob
from manager.automation.git.branches import Poll
from manager.automation.git.jobs import answer_of
from manager.automation.git.review_places import ReviewPlaces
from manager.state.view import View
from shoal.common.aio.rate_limit import Rate, RateLimit
from shoal.common.aio.waiting import wait_for_event
from shoal.common.clock import Clock, monotonic
from shoal.model.git.jobs import (
    Branches,
    CommitTimes,
    DateCommits,
    Failed,
    GitJob,
    ListBranches,
    Remote,
)
from shoal.model.git.sources import GitSource

_log = structlog.get_logger(__name__)

POLL_SECONDS = 60.0
_QUICK_RETRIES, _SLOW_POLL_SECONDS = 15, 300.0
"""Polls that keep failing slow down, some minutes after they have become a problem."""
_RATE = Rate(burst=10, per_second=0.5)


class Poller:
    """A request during a poll causes one more, so the last push is always seen.

    Attributes:
        ended: the number of the poll that `last` is the result of.
    """

    def __init__(
        self,
        view: View,
        remote: Remote,
        sources: Callable[[], list[GitSource]],
        run_job: RunGitJob,
        clock: Clock,
    ) -> None:
        self._sources = sources
        self._view, self._remote, self._run_job = view, remote, run_job
        self._heads: dict[str, str] | None = None
        self._pushed: dict[str, datetime] = {}
        self._clock = clock
        self._limit = RateLimit(_RATE)
        self._is_wanted = asyncio.Event()
        self._due = monotonic()
        self._begun = self.ended = self._failures = 0
        self.last: Poll | None = None

    def ask(self) -> int:
        """Ask for a poll that begins after now, and return its number."""
        self._is_wanted.set()
        return self._begun + 1

    async def poll_once(self) -> None:
        await wait_for_event(self._is_wanted, max(0.0, self._due - monotonic()))
        while seconds := self._limit.take("", monotonic()):  # noqa: ASYNC110 - a timer
            await asyncio.sleep(seconds + 0.001)
        self._is_wanted.clear()
        self._begun += 1
        self._due = monotonic() + POLL_SECONDS
        self.last, self.ended = await self._poll(), self._begun
        self._failures = self._failures + 1 if isinstance(self.last.result, Failed) else 0
        if self._failures > _QUICK_RETRIES:
            self._due = monotonic() + _SLOW_POLL_SECONDS

    def prefer(self, branch: str) -> None:
        """Count a branch as just pushed, from the next poll on."""
        self._pushed[branch] = self._clock.now()

    async def _poll(self) -> Poll:
        # Finding the default branch downloads all refs.
        work = ListBranches(with_default=not all(source.branch for source in self._sources()))
        result = await answer_of(self._run_job, GitJob(self._remote, work), Branches)
        now = self._clock.now()
        if isinstance(result, Failed):
            return Poll(now, result)
        heads = result.heads
        before, self._heads = heads if self._heads is None else self._heads, heads
        self._pushed = {name: time for name, time in self._pushed.items() if name in heads}
        self._pushed |= {name: now for name in heads if heads[name] != before.get(name)}
        poll = Poll(now, result, self._pushed)
        places = (ReviewPlaces(self._view, source, poll) for source in self._sources())
        if undated := {name: heads[name] for of_app in places for name in of_app.undated}:
            self._pushed = await self._times(undated, now) | self._pushed
        return Poll(now, result, dict(self._pushed))

    async def _times(self, heads: dict[str, str], now: datetime) -> dict[str, datetime]:
        """Return the times of the branches' commits. Without an answer, all count as new."""
        job = GitJob(self._remote, DateCommits(tuple(sorted(set(heads.values())))))
        if isinstance(times := await answer_of(self._run_job, job, CommitTimes), Failed):
            _log.warning("branches not dated", url=self._remote.url, reason=times.message)
            return dict.fromkeys(heads, now)
        latest = now.timestamp()
        return {
            name: datetime.fromtimestamp(min(times.seconds.get(commit, latest), latest), UTC)
            for name, commit in heads.items()
        }
