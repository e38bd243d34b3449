"""A route without a port skips the ports of other protocols."""

import pytest

from manager.ingress.backends import needs_exposed_ports, routed_ports
from shoal.model.errors import InvalidArgument
from shoal.model.ingress.domain_label import DOMAIN_LABEL
from shoal.model.ingress.port_readiness import IMAGE_PORT
from shoal.model.ingress.settings import ExposedPorts
from shoal.model.spec.service import PortConfig
from shoal.model.states import TaskState
from tests.builders import make_service, make_task, tables
from tests.unit.manager.apps.app_cluster import project, simulated
from tests.unit.manager.ingress.apps import Apps, labelled


@pytest.mark.parametrize(
    ("published", "exposed", "port"),
    [
        ((), (22, 3000), 3000),
        ((22, 3000), (80,), 3000),
        ((22,), (22, 3000), 3000),
        ((22,), (22, 80, 443), 80),
        ((6881,), (6881, 8080), 8080),
        ((1025,), (1025, 1110, 8025), 8025),
        # These may serve HTTP, and keep the port that 0.5 chose.
        ((), (25,), 25),
        ((25,), (22,), 25),
        ((5432,), (80,), 5432),
        ((2222,), (3000,), 2222),
        ((), (2222, 9090), 2222),
        ((), (443, 8080), 443),
    ],
)
def test_route_and_readiness_use_the_http_port(published, exposed, port):
    apps = Apps()
    spec = labelled("web", "a.test", ports=[PortConfig(target_port=p) for p in published])
    service = apps.add(spec)
    assert bool(apps.table().routing.backends) == bool(published)
    if needs_exposed_ports(spec):
        apps.view.put(ExposedPorts(id=ExposedPorts.id_for("web"), by_image={"app:1": exposed}))
    assert apps.table().routing.backends == {("127.0.0.1", port)}
    awaited = routed_ports(apps.view, make_task("t", service, state=TaskState.STARTING))
    assert awaited.ports == (port if published else 0,)


@pytest.mark.parametrize(("published", "awaited"), [(22, (IMAGE_PORT, 22)), (8080, (8080,))])
def test_first_deploy_also_awaits_the_image_port_beside_ssh(published, awaited):
    """The ingress is still off, so no manager learns the image's ports."""
    spec = labelled("web", "a.test", ports=[PortConfig(target_port=published)])
    service = make_service("web", spec)
    task = make_task("t", service, state=TaskState.STARTING)
    assert routed_ports(tables(service), task).ports == awaited


@simulated
async def test_compose_file_neither_chooses_nor_suggests_the_ssh_port(shop):
    web = {"image": "web", "x-shoal-domain": "a.test"}
    with pytest.raises(InvalidArgument, match=r"as in a\.test:3000"):
        await shop.plan(project(web=web | {"expose": ["22", "3000"]}))
    ssh = {"target": 22, "published": "2222", "host_ip": "127.0.0.1"}
    await shop.deploy(project(web=web | {"ports": [ssh]}))
    assert shop.service("web").spec.labels[DOMAIN_LABEL] == "a.test"
