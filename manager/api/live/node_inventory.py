"""Asks all nodes for their images, volumes, networks or containers."""

import asyncio
from collections.abc import Callable, Coroutine, Iterable, Mapping
from http import HTTPStatus

from msgspec.structs import replace

from manager.agents.connector import AgentConnector
from manager.agents.node_requests import ask_node
from manager.api.live import inventory
from manager.api.live.standalone_containers import standalone_containers
from manager.store.memory import Memory
from manager.store.tables import tables_of
from shoal.model.api.hosts import ContainerList, Inventory, StandaloneContainer
from shoal.model.api.missing_answers import MissingAnswer
from shoal.model.errors import ClusterError, Unavailable
from shoal.model.objects import Node

LISTS: Mapping[str, str] = {
    "images": "/images/json",
    "volumes": "/volumes",
    "networks": "/networks",
}
_CONTAINERS = "/containers/json?all=1"
_SIZES = "/system/df?type=volume"
_SIZE_SECONDS = 30.0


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
            items = await _get(agents, node, LISTS[kind])
            containers = await _get(agents, node, _CONTAINERS)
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
            listed = await _get(agents, node, _CONTAINERS)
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


async def _get(
    agents: AgentConnector, node: Node, target: str, seconds: float | None = None
) -> bytes:
    status, body = await ask_node(agents, node, "GET", target, seconds)
    if status != HTTPStatus.OK:
        raise Unavailable(f"its agent responded with status {status}")
    return body
