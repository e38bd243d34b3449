"""Reads what a failed or slow task has written, masked, for a command or a canary's record."""

import msgspec

from manager.agents.node_queries import AskAgent, NodeQueries
from manager.apps.message_masking import AppValues
from manager.cluster_objects.operations import ClusterOperations
from shoal.common.engine_http.client_request import build_target
from shoal.model.api.routes.shoal_routes import HOST_LOG_SEARCH
from shoal.model.canary.records import FailedTask
from shoal.model.errors import ClusterError
from shoal.model.ids import NodeID
from shoal.model.logs.search import LogPage, LogSearch
from shoal.model.objects import Task
from shoal.model.states import TaskState

_SECONDS = 10.0
_LINES = 20
_LINE_LENGTH = 400


class _Check(msgspec.Struct, frozen=True, rename="pascal"):
    exit_code: int = 0
    output: str = ""


class _Health(msgspec.Struct, frozen=True, rename="pascal"):
    log: tuple[_Check, ...] | None = None


class _State(msgspec.Struct, frozen=True, rename="pascal"):
    health: _Health | None = None


class _Container(msgspec.Struct, frozen=True, rename="pascal"):
    state: _State


async def failed_task(
    operations: ClusterOperations, ask_agent: AskAgent, task: Task
) -> FailedTask:
    """Return the task with its output, in lines that are short enough to store."""
    is_placed = task.node_id is not None and task.status.state > TaskState.PENDING
    node = operations.memory.node(task.node_id) if task.node_id and is_placed else None
    lines = await task_output(operations, ask_agent, task) if node is not None else []
    return FailedTask(
        id=task.id,
        name=task.name,
        node=node.name if node is not None else "",
        log_lines=tuple(line[:_LINE_LENGTH] for line in lines),
    )


async def task_output(
    operations: ClusterOperations, ask_agent: AskAgent, task: Task
) -> list[str]:
    """Return a task's last log lines, and the output of a failed health check."""
    if task.node_id is None:
        return []
    lines: list[str] = []
    try:
        lines += (text for _, text in await _log(ask_agent, task.node_id, task))
        if (container := task.status.container) and container.container_id:
            queries = NodeQueries(ask_agent, _SECONDS)
            lines += await _failed_check(queries, task.node_id, container.container_id)
    except ClusterError as error:
        lines.append(f"(cannot read the output of its task: {error})")
    mask = AppValues.of_task(operations.memory, operations.sealer, task).masked
    return list(map(mask, lines))


async def last_lines(
    operations: ClusterOperations, ask_agent: AskAgent, task: Task
) -> list[tuple[str, str]]:
    """Return the time and the text of each of a task's last log lines."""
    lines = await _log(ask_agent, task.node_id, task) if task.node_id else []
    mask = AppValues.of_task(operations.memory, operations.sealer, task).masked
    return [(time, mask(text)[:_LINE_LENGTH]) for time, text in lines]


async def _log(ask_agent: AskAgent, node: NodeID, task: Task) -> list[tuple[str, str]]:
    search = msgspec.json.encode(LogSearch(task=task.id, limit=_LINES))
    target = build_target(HOST_LOG_SEARCH.path(), query={"query": search})
    page = await NodeQueries(ask_agent, _SECONDS).read(node, target, LogPage)
    return [(line.time, line.text) for line in page.lines[-_LINES:]]


async def _failed_check(queries: NodeQueries, node: NodeID, container: str) -> list[str]:
    found = await queries.read_or_none(node, f"/containers/{container}/json", _Container)
    checks = found.state.health.log if found and found.state.health else None
    if not checks or not checks[-1].exit_code:
        return []
    heading = f"Its last health check exited with status {checks[-1].exit_code}."
    return [heading, *checks[-1].output.splitlines()[-_LINES:]]
