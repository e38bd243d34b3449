"""The form in which specs are stored."""

from manager.cluster_objects.service_checks.spec_defaults import (
    canonical_service,
    updated_endpoint,
)
from shoal.model.objects import Endpoint
from shoal.model.spec.service import EndpointSpec, PortConfig, ServiceSpec


def test_update_keeps_auto_assigned_ports_with_the_same_target() -> None:
    """`--publish 80 --publish 80` makes two ports, and an update changes neither."""

    def endpoint(*numbers: int) -> EndpointSpec:
        ports = (PortConfig(target_port=80, published_port=number) for number in numbers)
        return EndpointSpec(ports=tuple(ports))

    def kept(endpoint: EndpointSpec) -> tuple[PortConfig, ...]:
        spec = canonical_service(ServiceSpec(endpoint_spec=endpoint)).endpoint_spec
        assert spec is not None
        return spec.ports

    before = Endpoint(ports=kept(endpoint(30000, 81, 30001)))
    wanted = canonical_service(ServiceSpec(endpoint_spec=endpoint(0, 81, 0)))
    after = updated_endpoint(wanted, before)
    assert [port.published_port for port in after.ports] == [30000, 81, 30001]
    assert [port.published_port for port in updated_endpoint(wanted, Endpoint()).ports] == [81]
