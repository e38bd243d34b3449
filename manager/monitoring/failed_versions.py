"""The controller that completes the records of failed versions, and deletes obsolete ones.

A rollout stores its own reason. This adds the tasks' last lines before the tasks are deleted,
and the reason of a version that has failed outside a rollout.
"""

from collections.abc import Iterator
from datetime import timedelta

from msgspec.structs import replace

from manager.agents.connector import AgentConnector
from manager.apps.history.failures import (
    NO_REASON,
    apps_with_failures,
    failed_services,
    failure_of,
    masked_and_bounded,
    new_failure,
)
from manager.apps.history.history_store import read_history
from manager.apps.history.releases import History
from manager.apps.history.versions import running_rollout
from manager.apps.message_masking import AppValues
from manager.cluster_objects.operations import ClusterOperations
from manager.monitoring.task_outputs import TaskOutputs
from manager.orchestration.controller_runner import Context
from manager.orchestration.tasks.slots import has_same_tasks
from manager.state.keyed_changes import put
from manager.state.view import View, creation_order
from shoal.common.aio.pacing import paced
from shoal.common.clock import Clock
from shoal.model.api.apps.deploys import ServiceFailure
from shoal.model.apps.versions import AppVersion, VersionState, short_name
from shoal.model.changes import Change, Delete, Update
from shoal.model.ids import TaskID
from shoal.model.objects import Task
from shoal.model.rollouts import VersionFailure
from shoal.model.spec.service import ServiceSpec

_RETRY_SECONDS = 2.0
_PATIENCE = timedelta(minutes=1)
"""How long a node gets to send a task's last lines."""


class FailedVersions:
    """Runs on the leader."""

    def __init__(
        self,
        operations: ClusterOperations,
        context: Context,
        agents: AgentConnector,
        clock: Clock,
    ) -> None:
        self._view = operations.memory
        self._sealer = operations.sealer
        self._commit = context.commit
        self._events = context.events
        self._clock = clock
        self._outputs = TaskOutputs(agents, eager=False)
        self._apps = set(apps_with_failures(self._view))
        """Those that may have work: reading an app's history takes milliseconds."""

    async def reconcile(self) -> float | None:
        view = self._view
        self._apps |= {event.object.id.split("/")[1] for event in self._events}
        self._events.clear()
        apps = [app for app in sorted(self._apps) if apps_with_failures(view, only=app)]
        changes = [change async for app in paced(apps) for change in self._upkeep(app)]
        await self._commit.write_each("failed versions", changes)
        awaiting = [
            (version, record, [_witness(view, version, failure) for failure in record.services])
            for app in apps
            if any(record.awaits_lines for record in view.all_keyed(VersionFailure, app))
            for version in read_history(view, app).versions
            if (record := failure_of(view, version)) is not None and record.awaits_lines
        ]
        await self._outputs.fetch([task for *_, tasks in awaiting for task in tasks if task])
        completed = filter(None, (self._with_lines(*waiter) for waiter in awaiting))
        await self._commit.write_each("last lines of failed versions", map(Update, completed))
        self._apps = set(apps) if awaiting or changes else set()
        return _RETRY_SECONDS if self._apps else None

    def _upkeep(self, app: str) -> Iterator[Change]:
        view, history = self._view, read_history(self._view, app)
        rollout, kept = running_rollout(view, app), set[str]()
        for version in history.versions:
            is_rolling = rollout is not None and rollout.app_version == version.number
            record = failure_of(view, version)
            if record is None and version.state is VersionState.FAILED and not is_rolling:
                services = list(_failed_tasks(view, history, version))
                summary = failed_services(services) if services else NO_REASON
                record = new_failure(view, version, summary, services, self._clock.now())
                yield put(view, self._masked(version, record))
            if record is not None:
                kept.add(record.id)
        yield from (Delete(r) for r in view.all_keyed(VersionFailure, app) if r.id not in kept)

    def _with_lines(
        self, version: AppVersion, record: VersionFailure, tasks: list[Task | None]
    ) -> VersionFailure | None:
        """Return the complete record; None while a node may still answer."""
        known, services = self._outputs.known, []
        is_patient = abs(self._clock.now() - record.updated_at) < _PATIENCE
        for service, task in zip(record.services, tasks, strict=True):
            if task is None:
                is_lost = bool(service.node) and not service.log_lines
                lines, note = service.log_lines, "Its task left no output." if is_lost else ""
            elif (output := known.get(task.id)) is not None:
                lines, note = output.logs, output.health and f"Its health check {output.health}"
            elif is_patient:
                return None
            else:
                lines, note = (), "Its last lines are missing: its node did not answer."
            services.append(replace(service, log_lines=lines, outcome=note))
        return self._masked(
            version, replace(record, services=tuple(services), awaits_lines=False)
        )

    def _masked(self, version: AppVersion, record: VersionFailure) -> VersionFailure:
        values = AppValues(self._view, self._sealer, [version.app])
        return masked_and_bounded(record, values.masked)


def _tasks_of(view: View, spec: ServiceSpec) -> list[Task]:
    """Return the tasks with a version's spec, oldest first, and those with errors last."""
    service = view.service_named(spec.name)
    tasks = view.tasks_of_service(service.id) if service is not None else ()
    own = (task for task in tasks if has_same_tasks(task.service_spec, spec))
    return sorted(own, key=lambda task: (bool(task.status.err), creation_order(task)))


def _witness(view: View, version: AppVersion, failure: ServiceFailure) -> Task | None:
    """Return the task whose output shows a failure. A crash loop deletes the blamed one."""
    if failure.log_lines:  # a canary has brought its own
        return None
    specs = (spec for spec in version.services.values() if short_name(spec) == failure.service)
    blamed = view.task(TaskID(failure.task_id))
    tasks = [blamed] if blamed else [task for spec in specs for task in _tasks_of(view, spec)]
    started = [t for t in tasks if t.status.container and t.status.container.container_id]
    return started[-1] if started else None


def _failed_tasks(
    view: View, history: History, version: AppVersion
) -> Iterator[ServiceFailure]:
    """Yield a failure for each service that has not worked, and whose task has an error."""
    facts = history.facts(version)
    for name in sorted({*facts.refuted, *facts.unproven} & version.services.keys()):
        for task in _tasks_of(view, version.services[name])[-1:]:
            node = view.node(task.node_id) if task.node_id is not None else None
            if task.status.err:
                yield ServiceFailure(
                    service=short_name(task.service_spec),
                    message=task.status.err,
                    task_id=task.id,
                    task_name=task.name,
                    node=node.name if node is not None else "",
                )
