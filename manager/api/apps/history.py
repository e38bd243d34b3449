"""An app's versions, the runs of its jobs, and the output that explains a failure."""

from collections.abc import Callable

from aiohttp import web
from msgspec.structs import replace

from manager.access.visible_objects import HIDDEN
from manager.api.backend import Backend
from manager.apps.api_views.history import history, shown_failures
from manager.apps.api_views.job_runs import job_names, job_runs
from manager.apps.history.versions import missing_app, stored_versions
from manager.cluster_objects.lookup import find_service
from manager.cluster_objects.operations import ClusterOperations
from manager.state.app_policies.dependencies import stored_dependencies
from shoal.common.aio.pacing import paced
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.callers import caller_sees, current_caller
from shoal.common.engine_http.router import handles
from shoal.model.api.apps.deploys import HistoryEntry
from shoal.model.api.routes import history_routes
from shoal.model.apps.names import service_name
from shoal.model.errors import NotFound
from shoal.model.states import TaskState

_LIVE = (TaskState.STARTING, TaskState.RUNNING)


class HistoryHandlers:
    """They mask again when they read, because a value may have been stored since."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend

    @handles(history_routes.APP_DEPENDENCIES)
    async def dependencies(self, call: Call) -> web.StreamResponse:
        view = (await self._backend.read(call)).memory
        return call.json(stored_dependencies(view, call.parts["app"]))

    @handles(history_routes.APP_HISTORY)
    async def versions(self, call: Call) -> web.StreamResponse:
        operations = await self._backend.read(call)
        app = call.parts["app"]
        view, is_viewer = operations.memory, current_caller().is_viewer
        entries = list(map(_as_seen, history(view, app, self._backend.clock.now())))
        if all(entry.state in ("deployed", "partial") for entry in entries):
            return call.json(entries)
        failures = shown_failures(view, app, _mask(operations, app), is_viewer=is_viewer)
        return call.json(
            [replace(entry, failure=failures.get(entry.version)) for entry in entries]
        )

    @handles(history_routes.APP_JOBS)
    async def jobs(self, call: Call) -> web.StreamResponse:
        operations = await self._backend.read(call)
        app = call.parts["app"]
        view, wanted = operations.memory, call.text("job")
        if not (view.services_of_app(app) or stored_versions(view, app)):
            raise missing_app(view, app)
        if not (names := job_names(view, app)) and not wanted:
            return call.json([])
        if wanted not in names:
            wanted = {service_name(app, name): name for name in names}.get(wanted, wanted)
        if wanted and wanted not in names:
            known = f", only {', '.join(names)}" if names else ""
            raise NotFound(f"app {app} has no job {wanted!r}{known}")
        now, mask = self._backend.clock.now(), _mask(operations, app)
        jobs = paced([wanted] if wanted else names)
        return call.json([job_runs(view, app, job, now, mask) async for job in jobs])

    @handles(history_routes.SERVICE_OUTPUT)
    async def output(self, call: Call) -> web.StreamResponse:
        """Return the lines that a command prints below a failure; none if the task is gone."""
        # An idle manager does not need the masking.
        from manager.apps.rollout.canary.task_output import task_output

        operations = await self._backend.read(call)
        view, wanted = operations.memory, call.text("task")
        tasks = [
            task
            for task in view.tasks_of_service(find_service(view, call.parts["id"]).id)
            if (task.id == wanted if wanted else task.status.state in _LIVE)
            if task.status.container and task.status.container.container_id
        ]
        if not tasks:
            return call.json([])
        newest = max(tasks, key=lambda task: task.status.timestamp)
        return call.json(await task_output(operations, self._backend.ask_agent, newest))


def _as_seen(entry: HistoryEntry) -> HistoryEntry:
    if entry.images_from is None or caller_sees(entry.images_from.app):
        return entry
    return replace(entry, images_from=replace(entry.images_from, app=HIDDEN))


def _mask(operations: ClusterOperations, app: str) -> Callable[[str], str]:
    from manager.apps.message_masking import AppValues  # not needed by an idle manager

    return AppValues(operations.memory, operations.sealer, [app]).masked
