"""Finishes work on containers that nobody would repeat, such as a clean-up or an adoption.

Work that keeps failing, or hangs, is a problem of the host until it is done. Nothing is stored:
the next agent finds the same work when it adopts the containers.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from enum import Enum

import structlog

from agent.engine.container import Container
from shoal.common.aio.background import TaskOwner
from shoal.common.aio.backoff import Backoff
from shoal.common.aio.stalls import AwakeTimer, awake_timeout
from shoal.common.host.host_problems import HostProblems
from shoal.model.api.host_problems import HostProblem, Remedy
from shoal.model.api.problems import ProblemKind, Severity

_log = structlog.get_logger(__name__)

PROBLEM_PREFIX = "container-work/"
DELAYS = Backoff(first=0.5, cap=15.0)
UNFINISHED = "it has not finished"
_QUIET_FAILURES = 5
_QUIET_SECONDS = 30.0
_REMEDY = Remedy(
    label="If a mount is busy, end the processes that use it. Otherwise check the host",
    command="shoal doctor",
)

RetriedAction = Callable[[], Awaitable[object]]


class Work(Enum):
    """What is retried. The value is its problem's title, with the container's name."""

    ADOPT = "The restarted agent cannot take over container {}"
    RELEASE = "Stopped container {} is not cleaned up"
    REMOVE = "Container {} cannot be removed"
    DELETE = "The files of removed container {} are not deleted"
    FREE_IMAGES = "Removed container {} still holds its image"
    DELETE_VOLUMES = "The anonymous volumes of removed container {} are not deleted"


class Retries(TaskOwner):
    """Runs idempotent steps in order, each until it succeeds. Use with `async with`.

    A step that hangs is not cancelled, because its thread would go on unobserved.
    """

    def __init__(self, problems: HostProblems) -> None:
        super().__init__()
        self._problems = problems
        self._jobs: dict[tuple[str, Work], _Job] = {}

    def start(
        self,
        container: Container,
        work: Work,
        steps: Sequence[RetriedAction],
        seconds: float = 0,
    ) -> asyncio.Event:
        """Begin the work, which may take `seconds`, unless it is in progress.

        Returns an event that is set by its end or its first failure.
        """
        key = container.id, work
        if key not in self._jobs:
            self._jobs[key] = _Job(container, work, self._problems)
            self._start_task(self._finish(key, steps, seconds), self._jobs[key].id)
        return self._jobs[key].tried

    async def run(
        self, container: Container, work: Work, steps: Sequence[RetriedAction], seconds: float
    ) -> None:
        """Wait for the work. After a failure or `seconds`, it goes on in the background."""
        with suppress(TimeoutError):
            async with awake_timeout(seconds):
                await self.start(container, work, steps, seconds).wait()

    async def _finish(
        self, key: tuple[str, Work], steps: Sequence[RetriedAction], seconds: float
    ) -> None:
        job = self._jobs[key]
        timer = AwakeTimer(max(seconds, _QUIET_SECONDS), job.report)
        try:
            for step in steps:
                await job.repeat(step)
        finally:
            timer.cancel()
            job.tried.set()
            del self._jobs[key]
        if job.is_reported:
            await job.repeat(job.end_problem)


class _Job:
    """One container's work in progress, and its problem."""

    def __init__(self, container: Container, work: Work, problems: HostProblems) -> None:
        self.id = f"{PROBLEM_PREFIX}{work.name.lower()}/{container.id}"
        self.tried = asyncio.Event()
        self.is_reported = False
        self._title = work.value.format(container.record.name)
        self._problems = problems
        self._reason = UNFINISHED

    async def repeat(self, step: RetriedAction) -> None:
        for failures, delay in enumerate(DELAYS.without_jitter()):
            try:
                await step()
            except Exception as error:  # noqa: BLE001 - it is logged, reported and retried
                if self._reason != reason_of(error):
                    self._reason = reason_of(error)
                    _log.warning("will be retried", work=self.id, reason=self._reason)
            else:
                return
            self.tried.set()
            if failures >= _QUIET_FAILURES:
                self.report()
            await asyncio.sleep(delay)

    def report(self) -> None:
        self.is_reported = True
        problem = HostProblem(
            id=self.id,
            kind=ProblemKind.TASK_FAILED,
            severity=Severity.WARNING,
            title=self._title,
            reason=f"Shoal keeps trying. The last attempt: {self._reason.rstrip('.')}.",
            remedies=(_REMEDY,),
        )
        self._problems.report(problem)

    async def end_problem(self) -> None:
        self._problems.end(self.id)


def reason_of(error: BaseException) -> str:
    """Describe an error, also a group of errors or one without a message."""
    if isinstance(error, BaseExceptionGroup):
        return "; ".join(map(reason_of, error.exceptions))
    return str(error).strip() or type(error).__name__
