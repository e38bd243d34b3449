"""octoDNS's real providers against mocks of their APIs. No test contacts a provider."""

import copy
from collections.abc import Iterator

import pytest
from msgspec.structs import replace

from manager.ingress.dns.program import carry_out
from manager.ingress.dns.settings import Access
from manager.ingress.dns.zone_edits import Wish, WishedName
from manager.ingress.dns.zone_jobs import Job, Order, Outcome, Sync
from manager.ingress.dns.zone_jobs import Test as CredentialTest
from tests.integration.dns.hosted_mocks import MOCKS, READ_TOKEN, TOKEN, ZONE, Mock, serving

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")  # octoDNS's, of itself

ONE, TWO, THREE, SIX = "203.0.113.1", "203.0.113.2", "203.0.113.3", "2001:db8::1"
THEIRS = f"name=theirs.{ZONE} cluster=another incarnation=1"


@pytest.fixture(params=MOCKS)
def mock(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Mock]:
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
    return carry_out(Order(access, job))


def wish(labels: str, *addresses: str, **fields: bool) -> Wish:
    names = (f"{label}.{ZONE}".removeprefix("@.") for label in labels.split())
    wished = tuple(WishedName(name=name, addresses=addresses, **fields) for name in names)
    return Wish(zone=ZONE, cluster="ours", incarnation=1, names=wished)


def contents(mock: Mock) -> set[tuple[str, str, str]]:
    return {(row["name"], row["type"], row["value"].strip('"')) for row in mock.rows.values()}


def test_names_follow_the_addresses_and_are_never_empty(mock: Mock) -> None:
    before, labels = contents(mock), "@ * xn--bcher-kva"
    outcome = run(mock, Sync(wish(labels, ONE, TWO, SIX)))
    assert (outcome.error, outcome.errors) == ("", {})
    assert outcome.published[ZONE] == (ONE, TWO, SIX)
    assert {row["ttl"] for row in mock.of("*", "A")} == {outcome.ttl}
    assert outcome.ttl == (3600 if type(mock).__name__ == "Desec" else 60)
    assert outcome.name_servers == ("ns.invalid:53",)
    seen = []
    mock.after_write = lambda: seen.extend(mock.values(name, "A") for name in ("", "*"))
    for addresses in ((TWO,), (THREE,), (ONE, TWO, THREE)):
        assert not run(mock, Sync(wish(labels, *addresses))).errors
        assert mock.values("", "A", "AAAA") == mock.values("*", "A", "AAAA") == {*addresses}
    assert all(seen)
    assert not run(mock, Sync(wish(labels, is_removed=True))).errors
    assert contents(mock) == before


def test_records_of_others_need_a_take_over(mock: Mock) -> None:
    before = copy.deepcopy(mock.rows)
    assert len(run(mock, Sync(wish("old blog theirs", ONE, TWO))).errors) == 3
    assert mock.rows == before
    outcome = run(mock, Sync(wish("old blog", ONE, TWO, takes_over=True)))
    assert (outcome.error, outcome.errors) == ("", {})
    assert mock.values("old", "A") == mock.values("blog", "A", "CNAME") == {ONE, TWO}
    assert {row["ttl"] for row in mock.of("old", "A")} == {outcome.ttl}
    assert THEIRS in mock.values("_shoal", "TXT")


def test_challenge_joins_the_values_of_others(mock: Mock) -> None:
    mock.add("_acme-challenge", "TXT", '"other"')
    run(mock, Sync(plain := wish("*", ONE)))
    before = contents(mock)
    assert run(mock, Sync(replace(plain, challenges={"v": f"*.{ZONE}"}))).challenges == ("v",)
    assert mock.values("_acme-challenge", "TXT") == {"other", "v"}
    assert not run(mock, Sync(plain)).errors
    assert contents(mock) == before


def test_credential_test_refuses_weak_tokens_and_creates_no_zone(mock: Mock) -> None:
    before = contents(mock)
    assert not run(mock, CredentialTest()).error
    for token, verb in ((READ_TOKEN, "change"), ("wrong-token", "read")):
        error = run(mock, CredentialTest(), token).error
        assert error.startswith(f"cannot {verb} {ZONE}")
        assert token not in error
    assert "lists no zone example.net" in run(mock, CredentialTest(), zone="example.net").error
    assert contents(mock) == before


def test_failed_listing_is_not_taken_for_an_empty_zone(mock: Mock) -> None:
    before = contents(mock)
    paths = {"Cloudflare": "dns_records", "DigitalOcean": "records"}
    mock.broken_path = paths.get(type(mock).__name__, "rrsets")
    assert run(mock, Sync(wish("old", TWO))).error.startswith("cannot read")
    assert contents(mock) == before


@pytest.mark.parametrize("mock", ["cloudflare"], indirect=True)
def test_cloudflare_keeps_a_name_behind_its_proxy(mock: Mock) -> None:
    mock.add("shop", "A", THREE, 1, proxied=True, comment="ours")
    mock.add("www", "CNAME", "pages.example.org.", 1, proxied=True)
    assert not run(mock, Sync(wish("shop www", ONE, TWO, SIX, takes_over=True))).errors
    rows = [*mock.of("shop", "A", "AAAA"), *mock.of("www", "A", "AAAA")]
    assert [row["proxied"] for row in rows] == [True] * 6
    assert mock.of("shop", "A")[0]["comment"] == "ours"
    before = copy.deepcopy(mock.rows)
    assert not run(mock, Sync(wish("shop www", ONE, TWO, SIX))).errors
    assert mock.rows == before
