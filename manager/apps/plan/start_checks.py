"""Checks on the nodes whether a deploy's tasks can start and its new ports are free.

An unresponsive node reports no obstacle.
"""

from collections.abc import Iterable, Iterator, Sequence
from urllib.parse import urlencode

import msgspec
import structlog
from msgspec.structs import replace

from manager.agents.node_queries import AskAgent, NodeQueries
from manager.apps.plan.dry_run import Forecast
from manager.state.app_policies.restarting_nodes import counts_as_ready
from manager.state.view import View
from shoal.common.aio.concurrent import run_all, run_by_key
from shoal.model.api.apps.deploys import PlannedChange
from shoal.model.api.node_checks.host_paths import MAX_PATHS
from shoal.model.api.node_checks.start_check import MAX_PORTS, NodeNeeds, NodePort
from shoal.model.api.routes.shoal_routes import START_CHECK
from shoal.model.apps.versions import short_name
from shoal.model.container import HostConfig
from shoal.model.defaults import endpoint_of, host_ports, is_host_port, protocol_of
from shoal.model.errors import ClusterError
from shoal.model.ids import NetworkID
from shoal.model.ingress.domain_label import DOMAIN_LABEL, INGRESS_PORTS
from shoal.model.objects import Node
from shoal.model.run_options import address_ports, run_options, with_run_options
from shoal.model.spec.service import ServiceSpec
from shoal.model.validate.macvlan_ipvlan import parent_of
from shoal.model.volumes.local_volumes import volume_mounts

_log = structlog.get_logger(__name__)

_SECONDS = 8.0
_NAMED = 3


class StartChecks:
    """The preflight checks of one deploy; `view` is the state before it."""

    def __init__(self, view: View, ask: AskAgent) -> None:
        self._view = view
        self._queries = NodeQueries(ask, _SECONDS)
        # The planner and the scheduler already detect conflicts with these ports.
        self._published = {
            (port.published_port, protocol_of(port))
            for service in view.services()
            for port in (*service.endpoint.ports, *host_ports(service.spec))
        }

    async def port_warnings(self, specs: Sequence[ServiceSpec]) -> list[str]:
        """Warn about new routing mesh ports that another program uses on some node."""
        wanted = [
            (port.published_port, protocol_of(port))
            for spec in specs
            for port in endpoint_of(spec).ports
            if not is_host_port(port)
        ]
        if any(DOMAIN_LABEL in spec.labels for spec in specs):
            wanted += sorted((number, protocol) for protocol, number in INGRESS_PORTS)
        ports = self._unpublished(_node_port(*port) for port in wanted)
        found = await self._obstacles(self._view.nodes(), NodeNeeds(ports=ports))
        return [
            f"{obstacle}: stop that, or the app does not get the port there"
            for obstacle in found[:_NAMED]
        ]

    async def with_obstacles(self, forecast: Forecast) -> tuple[PlannedChange, ...]:
        """Return the forecast's changes, with the obstacles to starting their tasks."""
        found = await run_by_key(
            (short_name(spec), self._obstacles(nodes, self._needs(forecast.later, spec)))
            for spec, nodes in forecast.starts
        )
        return tuple(
            replace(change, obstacles=tuple(found[change.name][:_NAMED]))
            if change.kind == "service" and change.name in found
            else change
            for change in forecast.changes
        )

    def _needs(self, later: View, spec: ServiceSpec) -> NodeNeeds:
        template = spec.task_template
        limits = template.resources.limits if template.resources is not None else None
        networks = (
            later.network(NetworkID(attachment.target)) for attachment in template.networks
        )
        parents = (parent_of(network.spec) for network in networks if network is not None)
        host = with_run_options(HostConfig(), run_options(spec.labels))
        return NodeNeeds(
            ports=self._unpublished(_ports_on_node(spec)),
            nano_cpus=limits.nano_cpus if limits is not None else 0,
            device_requests=host.device_requests or (),
            interfaces=tuple(filter(None, parents)),
            directories=tuple(_bound_directories(spec))[:MAX_PATHS],
        )

    def _unpublished(self, ports: Iterable[NodePort]) -> tuple[NodePort, ...]:
        new = (p for p in ports if p.number and (p.number, p.protocol) not in self._published)
        return tuple(new)[:MAX_PORTS]

    async def _obstacles(self, nodes: Iterable[Node], needs: NodeNeeds) -> list[str]:
        if needs == NodeNeeds():
            return []
        path = f"{START_CHECK.path()}?{urlencode({'needs': msgspec.json.encode(needs)})}"
        ready = sorted(
            (node for node in nodes if counts_as_ready(self._view, node)),
            key=lambda node: node.name,
        )
        answers = await run_all(self._answer(node, path) for node in ready)
        return [obstacle for answer in answers for obstacle in answer]

    async def _answer(self, node: Node, path: str) -> Sequence[str]:
        try:
            found = await self._queries.read(node.id, path, list[str])
        except ClusterError as error:
            _log.info("node not checked for a deploy", node=node.id, reason=repr(error))
            return ()
        return [f"on {node.name}, {obstacle}" for obstacle in found]


def _node_port(number: int, protocol: str, address: str = "") -> NodePort:
    return msgspec.convert((number, protocol.lower(), address), NodePort)


def _ports_on_node(spec: ServiceSpec) -> Iterator[NodePort]:
    for port in filter(is_host_port, endpoint_of(spec).ports):
        yield _node_port(port.published_port, protocol_of(port))
    for bound in address_ports(spec.labels):
        yield _node_port(bound.published, bound.protocol, bound.address)


def _bound_directories(spec: ServiceSpec) -> Iterator[str]:
    for mount in volume_mounts(spec):
        driver = mount.volume_options and mount.volume_options.driver_config
        options = driver.options if driver and driver.name in ("", "local") else {}
        device = options.get("device", "")
        if device.startswith("/") and {"bind", "rbind"} & {*options.get("o", "").split(",")}:
            yield device
