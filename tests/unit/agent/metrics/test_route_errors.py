"""When a route counts as failing, from the requests of each interval."""

from collections import Counter

import pytest

from agent.metrics.ingress_requests import parse_requests, requests_by_route
from agent.metrics.route_errors import KEPT, RouteErrors
from tests.builders import at

ROUTE = ("web", ":a.test")


def after(*intervals: tuple[int, int], seconds: int = 2) -> RouteErrors:
    """Return the state after intervals of (errors, successes)."""
    routes = RouteErrors()
    for number, (errors, successes) in enumerate(intervals):
        routes.add(at(number * seconds), {ROUTE: Counter({502: errors, 404: successes})})
    return routes


@pytest.mark.parametrize(
    ("intervals", "counts"),
    [
        pytest.param([(5, 0)], (5, 5), id="all fail"),
        pytest.param([(4, 0)], None, id="too few"),
        pytest.param([(0, 900), (3, 900), (2, 0)], (5, 5), id="outage after heavy traffic"),
        pytest.param([(1, 0), (0, 0)] * 5, (5, 5), id="little traffic"),
        pytest.param([(9, 0), (9, 0), (9, 1)], None, id="slow start that ends"),
        pytest.param([(9, 0), (9, 1), (9, 0), (9, 1)], None, id="two slow starts"),
        pytest.param([(900, 0), (0, 1)], None, id="first success"),
        pytest.param([(8, 2)] * 6, (32, 40), id="most fail"),
        pytest.param([(1, 0), (1, 0), (0, 1)] * 5, (10, 15), id="most fail, little traffic"),
        pytest.param([(4, 6)] * 6, None, id="most succeed"),
        pytest.param([(8, 2)] * 6 + [(0, 10)] * 2, None, id="partial outage ends"),
    ],
)
def test_route_is_failing_only_when_most_recent_requests_fail(
    intervals: list[tuple[int, int]], counts: tuple[int, int] | None
) -> None:
    route = after(*intervals).failing.get(ROUTE)
    assert (route and (route.errors, route.requests)) == counts


def test_long_outage_keeps_its_start_time_and_expires_without_requests() -> None:
    routes = after(*[(5, 0)] * 30, seconds=60)
    assert (routes.failing[ROUTE].since, routes.failing[ROUTE].status) == (at(0), 502)
    routes.add(at(30 * 60) + KEPT, {})
    assert not routes.failing


def test_requests_are_counted_by_router_without_redirects() -> None:
    def series(count: int) -> str:
        return "\n".join(
            f'traefik_router_requests_total{{code="{code}",router="{router}.web@file"}} {count}'
            for code, router in (
                (502, "https-:a.test"),
                (502, "http-:a.test"),
                (301, "redirect-:a.test"),
                (200, "https-api"),
            )
        )

    found = requests_by_route({7: parse_requests(series(1))}, {7: parse_requests(series(4))})
    assert found == {ROUTE: {502: 6}, ("web", "api"): {200: 3}}
