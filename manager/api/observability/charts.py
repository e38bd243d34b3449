"""`GET /shoal/v1/charts`: sums the chart data of all nodes."""

from contextlib import aclosing

from manager.api.backend import Backend
from manager.api.observability.host_query import HostQuery
from manager.api.observability.selection import nodes_to_ask, selected_node, selected_services
from shoal.common.aio.concurrent import run_all
from shoal.common.engine_http.call import Call
from shoal.model.api.charts import (
    KEPT_HOURS,
    KEPT_MINUTES,
    MINUTES_PER_HOUR,
    STEP_SECONDS,
    ChartQuery,
    Charts,
    Minutes,
    add_minutes,
    charts_of,
)
from shoal.model.api.routes.shoal_routes import HOST_CHARTS, HOST_HOURLY_CHARTS
from shoal.model.errors import ClusterError, InvalidArgument
from shoal.model.objects import Node

_SETTLED_SECONDS = 3
"""The newest minute is omitted for this long, or nodes that lag would make the sum dip."""


async def gather_charts(backend: Backend, call: Call) -> Charts:
    view, count = backend.operations.memory, call.number("minutes", KEPT_MINUTES)
    most = KEPT_HOURS * MINUTES_PER_HOUR
    if not 1 <= count <= most:
        raise InvalidArgument(f"minutes: {count} is not between 1 and {most}", field="minutes")
    step, route = STEP_SECONDS, HOST_CHARTS
    if count > KEPT_MINUTES:
        step, route = STEP_SECONDS * MINUTES_PER_HOUR, HOST_HOURLY_CHARTS
        count = -(-count // MINUTES_PER_HOUR)
    last = int(backend.clock.now().timestamp() - _SETTLED_SECONDS) // step
    query = ChartQuery(
        first=last - count + 1, minutes=count, services=selected_services(view, call)
    )
    nodes = nodes_to_ask(view, selected_node(view, call))
    hosts = HostQuery(backend, route.path())
    total: Minutes = [None] * count
    warnings = []

    async def add(node: Node) -> None:
        try:
            async with aclosing(hosts.answers(node.id, query, Minutes)) as answers:
                async for minutes in answers:
                    total[:] = add_minutes(total, minutes)
        except ClusterError as error:
            warnings.append(f"The metrics of {node.name} are missing: {error}")

    await run_all(add(node) for node in nodes)
    return charts_of(query, step, total, tuple(sorted(warnings)))
