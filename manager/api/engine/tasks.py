"""`/tasks`: read-only, because tasks are created and stopped by the orchestrators."""

from collections.abc import Iterable, Iterator

from aiohttp import web

from manager.api.backend import Backend
from manager.api.engine.json_cache import JSONCache
from manager.api.engine.wire.envelope import Json
from manager.api.engine.wire.tasks import TakenPorts, taken_ports, task_json
from manager.cluster_objects.list_filters import TASK_FILTERS, list_tasks
from manager.cluster_objects.lookup import find_task
from manager.state.view import View
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.model.api.routes import docker_routes
from shoal.model.objects import Network, Service, Task
from shoal.model.states import NodeState

_Context = tuple[tuple[str, NodeState] | None, Iterable[Network], Service | None, TakenPorts]
"""Data needed to render a task: node subnet and state, networks, service, port conflicts."""


class TaskHandlers:
    """The handlers of tasks."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._listed = JSONCache(backend.operations.memory, self._task_with_context)

    @handles(docker_routes.TASK_LIST)
    async def list(self, call: Call) -> web.StreamResponse:
        filters = call.filters(TASK_FILTERS)
        view = (await self._backend.read(call)).memory
        tasks = _with_context(view, list_tasks(view, filters))
        return await call.json_list(self._listed.encoded(tasks))

    @handles(docker_routes.TASK_INSPECT)
    async def inspect(self, call: Call) -> web.StreamResponse:
        view = (await self._backend.read(call)).memory
        return call.json(task_json(view, find_task(view, call.parts["id"]), taken_ports(view)))

    def _task_with_context(self, task: Task, context: _Context) -> Json:
        return task_json(self._backend.operations.memory, task, context[-1])


def _with_context(view: View, tasks: Iterable[Task]) -> Iterator[tuple[Task, _Context]]:
    """Yield each task with the related objects that its JSON depends on."""
    nodes = {node.id: (node.subnet, node.state) for node in view.nodes()}
    networks, taken = view.networks(), taken_ports(view)
    for task in tasks:
        node = nodes.get(task.node_id) if task.node_id is not None else None
        service = view.service(task.service_id) if taken else None
        yield task, (node, networks, service, taken)
