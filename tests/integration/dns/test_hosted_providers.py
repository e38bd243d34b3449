"""The providers' real libraries against mocks of their APIs. No test contacts a provider."""

import copy

import pytest
from msgspec.structs import replace

from manager.ingress.dns.zone_jobs import Sync
from manager.ingress.dns.zone_jobs import Test as CredentialTest
from tests.integration.dns.hosted_mocks import READ_TOKEN, ZONE, Hetzner, Mock
from tests.integration.dns.hosted_zones import (
    ONE,
    SIX,
    THEIRS,
    THREE,
    TWO,
    contents,
    mock_zone,  # noqa: F401 - a fixture
    run,
    wish,
)

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")  # octoDNS's, of itself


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


def test_texts_of_others_keep_their_spelling(mock: Mock) -> None:
    """Like octodns-cloudflare#147 and lego#763."""
    for text in ('"a=1; b"', '"one" "two"', r'"say \"hi\" \\ x"'):
        mock.add("_acme-challenge", "TXT", text)
    before = [row["value"] for row in mock.of("_acme-challenge", "TXT")]
    run(mock, Sync(plain := wish("*", ONE)))
    for challenges in ({"v": f"*.{ZONE}", "w": f"*.{ZONE}"}, {"w": f"*.{ZONE}"}, {}):
        assert not run(mock, Sync(replace(plain, challenges=challenges))).errors
        texts = [row["value"] for row in mock.of("_acme-challenge", "TXT")]
        added = [text.strip('"') for text in texts if text not in before]
        assert (set(texts) >= set(before), sorted(added)) == (True, list(challenges))


@pytest.mark.parametrize("mock", ["cloudflare", "digitalocean"], indirect=True)
@pytest.mark.parametrize("ttl", [1, 3600])
def test_one_record_with_another_ttl_is_corrected_once(mock: Mock, ttl: int) -> None:
    """Like octodns#1090, where Cloudflare's automatic TTL of 1 was rewritten for ever."""
    run(mock, Sync(wished := wish("www", ONE, TWO)))
    mock.of("www", "A")[1]["ttl"] = ttl
    mock.requests.clear()
    for _ in range(2):
        assert not run(mock, Sync(wished)).errors
    assert [row["ttl"] for row in mock.of("www", "A")] == [60, 60]
    assert len([request for request in mock.requests if request.method != "GET"]) == 1


def test_refused_name_has_the_providers_reason_and_holds_up_no_other(mock: Mock) -> None:
    """Like external-dns#3706, where Cloudflare's nested reason was not shown."""
    mock.refused_names = {"b"}
    outcome = run(mock, Sync(wish("a b c", ONE, SIX)))
    assert (outcome.refused, [*outcome.errors]) == ((f"b.{ZONE}",), [f"b.{ZONE}"])
    assert outcome.errors[f"b.{ZONE}"].endswith(": b is protected")
    assert mock.values("a", "A", "AAAA") == mock.values("c", "A", "AAAA") == {ONE, SIX}


def test_long_name_and_its_challenge_come_and_go(mock: Mock) -> None:
    before, domain = contents(mock), ".".join(["x" * 60] * 3 + [ZONE])
    challenged = replace(wish("*", ONE), challenges={"v" * 43: domain})
    assert run(mock, Sync(challenged)).challenges == ("v" * 43,)
    assert not run(mock, Sync(wish("*", is_removed=True))).errors
    assert contents(mock) == before


@pytest.mark.slow
@pytest.mark.parametrize("mock", ["hetzner"], indirect=True)
@pytest.mark.parametrize("locks_zone", [False, True])
def test_hetzner_waits_for_slow_actions_in_their_order(mock: Hetzner, locks_zone: bool) -> None:
    def check() -> None:
        listed = "".join(mock.values("_shoal", "TXT"))
        unlisted.extend(n for n in "ab" if mock.of(n, "A") and f"={n}.{ZONE}" not in listed)

    unlisted, mock.after_write = [], check
    mock.action_seconds, mock.locks_zone = 45, locks_zone
    outcome = run(mock, Sync(wish("a b blog", ONE, takes_over=True)))
    assert (outcome.error, outcome.errors, len(outcome.published)) == ("", {}, 3)
    assert not run(mock, Sync(wish("a b", is_removed=True))).errors
    assert not unlisted


@pytest.mark.parametrize("mock", ["hetzner"], indirect=True)
def test_hetzner_reports_an_action_that_fails_or_never_ends(mock: Hetzner) -> None:
    mock.failing_names = {"b"}
    outcome = run(mock, Sync(wish("a b c", ONE)))
    assert [*outcome.errors] == [f"b.{ZONE}"]
    assert "action failed: the zone is too large (action_failed)" in outcome.errors[f"b.{ZONE}"]
    assert mock.values("a", "A") == mock.values("c", "A") == {ONE}
    mock.action_seconds = 1e6
    assert "has not ended after 120 s" in run(mock, Sync(wish("a", TWO))).error
