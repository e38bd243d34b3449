"""Queries nodes for the state of host paths."""

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from itertools import batched
from urllib.parse import urlencode

import msgspec

from manager.agents.node_queries import AskAgent, NodeQueries
from manager.state.source_grants import granted_paths
from manager.state.view import View
from shoal.common.engine_http.callers import caller_is_limited, current_caller
from shoal.model.api.node_checks.host_paths import MAX_PATHS, PathKind, PathState, PathSurvey
from shoal.model.api.routes.shoal_routes import HOST_PATHS
from shoal.model.errors import ClusterError, ErrorCode, PermissionDenied
from shoal.model.ids import NodeID
from shoal.model.objects import Node
from shoal.model.states import NodeState

_SECONDS = 10.0


async def survey_paths(view: View, ask: AskAgent, paths: Iterable[str]) -> PathSurvey:
    """Return each absolute path's state on each node; `UNKNOWN` without a response.

    Raises:
        PermissionDenied: the caller is a deployer, and they are not granted to it.
    """
    wanted = sorted(set(paths))
    if not wanted:
        return {}
    if caller_is_limited() and not granted_paths(view, current_caller()).issuperset(wanted):
        raise PermissionDenied(
            f"the host path {wanted[0]} needs the role admin, not deployer"
        ).with_code(ErrorCode.NEEDS_ADMIN)
    survey: dict[str, dict[NodeID, PathState]] = {path: {} for path in wanted}
    queries = NodeQueries(ask, _SECONDS)

    async def add(node: Node, some: Sequence[str]) -> None:
        states = await _states(node, some, queries)
        for path in some:
            survey[path][node.id] = states[path]

    async with asyncio.TaskGroup() as group:
        for node in list(view.nodes()):
            for some in batched(wanted, MAX_PATHS, strict=False):
                group.create_task(add(node, some), name=f"host paths of {node.id}")
    return survey


async def _states(
    node: Node, paths: Sequence[str], queries: NodeQueries
) -> Mapping[str, PathState]:
    def unknown(why: str) -> dict[str, PathState]:
        state = PathState(kind=PathKind.UNKNOWN, error=why)
        return dict.fromkeys(paths, state)

    if node.state is NodeState.DOWN:
        return unknown("it is down")
    query = urlencode([("path", path) for path in paths])
    try:
        status, body = await queries.get(node.id, f"{HOST_PATHS.path()}?{query}")
    except ClusterError:
        return unknown("it does not respond")
    if status != 200:
        return unknown(f"status {status}")
    try:
        states = msgspec.json.decode(body, type=dict[str, PathState])
    except msgspec.MsgspecError:
        states = {}
    return unknown("its response is invalid") | states
