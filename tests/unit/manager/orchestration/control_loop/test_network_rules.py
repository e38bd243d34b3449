"""Services that wait for a port are woken only if one is released."""

import pytest
from msgspec.structs import replace

from manager.orchestration.control_loop.network_rules import service_ports
from manager.store.tables import tables_of
from shoal.model.changes import Event
from shoal.model.objects import Endpoint
from shoal.model.spec.service import EndpointSpec, PortConfig, ServiceSpec
from tests.builders import make_service

PORTS = (PortConfig(target_port=80, published_port=80),)
WITHOUT = make_service("changed", ServiceSpec(name="changed"))
HOLDER = replace(WITHOUT, endpoint=Endpoint(ports=PORTS))


@pytest.mark.parametrize(
    ("before", "after", "is_released"),
    [
        (HOLDER, None, True),
        (HOLDER, WITHOUT, True),
        (HOLDER, HOLDER, False),
        (WITHOUT, None, False),
        (WITHOUT, HOLDER, False),
        (None, HOLDER, False),
    ],
)
def test_waiting_service_is_woken_only_by_a_released_port(before, after, is_released) -> None:
    spec = ServiceSpec(name="waiting", endpoint_spec=EndpointSpec(ports=PORTS))
    view = tables_of([replace(make_service("waiting", spec), endpoint=Endpoint())])
    woken = set(service_ports(Event(before=before, after=after), view))
    assert woken == ({"changed", "waiting"} if is_released else {"changed"})
