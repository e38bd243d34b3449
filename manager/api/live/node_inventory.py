"""Asks all nodes for their images, volumes, networks or containers; deletes a volume."""

import asyncio
from collections.abc import Callable, Coroutine, Iterable, Mapping
from http import HTTPStatus

from msgspec.structs import replace

from manager.agents import agent_http
from manager.agents.connector import AgentConnector
from manager.api.live import inventory
from manager.api.live.standalone_containers import standalone_containers
from manager.monitoring.problems.quorum import is_lost
from manager.store.memory import Memory
from manager.store.tables import tables_of
from shoal.common.engine_http.client_request import build_target
from shoal.common.engine_http.error_statuses import error_from_response
from shoal.common.engine_http.response_parser import parse_error
from shoal.model.api.hosts import ContainerList, Inventory, StandaloneContainer
from shoal.model.api.missing_answers import MissingAnswer
from shoal.model.api.shoal_routes import VOLUME_REMOVE
from shoal.model.errors import ClusterError, Conflict, Unavailable
from shoal.model.objects import Node

LISTS: Mapping[str, str] = {
    "images": "/images/json",
    "volumes": "/volumes",
    "networks": "/networks",
}
_CONTAINERS = "/containers/json?all=1"
_SIZES = "/system/df?type=volume"
_LIST_SECONDS, _SIZE_SECONDS, _REMOVAL_SECONDS = 5.0, 30.0, 300.0
_ANSWER_BYTES = 16 << 20


async def read_inventory(
    memory: Memory,
    agents: AgentConnector,
    kind: str,
    *,
    sizes: bool = False,
    of_silent_nodes: bool = False,
) -> Inventory:
    """Return the inventory of one of `inventory.KINDS`.

    For volumes, `sizes` lets the nodes measure them, and `of_silent_nodes` adds those that
    nodes without a response have last reported.
    """
    answers: list[inventory.HostAnswer] = []
    notices: list[str] = []

    async def ask(node: Node) -> None:
        try:
            items = await _get(agents, node, LISTS[kind], _LIST_SECONDS)
            containers = await _get(agents, node, _CONTAINERS, _LIST_SECONDS)
        except ClusterError as error:
            notices.append(str(MissingAnswer(f"The {kind}", node.name, str(error))))
            return
        answer = inventory.HostAnswer(node.id, items, containers)
        try:
            if sizes and kind == "volumes":
                answer = replace(answer, usage=await _get(agents, node, _SIZES, _SIZE_SECONDS))
        except ClusterError as error:
            notices.append(f"The sizes on {node.name} are missing: {error}")
        answers.append(answer)

    await _on_each(list(memory.nodes()) if kind in LISTS else (), ask)
    copy = await asyncio.to_thread(tables_of, memory.objects())
    items = await asyncio.to_thread(
        inventory.items_of, kind, copy, answers, of_silent_nodes=of_silent_nodes
    )
    return Inventory(items=items, notices=tuple(sorted(notices)))


async def read_containers(memory: Memory, agents: AgentConnector) -> ContainerList:
    """Return the standalone containers of all nodes."""
    found: list[StandaloneContainer] = []
    notices: list[str] = []

    async def ask(node: Node) -> None:
        try:
            listed = await _get(agents, node, _CONTAINERS, _LIST_SECONDS)
        except ClusterError as error:
            notices.append(f"The containers of {node.name} are missing: {error}")
        else:
            found.extend(standalone_containers(node, listed))

    await _on_each(list(memory.nodes()), ask)
    found.sort(key=lambda container: (container.name, container.node_name))
    return ContainerList(containers=tuple(found), notices=tuple(sorted(notices)))


async def _on_each(
    nodes: Iterable[Node], ask: Callable[[Node], Coroutine[None, None, None]]
) -> None:
    async with asyncio.TaskGroup() as group:
        for node in nodes:
            group.create_task(ask(node), name="inventory")
            await asyncio.sleep(0)  # setting up TLS takes a millisecond or two


async def remove_volume(agents: AgentConnector, node: Node, name: str) -> None:
    """Delete a volume and its data, as `shoal volume rm` does.

    Raises:
        Conflict: a running task or a standalone container uses it.
        NotFound: the node has no such volume.
        Unavailable: the node is down.
    """
    target = build_target(VOLUME_REMOVE.path(), query={"name": name})
    status, body = await ask_node(agents, node, "DELETE", target)
    if status == HTTPStatus.CONFLICT:  # the status alone gives `AlreadyExists`
        raise Conflict(parse_error(status, body).message)
    if status >= HTTPStatus.BAD_REQUEST:
        raise error_from_response(status, body)


async def ask_node(
    agents: AgentConnector, node: Node, method: str, target: str, seconds: float | None = None
) -> tuple[int, bytes]:
    """Send a request to a node that is up; return the status and the body."""
    if is_lost(node):
        raise Unavailable(f"node {node.name} is down")
    seconds = seconds or (_LIST_SECONDS if method == "GET" else _REMOVAL_SECONDS)
    try:
        async with asyncio.timeout(seconds):
            return await agent_http.ask(method, agents, node.id, target, limit=_ANSWER_BYTES)
    except TimeoutError as error:
        raise Unavailable(f"node {node.name} did not respond within {seconds:.0f} s") from error


async def _get(agents: AgentConnector, node: Node, target: str, seconds: float) -> bytes:
    status, body = await ask_node(agents, node, "GET", target, seconds)
    if status != HTTPStatus.OK:
        raise Unavailable(f"its agent responded with status {status}")
    return body
