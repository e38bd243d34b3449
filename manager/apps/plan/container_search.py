"""Asks nodes which data the containers of some services have outside their volumes."""

import asyncio
from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple
from urllib.parse import urlencode

from manager.agents.node_queries import AskAgent, NodeQueries, read_answer
from manager.state.app_policies import container_data as rule
from manager.state.app_policies.kept_files import holders, stored_paths
from manager.state.view import View, is_lost
from shoal.common.aio.concurrent import run_all
from shoal.common.clock import monotonic
from shoal.model.api.host_usage import SEARCH_SECONDS, HostUsage
from shoal.model.api.routes.shoal_routes import HOST_USAGE
from shoal.model.errors import ClusterError, NotFound
from shoal.model.ids import NodeID, ServiceID
from shoal.model.objects import Task
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import TaskState
from shoal.model.volumes.container_data import ContainerData, FoundData

PATIENCE_SECONDS = 30.0
"""By then a restarted agent responds again, and a node that has failed is known to be lost."""
_ANSWER_SECONDS = SEARCH_SECONDS + 1
_PAUSE_SECONDS = 1.0


class Search(NamedTuple):
    """The result of a search.

    Attributes:
        containers: the running ones with data, and the ended ones that would pass it on.
        silent: by service ID, the nodes that have not responded although they are not lost.
    """

    containers: list[ContainerData]
    silent: Mapping[str, list[str]]


async def search_containers(
    view: View,
    services: Mapping[str, ServiceSpec],
    ask: AskAgent,
    *,
    only_on: NodeID | None = None,
    patience: float = PATIENCE_SECONDS,
) -> Search:
    """Search the containers of these services, given by ID. `view` must follow the cluster.

    For a node that gives no result, the last status of each task counts too.
    """
    specs = {key: spec for key, spec in services.items() if rule.is_checked(view, spec)}
    of_nodes = _by_node(view, specs, only_on)
    queries, deadline = NodeQueries(ask, _ANSWER_SECONDS), monotonic() + patience
    usages: dict[NodeID, HostUsage] = {}
    silent: dict[str, list[str]] = {}

    async def search_on(identity: NodeID) -> None:
        while (node := view.node(identity)) is not None and not is_lost(node):
            request = queries.get(identity, _target(of_nodes[identity]))
            try:
                usages[identity] = await read_answer(request, HostUsage, _ANSWER_SECONDS)
            except NotFound:  # it does not search
                return
            except ClusterError:
                if monotonic() < deadline:
                    await asyncio.sleep(_PAUSE_SECONDS)
                    continue
                for service_id in of_nodes[identity]:
                    silent.setdefault(service_id, []).append(node.name)
            return

    await run_all(map(search_on, of_nodes))
    reports = [data for node in sorted(usages) for data in usages[node].container_data]
    found = [data for data in reports if data.service in specs and data.ended_at is None]
    for service in filter(None, (view.service(ServiceID(key)) for key in specs)):
        found += (
            _last_report(task, reports)
            for task in holders(view, service)
            if task.node_id in of_nodes and (task.ended or task.node_id not in usages)
        )
    return Search([rule.at_risk(specs[data.service], data) for data in found], silent)


def _last_report(task: Task, reports: Iterable[ContainerData]) -> ContainerData:
    container = task.status.container.container_id if task.status.container else ""
    stored = ContainerData(
        service=task.service_id,
        container=container,
        started_at=task.created_at,
        ended_at=task.status.timestamp if task.ended else None,
        found=tuple(FoundData(kind="", path=path, directory="") for path in stored_paths(task)),
    )
    return next((data for data in reports if data.container == container), stored)


def _by_node(
    view: View, services: Iterable[str], only_on: NodeID | None
) -> dict[NodeID, set[str]]:
    of_nodes: dict[NodeID, set[str]] = {}
    for service_id in services:
        for node in _nodes_to_ask(view, ServiceID(service_id)):
            if only_on in (None, node):
                of_nodes.setdefault(node, set()).add(service_id)
    return of_nodes


def _nodes_to_ask(view: View, service: ServiceID) -> Iterator[NodeID]:
    for task in view.tasks_of_service(service):
        node = view.node(task.node_id) if task.node_id else None
        runs = not task.ended and task.status.state >= TaskState.STARTING
        if node is not None and not is_lost(node) and (runs or stored_paths(task)):
            yield node.id


def _target(services: Iterable[str]) -> str:
    query = urlencode([("service", service) for service in sorted(services)])
    return f"{HOST_USAGE.path()}?{query}"
