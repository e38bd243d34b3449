"""The requests that a zone takes, against mocks with the providers' rate limits."""

import threading
import time

import pytest

from manager.ingress.dns import outside
from manager.ingress.dns.settings import Access
from manager.ingress.dns.zone_jobs import Sync
from tests.integration.dns.hosted_mocks import READ_TOKEN, TOKEN, ZONE, Mock, Request
from tests.integration.dns.hosted_zones import (
    ONE,
    THREE,
    TWO,
    mock_zone,  # noqa: F401 - a fixture
    run,
    wish,
)

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")  # octoDNS's, of itself

REQUESTS = {  # by the number of names: to add them all, and when one of three nodes fails
    "Cloudflare": {2: (4, 4), 20: (4, 4), 50: (5, 4)},
    "Desec": {2: (4, 4), 20: (4, 4), 50: (4, 4)},
    "DigitalOcean": {2: (16, 6), 20: (142, 42), 50: (353, 104)},
    "Hetzner": {2: (32, 23), 20: (68, 59), 50: (129, 121)},
}
"""The table in docs/design/ingress.md#dns-records."""


def labels(count: int) -> str:
    return " ".join(f"app{number}" for number in range(count))


def of_nodes(*numbers: int) -> list[str]:
    return [address for n in numbers for address in (f"203.0.113.{n}", f"2001:db8::{n}")]


def writes(mock: Mock) -> list[Request]:
    return [request for request in mock.requests if request.method != "GET"]


@pytest.mark.parametrize("names", [2, pytest.param(20, marks=pytest.mark.slow), 50])
def test_requests_grow_no_faster_than_the_names_and_stay_within_the_limits(
    mock: Mock, names: int
) -> None:
    counts = []
    for addresses in (of_nodes(1, 2, 3), of_nodes(1, 2)):
        mock.now += 60
        began, earlier = mock.now, len(mock.requests)
        outcome = run(mock, Sync(wish(labels(names), *addresses)))
        assert (outcome.error, outcome.errors) == ("", {})
        assert [set(found) for found in outcome.published.values()] == [{*addresses}] * names
        counts.append(len(mock.requests) - earlier)
    assert mock.throttled == 0
    assert mock.now - began < 40, "the seconds of the failover"
    assert tuple(counts) == REQUESTS[type(mock).__name__][names]


@pytest.mark.parametrize("mock", ["digitalocean"], indirect=True)
def test_replaced_node_takes_one_write_for_each_record(mock: Mock) -> None:
    run(mock, Sync(wish(labels(3), *of_nodes(1, 2))))
    mock.requests.clear()
    assert not run(mock, Sync(wish(labels(3), *of_nodes(1, 4)))).errors
    assert [request.method for request in writes(mock)] == ["PATCH"] * 6


def test_name_beyond_the_first_page_is_found(mock: Mock) -> None:
    for number in range(450):
        mock.add(f"other{number}", "A", THREE)
    mock.add("last", "A", THREE)
    outcome = run(mock, Sync(wish("last", ONE)))
    assert "Shoal did not write" in outcome.errors[f"last.{ZONE}"]
    assert not outcome.refused, "only an admin can end a conflict"
    assert len(mock.requests) <= 6


def test_zone_that_refuses_every_name_is_not_listed_for_each(mock: Mock) -> None:
    outcome = run(mock, Sync(wished := wish(labels(10), ONE)), READ_TOKEN)
    assert (len(outcome.refused), len(writes(mock))) == (10, 11)
    assert len(mock.requests) <= 11 + 4
    mock.requests.clear()
    run(mock, Sync(wished, outcome.refused), READ_TOKEN)
    assert len(writes(mock)) == 10


@pytest.mark.parametrize("mock", ["desec"], indirect=True)
def test_name_that_was_refused_before_does_not_split_a_failover(mock: Mock) -> None:
    mock.refused_names = {"app0"}
    refused = run(mock, Sync(wish(labels(10), ONE, TWO))).refused
    mock.requests.clear()
    assert run(mock, Sync(wish(labels(10), ONE), refused)).refused == refused
    assert (mock.values("app9", "A"), len(writes(mock))) == ({ONE}, 2)


def test_short_retry_after_is_awaited(mock: Mock) -> None:
    def fault(request: Request) -> tuple[int, dict[str, str]] | None:
        return (429, {"Retry-After": "40"}) if writes(mock) == [request] else None

    mock.fault = fault
    outcome = run(mock, Sync(wish("a", ONE)))
    assert (outcome.error, outcome.errors, mock.values("a", "A")) == ("", {}, {ONE})
    assert writes(mock)[1].at - writes(mock)[0].at >= 40


@pytest.mark.parametrize(
    ("status", "header", "tries", "wait"),
    [
        (429, "300", 1, 300),
        (429, "9" * 400, 1, 86400),
        (429, "soon", 3, 60),
        (503, "20", 1, 20),
        (502, "", 1, 0),
    ],
    ids=range(5),
)
def test_rate_limit_or_outage_ends_the_call_without_a_try_for_each_name(
    mock: Mock, status: int, header: str, tries: int, wait: int
) -> None:
    mock.fault = lambda r: None if r.method == "GET" else (status, {"Retry-After": header})
    outcome = run(mock, Sync(wish("a b c", ONE)))
    assert f"status {status}" in outcome.error
    assert (len(writes(mock)), outcome.retry_after) == (tries, wait)


@pytest.mark.slow
@pytest.mark.parametrize("mock", ["digitalocean"], indirect=True)
async def test_child_process_is_ended_only_when_it_makes_no_progress(
    mock: Mock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(outside, "_SILENT_SECONDS", 7.0)
    access = Access(zone=ZONE, provider="digitalocean", server=mock.url, credential=TOKEN)
    mock.fault = lambda _: time.sleep(1)
    outcome = await outside.DnsOutside().call(access, Sync(wish("a b", ONE, TWO)))
    assert (outcome.error, len(outcome.published), len(mock.requests)) == ("", 2, 8)
    released = threading.Event()
    mock.fault = lambda _: (released.wait(30), None)[1]
    outcome = await outside.DnsOutside().call(access, Sync(wish("a b", ONE)))
    released.set()
    assert outcome.error.endswith("did not answer within 7 s")
