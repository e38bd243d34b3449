"""A request's wait for tasks that may be importing or migrating data.

Such a task has no time limit, but a command must end. The request shows the task's output, and
leaves after `PATIENCE`. That changes nothing in the cluster.
"""

from collections.abc import Iterable, Sequence
from datetime import datetime, timedelta

from manager.agents.node_queries import AskAgent
from manager.apps.api_views.slow_starts import ways_on_and_back
from manager.apps.rollout.canary.task_output import last_lines
from manager.apps.rollout.reporting.progress import Send
from manager.apps.rollout.reporting.wording import failure_of
from manager.apps.services.service_watch import blaming
from manager.orchestration.tasks.readiness import readiness_of, trouble_of
from manager.state.lifecycle.early_exits import awaited_imports
from manager.state.lifecycle.first_starts import is_starting_slowly
from manager.state.view import View
from shoal.common.aio.concurrent import run_all
from shoal.common.aio.stalls import awake_time
from shoal.model.api.apps.deploys import DeployEvent, ServiceFailure
from shoal.model.apps.versions import short_name
from shoal.model.canary.records import Canary
from shoal.model.defaults import update_rule
from shoal.model.errors import ClusterError
from shoal.model.formats.wording import first_names
from shoal.model.ids import ServiceID
from shoal.model.objects import Service, Task
from shoal.model.run_options import run_options
from shoal.model.services.lifecycle_hooks import POST_START

PATIENCE = timedelta(minutes=10)
_NAMED = 5
_NOT_READY = f"not ready after {PATIENCE.seconds // 60} minutes"
_OUTPUT_SECONDS, _EARLY_OUTPUT_SECONDS = 10.0, 30.0
"""The pause before each read of a task's output; the second while its health check has time."""


def not_ready(overdue: Sequence[ServiceFailure]) -> str:
    """Name the overdue services in a part of a sentence."""
    names = first_names([failure.service for failure in overdue], _NAMED)
    return f"{names} {'is' if len(overdue) == 1 else 'are'} {_NOT_READY}"


class SlowStartWatch:
    """Follows the slow starts of one request."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._since: dict[ServiceID, float] = {}
        self._read_at: dict[ServiceID, float] = {}
        self._shown: dict[ServiceID, list[tuple[str, str]]] = {}

    def overdue(self, service: Service, timeout: float, now: datetime) -> ServiceFailure | None:
        """Return why the request waits no longer for a service.

        It waits on if a user has set a limit, or the health check still has time.
        """
        if (task := self._slow_task(service)) is None:
            return None
        since = self._since.setdefault(service.id, awake_time())
        has_limit = timeout or update_rule(service.spec).strict
        is_late = task.status.err or POST_START in run_options(service.spec.labels)
        if has_limit or not is_late or awake_time() < since + PATIENCE.total_seconds():
            return None
        trouble = blaming(self._view, task, f"{_NOT_READY}: {trouble_of(task)}")
        ways = ways_on_and_back(self._view, task, now)
        return failure_of(short_name(service.spec), trouble, ways.text)

    def all_overdue(
        self, services: Iterable[Service], timeout: float, now: datetime
    ) -> tuple[ServiceFailure, ...]:
        """Also judge the imports that excuse a service's exits, in the request or not."""
        view, awaited = self._view, {service.id: service for service in services}
        for service in tuple(awaited.values()):
            imports = awaited_imports(view, service)
            if imports and readiness_of(view, service).crashed:
                others = filter(None, (view.service(task.service_id) for task in imports))
                awaited |= {other.id: other for other in others}
        found = (self.overdue(service, timeout, now) for service in awaited.values())
        return tuple(filter(None, found))

    async def show_output(
        self, services: Iterable[Service], ask_agent: AskAgent, send: Send
    ) -> None:
        """Send the new ones among the last log lines of each service's slow task."""
        due = []
        for service in services:
            if (task := self._slow_task(service)) is None:
                continue
            read_at = self._read_at.setdefault(service.id, awake_time())
            pause = _OUTPUT_SECONDS if task.status.err else _EARLY_OUTPUT_SECONDS
            if awake_time() >= read_at + pause:
                due.append((service, task))
        outputs = await run_all(self._output(ask_agent, task) for _, task in due)
        for (service, _), lines in zip(due, outputs, strict=True):
            shown = self._shown.get(service.id, ())
            for _, text in (line for line in lines if line not in shown):
                await send(DeployEvent(notice=f"   {short_name(service.spec)} | {text}"))
            self._shown[service.id] = lines
            self._read_at[service.id] = awake_time()

    async def _output(self, ask_agent: AskAgent, task: Task) -> list[tuple[str, str]]:
        try:
            return await last_lines(ask_agent, task.node_id, task) if task.node_id else []
        except ClusterError as error:
            return [("", f"(cannot read the output of its task: {error})")]

    def _slow_task(self, service: Service) -> Task | None:
        """Return a slow task of the service or its canary; one with a failed check first."""
        view, canary = self._view, self._view.keyed(Canary, service.id)
        owners = (service.id, canary.candidate) if canary is not None else (service.id,)
        tasks = (task for owner in owners for task in view.tasks_of_service(owner))
        slow = (task for task in tasks if is_starting_slowly(view, task))
        return min(slow, key=lambda task: (not task.status.err, task.id), default=None)
