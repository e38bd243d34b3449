"""Request totals across failed readings, resets and replacements of Traefik."""

from agent.metrics.backend_requests import KEPT_SECONDS, BackendRequests, Series, parse_series
from shoal.model.traffic import Sides, side_backend

PLAIN = Series("web", "web", 200, "GET", "http")
NEW = Series("web", side_backend("new", "c1", "web"), 500, "GET", "http")
AGAIN = Series("web", side_backend("again", "c1", "web"), 200, "GET", "http")


def test_replaced_traefik_adds_to_the_totals() -> None:
    totals = BackendRequests()
    totals.add({"first": {NEW: 5}}, 0)
    totals.add({"first": {NEW: 6}, "second": {NEW: 1}}, 1)
    totals.add({"second": {NEW: 3}}, 2)
    assert totals.requests("web") == totals.sides("web", "c1").new.reads.failed == 9


def test_failed_reading_counts_nothing_twice() -> None:
    totals = BackendRequests()
    for reading in ({PLAIN: 5}, None, {PLAIN: 7}):
        totals.add({"traefik": reading}, 0)
    assert totals.requests("web") == 7


def test_counter_that_disappears_or_falls_starts_again() -> None:
    totals = BackendRequests()
    for reading in ({PLAIN: 5}, {}, {PLAIN: 6}, {PLAIN: 2}):
        totals.add({"traefik": reading}, 0)
    assert totals.requests("web") == 13


def test_repeated_request_counts_once_for_the_service() -> None:
    totals = BackendRequests()
    totals.add({"traefik": {NEW: 4, AGAIN: 4}}, 0)
    assert totals.requests("web") == totals.sides("web", "c1").again.reads.requests == 4


def test_totals_of_ended_canary_expire() -> None:
    totals = BackendRequests()
    totals.add({"traefik": {NEW: 4}}, 0)
    totals.add({"traefik": {PLAIN: 1}}, KEPT_SECONDS)
    assert totals.sides("web", "c1") != Sides()
    totals.add({"traefik": {PLAIN: 1}}, KEPT_SECONDS + 1)
    assert (totals.sides("web", "c1"), totals.requests("web")) == (Sides(), 5)


def test_metrics_without_those_of_traefik_are_not_an_absence_of_requests() -> None:
    assert parse_series("go_goroutines 41\n", has_backends=True) is None
    assert parse_series("traefik_config_reloads_total 1\n", has_backends=True) == {}


def test_router_counters_may_have_labels_from_the_users_flags() -> None:
    labels = 'agent="curl",code="200",host="a",method="GET",protocol="http"'
    text = "traefik_config_reloads_total 1\n" + "".join(
        f'traefik_router_requests_total{{{labels},router="{router}@file",service="x"}} 1e+06\n'
        for router in ("https-r.web", "redirect-r.web")
    )
    totals = BackendRequests()
    totals.add({"traefik": parse_series(text, has_backends=False)}, 0)
    assert totals.requests("web") == 1_000_000
