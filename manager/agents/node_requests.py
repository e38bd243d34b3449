"""Requests to one node's agent, with a timeout and errors that name the node."""

from http import HTTPStatus

from manager.agents import agent_http
from manager.agents.connector import AgentConnector
from manager.state.view import is_lost
from shoal.common.aio.stalls import awake_timeout
from shoal.common.engine_http.client_request import build_target
from shoal.common.engine_http.error_statuses import error_from_response
from shoal.common.engine_http.response_parser import parse_error
from shoal.model.api.routes.shoal_routes import VOLUME_REMOVE
from shoal.model.errors import Conflict, Unavailable
from shoal.model.objects import Node

_LIST_SECONDS, _SLOW_SECONDS = 5.0, 300.0
_ANSWER_BYTES = 16 << 20


async def remove_volume(agents: AgentConnector, node: Node, name: str) -> None:
    """Delete a volume and its data, as `shoal volume rm` does.

    Raises:
        Conflict: a running task or a standalone container uses it.
        NotFound: the node has no such volume.
        Unavailable: the node is down.
    """
    target = build_target(VOLUME_REMOVE.path(), query={"name": name})
    await call_node(agents, node, "DELETE", target)


async def call_node(
    agents: AgentConnector, node: Node, method: str, target: str, content: bytes = b""
) -> bytes:
    """Send a request that may take minutes; return the body, or raise the node's error."""
    status, body = await ask_node(agents, node, method, target, _SLOW_SECONDS, content)
    if status == HTTPStatus.CONFLICT:  # the status alone gives `AlreadyExists`
        raise Conflict(parse_error(status, body).message)
    if status >= HTTPStatus.BAD_REQUEST:
        raise error_from_response(status, body)
    return body


async def ask_node(
    agents: AgentConnector,
    node: Node,
    method: str,
    target: str,
    seconds: float | None = None,
    content: bytes = b"",
) -> tuple[int, bytes]:
    """Send a request to a node that is up; return the status and the body."""
    if is_lost(node):
        raise Unavailable(f"node {node.name} is down")
    seconds = seconds or (_LIST_SECONDS if method == "GET" else _SLOW_SECONDS)
    try:
        async with awake_timeout(seconds):
            return await agent_http.ask(
                method, agents, node.id, target, content=content, limit=_ANSWER_BYTES
            )
    except TimeoutError as error:
        raise Unavailable(f"node {node.name} did not respond within {seconds:.0f} s") from error
