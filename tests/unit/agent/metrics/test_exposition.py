"""The two text formats, and where they are served."""

import pytest

from agent.metrics.exposition import OPEN_METRICS, TEXT, content_type_for, exposition
from shoal.common.host.tcp_hosts import TcpHost, parse_metrics_address
from shoal.model.api.metrics import sample
from shoal.model.errors import InvalidArgument


@pytest.mark.parametrize(
    ("accept", "expected"),
    [
        ("", TEXT),
        ("*/*", TEXT),
        ("Application/OpenMetrics-Text; version=1.0.0", OPEN_METRICS),
        ("application/openmetrics-text;q=0.5,text/plain;q=0.3,*/*;q=0.2", OPEN_METRICS),
        ("application/openmetrics-text; q=0.5, text/plain", TEXT),
        ("application/openmetrics-text;q=0", TEXT),
    ],
)
def test_accept_header_selects_the_format(accept: str, expected: str) -> None:
    assert content_type_for(accept) == expected


def test_labels_are_escaped_and_counter_names_follow_the_format() -> None:
    samples = [sample("service_restarts_total", 10, 'a"} 1\n\\')]
    line = r'shoal_service_restarts_total{service="a\"} 1\n\\"} 10'
    assert exposition(samples, TEXT).decode().splitlines()[1:] == [
        "# TYPE shoal_service_restarts_total counter",
        line,
    ]
    assert exposition(samples, OPEN_METRICS).decode().splitlines()[1:] == [
        "# TYPE shoal_service_restarts counter",
        line,
        "# EOF",
    ]


def test_metrics_address_is_parsed_and_validated() -> None:
    assert parse_metrics_address(" :9323") == TcpHost("0.0.0.0", 9323)
    assert parse_metrics_address("[::1]:9323") == TcpHost("::1", 9323)
    for wrong in ("9323", "10.0.0.1", "a:0", "a:70000", "http://a:1", "::1"):
        with pytest.raises(InvalidArgument, match="is not ADDRESS:PORT"):
            parse_metrics_address(wrong)
