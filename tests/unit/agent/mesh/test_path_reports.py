"""Which changes of paths reach the managers."""

from agent.mesh.paths.reporting import Reporter

PEER, ENDPOINT = "10.63.0.2", "198.51.100.2:51822"


def reported(endpoint_at, seconds, before=ENDPOINT):
    """Return the endpoints of the reports after the first, with one reading a second."""
    reporter = Reporter({PEER: before} if before else {})
    reports = (
        reporter.next_report((), {PEER: e} if (e := endpoint_at(now)) else {}, [PEER], now)
        for now in range(seconds)
    )
    return [[seen.endpoint for seen in report.seen] for report in reports if report][1:]


def test_short_outages_are_not_reported():
    assert reported(lambda now: ENDPOINT if now % 20 == 0 else "", 600) == []


def test_lost_path_is_reported_once():
    assert reported(lambda _: "", 600) == [[]]


def test_path_that_works_for_a_moment_is_not_reported():
    assert reported(lambda now: ENDPOINT if now % 2 else "", 60, before="") == []


def test_changing_ports_are_reported_every_ten_minutes():
    assert len(reported(lambda now: f"198.51.100.2:{30000 + now}", 1900)) == 3


def test_new_address_is_reported_at_once():
    assert reported(lambda _: "203.0.113.1:4000", 3) == [["203.0.113.1:4000"]]


def test_addresses_that_keep_changing_are_reported_once_a_minute():
    assert len(reported(lambda now: f"203.0.113.{now // 3}:4000", 600)) < 16
