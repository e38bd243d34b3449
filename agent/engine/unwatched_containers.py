"""Reports running containers whose conmon has died, or whose health checks cannot run."""

import asyncio
from collections.abc import Iterable, Iterator, Sequence
from typing import NoReturn

from agent.engine.container import Container
from agent.runtime.runtime import Runtime
from shoal.common.host.host_problems import HostProblems
from shoal.model.api.host_problems import HostProblem, Remedy
from shoal.model.api.problems import ProblemKind, Severity

_PREFIX = "unwatched/"
_SECONDS = 5.0


async def report_unwatched(
    containers: Iterable[Container], runtime: Runtime, problems: HostProblems
) -> NoReturn:
    """Keep the problems current, and tell a task's controller that its conmon has died."""
    has_reported = True  # an earlier agent may have
    while True:
        running = [container for container in containers if container.state.running]
        for container in running:
            if not container.has_lost_monitor and runtime.has_lost_monitor(container.id):
                container.note_lost_monitor()
        await asyncio.sleep(_SECONDS)  # a task that is replaced meanwhile is no problem
        found = list(_problems([c for c in running if c.state.running and not c.task_over]))
        if found or has_reported:
            problems.report_all(_PREFIX, found)  # here, because no thread may be able to start
        has_reported = bool(found)


def _problems(running: Sequence[Container]) -> Iterator[HostProblem]:
    yield from (_lost_monitor(container) for container in running if container.has_lost_monitor)
    if unprobed := [container for container in running if container.probe_outage.is_lasting]:
        first, others = unprobed[0], len(unprobed) - 1
        names = first.record.name + (f" and {others} more" if others else "")
        yield HostProblem(
            id=f"{_PREFIX}health-checks",
            kind=ProblemKind.CANNOT_START,
            severity=Severity.ERROR,
            title="Health checks cannot run",
            reason=f"The host cannot start the health check of {names}:"
            f" {first.probe_outage.reason}. Containers keep their last health status, so a"
            " broken task is not replaced.",
            remedies=(
                Remedy(label="Check the host's memory, process limits and space in /run"),
            ),
        )


def _lost_monitor(container: Container) -> HostProblem:
    name = container.record.name
    return HostProblem(
        id=f"{_PREFIX}conmon/{container.id}",
        kind=ProblemKind.UNHEALTHY,
        severity=Severity.WARNING,
        title=f"The output of container {name} is no longer logged",
        reason="Its conmon process has died. The container still runs, but its writes to"
        " stdout and stderr fail, and its exit code will be lost.",
        remedies=(Remedy(label="Restart the container", command=f"docker restart {name}"),),
    )
