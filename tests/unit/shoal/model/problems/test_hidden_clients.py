"""Which published ports get a warning, and how lists of ports are shown."""

import pytest
from msgspec.structs import replace

from shoal.model.formats.port_ranges import with_ranges
from shoal.model.problems.hidden_clients import hidden_client_warnings
from shoal.model.spec.service import EndpointSpec, PortConfig
from tests.builders import make_spec


def warnings(*ports: tuple[int, int]) -> list[str]:
    configs = (PortConfig(published_port=outer, target_port=inner) for outer, inner in ports)
    spec = replace(make_spec(), endpoint_spec=EndpointSpec(ports=tuple(configs)))
    return hidden_client_warnings(spec)


@pytest.mark.parametrize(
    ("ports", "named", "danger"),
    [
        ([(25, 25), (587, 587), (993, 993)], "ports 25, 587", "SPF checks"),
        ([(25, 2525)], "port 25", "SPF checks"),
        ([(5353, 53), (5353, 53)], "port 5353", "as an outsider"),
        ([(0, 3478)], "port 3478", "tells clients a wrong address"),
    ],
)
def test_warning_names_the_ports_the_danger_and_the_fix(ports, named: str, danger: str) -> None:
    (warning,) = warnings(*ports)
    assert warning.startswith(f"on {named}, a client")
    assert danger in warning
    assert "shoal.ingress.local-only=true" in warning


def test_other_ports_get_no_warning() -> None:
    assert warnings((80, 80), (1025, 1025), (5432, 5432)) == []


def test_ranges_stay_apart_by_address_protocol_and_gap() -> None:
    ports = [
        f"{address}:{port}/{protocol}"
        for port in (3478, *range(49160, 49201), 49202)
        for address, protocol in (
            ("10.0.0.1", "udp"),
            ("[fd00::1]", "udp"),
            ("10.0.0.1", "tcp"),
        )
        if port != 49202 or protocol == "tcp"
    ]
    assert with_ranges(ports)[3:] == [
        "10.0.0.1:49160-49200/udp",
        "[fd00::1]:49160-49200/udp",
        "10.0.0.1:49160-49200/tcp",
        "10.0.0.1:49202/tcp",
    ]
