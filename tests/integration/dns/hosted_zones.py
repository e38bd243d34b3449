"""Runs the child process's jobs against a mock, in a zone that has records of others."""

from collections.abc import Iterator

import pytest

from manager.ingress.dns.program import carry_out
from manager.ingress.dns.settings import Access
from manager.ingress.dns.zone_edits import Wish, WishedName
from manager.ingress.dns.zone_jobs import Job, Order, Outcome
from tests.integration.dns.hosted_mocks import MOCKS, TOKEN, ZONE, Mock, MockTimer, serving

ONE, TWO, THREE, SIX = "203.0.113.1", "203.0.113.2", "203.0.113.3", "2001:db8::1"
THEIRS = f"name=theirs.{ZONE} cluster=another incarnation=1"


@pytest.fixture(params=MOCKS, name="mock")
def mock_zone(
    request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Mock]:
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    with serving(MOCKS[request.param]()) as served:
        served.add("", "NS", "ns.invalid.")
        served.add("", "MX", "not what a parser expects")
        served.add("", "TXT", '"v=spf1 -all; x"')
        served.add("old", "A", ONE)
        served.add("blog", "CNAME", "pages.example.org.")
        served.add("theirs", "A", "198.51.100.9")
        served.add("_shoal", "TXT", f'"{THEIRS}"')
        yield served


def run(mock: Mock, job: Job, token: str = TOKEN, zone: str = ZONE) -> Outcome:
    provider = type(mock).__name__.lower()
    access = Access(zone=zone, provider=provider, server=mock.url, credential=token)
    return carry_out(Order(access, job), MockTimer(mock))


def wish(labels: str, *addresses: str, **fields: bool) -> Wish:
    names = (f"{label}.{ZONE}".removeprefix("@.") for label in labels.split())
    wished = tuple(WishedName(name=name, addresses=addresses, **fields) for name in names)
    return Wish(zone=ZONE, cluster="ours", incarnation=1, names=wished)


def contents(mock: Mock) -> set[tuple[str, str, str]]:
    return {(row["name"], row["type"], row["value"].strip('"')) for row in mock.rows.values()}
