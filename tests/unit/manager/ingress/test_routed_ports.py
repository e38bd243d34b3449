"""Which ports a starting task has to open."""

from typing import Any

import pytest

from manager.ingress.backends import routed_ports
from shoal.model.ingress.port_readiness import IMAGE_PORT
from shoal.model.spec.service import PortConfig
from shoal.model.states import TaskState
from tests.builders import make_service, make_task, tables
from tests.unit.manager.ingress.apps import Apps, labelled

ROUTER = {"routers.web.rule": "Host(`a.test`)"}
SERVER = "services.web.loadbalancer.server"


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({"host": "a.test:81,b.test:80"}, (80, 81)),
        ({"host": "a.test"}, (IMAGE_PORT,)),
        ({"host": "a.test", "ports": (PortConfig(target_port=3000),)}, (3000,)),
        ({"http": ROUTER | {f"{SERVER}.port": "82"}}, (82,)),
        ({"http": ROUTER | {f"{SERVER}.url": "http://192.0.2.1"}}, None),
        ({"http": {f"{SERVER}.port": "9999"}}, None),
        ({}, None),
    ],
)
def test_routed_ports_come_from_the_service_routers(
    options: dict[str, Any], expected: object
) -> None:
    apps = Apps()
    service = apps.add(labelled("web", **options), ())
    found = routed_ports(apps.view, make_task("t", service, state=TaskState.STARTING))
    assert (found and found.ports) == expected
    assert routed_ports(apps.view, make_task("t", service)) is None


def test_without_the_ingress_only_a_domain_counts() -> None:
    for spec, waits in (
        (labelled("a", "a.test:80"), True),
        (labelled("b", http=ROUTER), False),
    ):
        service = make_service("web", spec)
        task = make_task("t", service, state=TaskState.STARTING)
        assert (routed_ports(tables(service), task) is not None) is waits
