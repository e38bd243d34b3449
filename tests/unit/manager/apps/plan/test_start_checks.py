"""Which ports a deploy checks on the nodes."""

from collections.abc import Mapping
from urllib.parse import parse_qs

import msgspec

from manager.apps.compose.conversion import convert
from manager.apps.plan.start_checks import StartChecks
from shoal.model.api.node_checks.start_check import NodeNeeds
from shoal.model.errors import Unavailable
from shoal.model.ids import NodeID
from tests.unit.manager.api.manager_api import WORKER
from tests.unit.manager.apps.app_cluster import APP, AppCluster, project, simulated


async def all_ports_in_use(node: NodeID, path: str, _: Mapping[str, str]) -> tuple[int, bytes]:
    if node != WORKER:
        raise Unavailable("no answer")
    needs = msgspec.json.decode(parse_qs(path.partition("?")[2])["needs"][0], type=NodeNeeds)
    return 200, msgspec.json.encode([f"port {port.number} is in use" for port in needs.ports])


@simulated
async def test_ports_that_a_service_publishes_already_are_not_checked(shop: AppCluster) -> None:
    ports = [{"published": str(number), "target": 80} for number in (8080, 8081)]
    await shop.deploy(project(web={"image": "web", "ports": ports[:1]}))
    wanted = convert(APP, project(web={"image": "web", "ports": ports}), {}, {})
    checks = StartChecks(shop.memory, all_ports_in_use)
    (warning,) = await checks.port_warnings([wanted.services["web"].spec])
    assert "port 8081 is in use" in warning
