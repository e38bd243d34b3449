"""The child process against a real Knot, in a zone with records of others."""

import os
from collections.abc import Iterator
from contextlib import closing
from ipaddress import IPv4Address

import pytest
from msgspec.structs import replace

from manager.ingress.dns.outside import DnsOutside
from manager.ingress.dns.program import carry_out
from manager.ingress.dns.settings import Access, parse_access
from manager.ingress.dns.zone_edits import Wish, WishedName
from manager.ingress.dns.zone_jobs import Job, Order, Outcome, Poll, Preview, Sync
from manager.ingress.dns.zone_jobs import Test as CredentialTest
from shoal.model.api.dns import ZoneRequest
from tests.servers.knot import ZONE, Knot

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")  # octoDNS's, of itself

ADDRESS = str(IPv4Address("127.64.0.0") + 2 * os.getpid())
ONE, TWO, SIX = "203.0.113.1", "203.0.113.2", "2001:db8::1"
WILDCARD = f"*.{ZONE}"


@pytest.fixture
def knot() -> Iterator[Knot]:
    with closing(Knot(ADDRESS)) as started:
        started.start()
        yield started


def access(knot: Knot, key: str = "") -> Access:
    key = key or knot.key_file.read_text()
    return parse_access(
        ZoneRequest(zone=ZONE, provider="rfc2136", server=f" {knot.server} ", credential=key)
    )


def run(knot: Knot, job: Job, key: str = "") -> Outcome:
    return carry_out(Order(access(knot, key), job))


def wish(*names: str, addresses: tuple[str, ...] = (ONE, TWO), **fields: bool) -> Wish:
    wished = tuple(WishedName(name=name, addresses=addresses, **fields) for name in names)
    return Wish(zone=ZONE, cluster="ours", incarnation=1, names=wished)


async def test_child_process_adds_changes_and_removes_only_its_own_records(knot: Knot) -> None:
    before, outside = knot.records(), DnsOutside()
    added = await outside.call(access(knot), Sync(wish(ZONE, WILDCARD, addresses=(ONE, SIX))))
    assert added.published == {ZONE: (ONE, SIX), WILDCARD: (ONE, SIX)}
    assert added.name_servers == (knot.server,)
    assert (knot.ask(f"a.{ZONE}"), knot.ask(ZONE, "AAAA")) == ({ONE}, {SIX})
    assert f"@ 60 A {ONE}" in knot.records()

    assert not run(knot, Sync(wish(ZONE, WILDCARD))).errors
    assert (knot.ask(ZONE), knot.ask(ZONE, "AAAA")) == ({ONE, TWO}, set())
    assert run(knot, Sync(wish(ZONE, WILDCARD, is_removed=True))).published == {}
    assert knot.records() == before


def test_credential_test_needs_both_rights_and_changes_nothing(knot: Knot) -> None:
    serial = knot.ask(ZONE, "SOA")
    assert not run(knot, CredentialTest()).error
    assert "cannot change" in run(knot, CredentialTest(), f"reader:{knot.secret}").error
    wrong = run(knot, CredentialTest(), "shoal:c2VjcmV0c2VjcmV0").error
    assert "cannot read" in wrong
    assert "c2VjcmV0" not in wrong
    assert knot.ask(ZONE, "SOA") == serial


@pytest.mark.parametrize(
    ("label", "reason"),
    [
        ("old", "Shoal did not write (A 198.51.100.7, AAAA 2001:db8::7)"),
        ("blog", "Shoal did not write (CNAME pages.example.org.)"),
        ("theirs", "belongs to the cluster another"),
        ("www.child", "child.example.com is delegated"),
        ("locked", "cannot change example.com"),
    ],
)
def test_refused_name_is_unchanged_and_holds_up_no_other(
    knot: Knot, label: str, reason: str
) -> None:
    before, name = knot.records(), f"{label}.{ZONE}"
    outcome = run(knot, Sync(wish(name, f"new.{ZONE}")), f"limited:{knot.secret}")
    assert reason in outcome.errors[name]
    assert outcome.published == {f"new.{ZONE}": (ONE, TWO)}
    run(knot, Sync(wish(name, f"new.{ZONE}", is_removed=True)))
    assert knot.records() == before


def test_take_over_replaces_addresses_and_aliases_but_no_other_type(knot: Knot) -> None:
    names = [f"{label}.{ZONE}" for label in ("old", "blog", "theirs")]
    taking, text = wish(*names, takes_over=True), knot.ask(names[0], "TXT")
    shown = run(knot, Preview(taking)).present
    assert shown[names[1]] == (f"blog.{ZONE}. 3600 CNAME pages.example.org.",)
    assert knot.ask(names[0]) == {"198.51.100.7"}
    assert not run(knot, Sync(taking)).errors
    assert [knot.ask(name) for name in names] == [{ONE, TWO}] * 3
    assert (knot.ask(names[0], "AAAA"), knot.ask(names[0], "TXT")) == (set(), text)
    assert not any("another" in entry for entry in knot.ask(f"_shoal.{ZONE}", "TXT"))


def test_challenges_hide_no_name_and_leave_nothing(knot: Knot) -> None:
    plain = wish(WILDCARD)
    run(knot, Sync(plain))
    before = knot.records()
    challenges = {"first": WILDCARD, "second": f"a.b.{ZONE}"}
    outcome = run(knot, Sync(replace(plain, challenges=challenges)))
    assert (outcome.challenges, outcome.errors) == (("first", "second"), {})
    assert knot.ask(f"_acme-challenge.{ZONE}", "TXT") == {'"first"', '"of another client"'}
    for label in ("a.b", "b", "c.b", "c.a.b", "d"):
        assert knot.ask(f"{label}.{ZONE}") == {ONE, TWO}, label
    poll = Poll(f"_acme-challenge.a.b.{ZONE}", "second", outcome.name_servers)
    assert run(knot, poll) == Outcome(confirmed=(knot.server,))
    run(knot, Sync(plain))
    assert knot.records() == before


def test_server_that_is_down_is_an_error(knot: Knot) -> None:
    found = access(knot)
    knot.close()
    error = carry_out(Order(found, Sync(wish(ZONE)))).error
    assert error.startswith(f"cannot read {ZONE} at {knot.server}: ")
