"""Follows a `GitJob` to its result. Cancelling the call ends the job."""

from collections.abc import Callable
from contextlib import aclosing

from msgspec.structs import replace

from manager.agents.git_jobs import RunGitJob
from shoal.common.error_text import printable_lines, shortened
from shoal.model.errors import ClusterError
from shoal.model.git.jobs import Failed, GitEvent, GitJob, GitResult


async def result_of(
    run: RunGitJob, job: GitJob, receive: Callable[[GitEvent], None] = lambda _: None
) -> GitResult:
    """Return a job's result. A failure of the agent is a temporary one."""
    try:
        async with aclosing(run(job)) as events:
            async for event in events:
                receive(event)
                if isinstance(result := event.result, Failed):
                    return replace(result, message=printable_lines(shortened(result.message)))
                if result is not None:
                    return result
    except ClusterError as error:
        return Failed(message=str(error), is_temporary=True)
    return Failed(message="the git job has ended without a result", is_temporary=True)


async def answer_of[R](run: RunGitJob, job: GitJob, kind: type[R]) -> R | Failed:
    """Return the result of a job that only asks the server."""
    result = await result_of(run, job)
    if isinstance(result, Failed) or isinstance(result, kind):  # noqa: SIM101 - for mypy
        return result
    raise TypeError(f"{job.work} cannot end with {result}")
