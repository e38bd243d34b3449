"""Asks the nodes about a floating IP. Needs no quorum."""

import asyncio
from collections.abc import Container, Iterable, Mapping
from urllib.parse import urlencode

from manager.agents.node_queries import AskAgent, NodeQueries
from manager.ingress.floating_ip.status import floating_status
from manager.state.serving import is_down
from manager.state.view import View, floating_ip_of
from shoal.common.aio.concurrent import run_by_key
from shoal.common.clock import monotonic
from shoal.model.api.routes.shoal_routes import FLOATING_IP_REPORT
from shoal.model.errors import Unavailable
from shoal.model.ids import NodeID
from shoal.model.ingress.floating_ip import FloatingIPStatus, FloatingReport, Role
from shoal.model.objects import Node

_SECONDS, _PROBE_SECONDS = 2.0, 10.0
_RELEASE_SECONDS, _POLL_SECONDS = 30.0, 0.2


def nodes_to_ask(view: View) -> list[Node]:
    return [node for node in view.nodes() if node.description and not is_down(node)]


async def ask_nodes(
    ask: AskAgent, nodes: Iterable[Node], address: str, *, probe: bool = False
) -> Mapping[NodeID, FloatingReport]:
    """Return the reports of the nodes that respond."""
    queries = NodeQueries(ask, _PROBE_SECONDS if probe else _SECONDS)
    query = urlencode({"address": address, "probe": int(probe)})
    target = f"{FLOATING_IP_REPORT.path()}?{query}"
    asked = await run_by_key(
        (node.id, queries.read_or_none(node.id, target, FloatingReport)) for node in nodes
    )
    return {node: report for node, report in asked.items() if report}


async def current_status(
    view: View, ask: AskAgent, silent: Container[NodeID] = ()
) -> FloatingIPStatus:
    """Return the status, without waiting for the nodes that are known to be `silent`."""
    if (address := floating_ip_of(view)) is None:
        return floating_status(view, {})
    nodes = [node for node in nodes_to_ask(view) if node.id not in silent]
    return floating_status(view, await ask_nodes(ask, nodes, address))


async def await_release(view: View, ask: AskAgent, address: str) -> None:
    """Wait until no node that responds holds an address that is no longer wanted."""
    deadline, nodes = monotonic() + _RELEASE_SECONDS, nodes_to_ask(view)
    while floating_ip_of(view) != address:
        reports = await ask_nodes(ask, nodes, address)
        nodes = [n for n in nodes if n.id in reports and reports[n.id].role != Role.NONE]
        if not nodes:
            return
        if monotonic() >= deadline:
            raise Unavailable(
                f"the change is stored, but {', '.join(node.hostname for node in nodes)} still"
                f" runs keepalived for {address}: see `shoal status`"
            )
        await asyncio.sleep(_POLL_SECONDS)
