"""What a request shows of tasks that may be importing or migrating data.

Such a task has no time limit, but a command must end. The request shows the task's output, and
leaves when the verdict says so. That changes nothing in the cluster.
"""

from collections.abc import Iterable, Sequence
from datetime import datetime

from manager.agents.node_queries import AskAgent
from manager.apps.api_views.first_starts import ways_on_and_back
from manager.apps.rollout.canary.task_output import last_lines
from manager.apps.rollout.reporting.progress import Send
from manager.apps.rollout.reporting.wording import failure_of
from manager.apps.verdict.verdict import NOT_READY, Failed, ServiceVerdict, slow_task_of
from manager.cluster_objects.operations import ClusterOperations
from manager.state.app_policies.first_starts import started_service
from manager.state.view import View
from shoal.common.aio.concurrent import run_all
from shoal.common.aio.stalls import awake_time
from shoal.model.api.apps.deploys import DeployEvent, ServiceFailure
from shoal.model.apps.versions import short_name
from shoal.model.errors import ClusterError
from shoal.model.formats.wording import first_names
from shoal.model.ids import ServiceID
from shoal.model.objects import Service, Task

_NAMED = 5
_OUTPUT_SECONDS, _EARLY_OUTPUT_SECONDS = 10.0, 30.0
"""The pause before each read of a task's output; the second while its health check has time."""


def overdue_failures(
    view: View, verdicts: Iterable[ServiceVerdict], now: datetime
) -> tuple[ServiceFailure, ...]:
    """Return a failure for each service whose slow start a request waits for no longer."""
    failures = {}
    for found in verdicts:
        if isinstance(found, Failed) and (task := found.slow_task) is not None:
            name, ways = _name_of(view, task), ways_on_and_back(view, task, now)
            failures[name] = failure_of(name, found.trouble, ways.text)
    return tuple(failures.values())


def _name_of(view: View, task: Task) -> str:
    """A candidate's task has the name of the service that it copies."""
    service = view.service_named(started_service(task.service_spec))
    return short_name(service.spec if service is not None else task.service_spec)


def not_ready(overdue: Sequence[ServiceFailure]) -> str:
    """Name the overdue services in a part of a sentence."""
    names = first_names([failure.service for failure in overdue], _NAMED)
    return f"{names} {'is' if len(overdue) == 1 else 'are'} {NOT_READY}"


class SlowOutput:
    """Shows the output of one request's slow tasks."""

    def __init__(self, operations: ClusterOperations, ask_agent: AskAgent) -> None:
        self._operations = operations
        self._view = operations.memory
        self._ask_agent = ask_agent
        self._read_at: dict[ServiceID, float] = {}
        self._shown: dict[ServiceID, list[tuple[str, str]]] = {}

    async def show(self, services: Iterable[Service], send: Send) -> None:
        """Send the new ones among the last log lines of each service's slow task."""
        due = []
        for service in services:
            if (task := slow_task_of(self._view, service)) is None:
                continue
            read_at = self._read_at.setdefault(service.id, awake_time())
            pause = _OUTPUT_SECONDS if task.status.err else _EARLY_OUTPUT_SECONDS
            if awake_time() >= read_at + pause:
                due.append(task)
        for task, lines in zip(due, await run_all(map(self._output, due)), strict=True):
            name, shown = _name_of(self._view, task), self._shown.get(task.service_id, ())
            for _, text in (line for line in lines if line not in shown):
                await send(DeployEvent(notice=f"   {name} | {text}"))
            self._shown[task.service_id] = lines
            self._read_at[task.service_id] = awake_time()

    async def _output(self, task: Task) -> list[tuple[str, str]]:
        try:
            return await last_lines(self._operations, self._ask_agent, task)
        except ClusterError as error:
            return [("", f"(cannot read the output of its task: {error})")]
