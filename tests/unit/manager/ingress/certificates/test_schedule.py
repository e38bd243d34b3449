"""Which CA signs a domain, when it is renewed, and its status in the list."""

from datetime import timedelta

import pytest
from msgspec.structs import replace

from manager.ingress.certificates.acme_client import parse_retry_after
from manager.ingress.certificates.inventory import Inventory, certificate_id
from manager.ingress.certificates.names import why_not_acme
from manager.ingress.certificates.schedule import plan
from manager.ingress.certificates.status import statuses
from manager.store.tables import Tables
from shoal.model.changes import Delete, Update
from shoal.model.git.reviews import ReviewApp
from shoal.model.ingress.api import IngressSpec
from shoal.model.ingress.certificates import Certificate, CertificateOrder, Source
from shoal.model.objects import EPOCH, StoredObject
from tests.builders import START
from tests.unit.manager.ingress.certificates.builders import ingress_on, routed

NAME, DIRECTORY, DAY = "shop.example.com", "https://ca.test/dir", timedelta(days=1)
PUBLIC, PRIVATE = IngressSpec(email="ops@example.com"), IngressSpec(acme_directory=DIRECTORY)


def certificate(source: Source, name: str = NAME, days: int = 90) -> Certificate:
    return Certificate(
        id=certificate_id(source, [name]),
        updated_at=START,
        source=source,
        names=(name,),
        chain="",
        sealed_key=b"",
        not_before=START,
        not_after=START + days * DAY,
        directory=DIRECTORY if source is Source.ACME else "",
    )


def inventory(*objects: StoredObject, directory: str = DIRECTORY, **more: str) -> Inventory:
    tables = Tables()
    for stored in (*ingress_on(acme_directory=directory, **more), *objects):
        tables.put(stored)
    return Inventory(tables)


@pytest.mark.parametrize(
    ("name", "spec", "reason"),
    [
        ("my-example.com", PUBLIC, ""),
        ("db.internal", PRIVATE, ""),
        ("my-example.com", IngressSpec(), "--email"),
        ("*.my-example.com", PUBLIC, "--dns-hook"),
        ("10.0.0.1", PRIVATE, "IP addresses"),
        ("app.localhost", PRIVATE, "no public authority"),
        *((name, PUBLIC, "no public authority") for name in (NAME, "nas", "a.home.arpa")),
    ],
)
def test_acme_is_used_only_for_eligible_domains(
    name: str, spec: IngressSpec, reason: str
) -> None:
    found = why_not_acme(name, spec)
    assert reason in found if reason else not found


@pytest.mark.parametrize(
    ("source", "days", "due"),
    [(Source.ACME, 90, 60), (Source.ACME, 6, 4), (Source.OWN, 365, 358)],
)
def test_renewal_is_ordered_before_expiry(source: Source, days: int, due: int) -> None:
    state = inventory(routed(NAME), certificate(source, days=days))
    early = plan(state, START)
    assert (early.order, early.sign, early.wake_at) == ((), (), START + due * DAY)
    assert plan(state, START + due * DAY).order == (NAME,)


def test_cluster_certificate_is_renewed_until_acme_replaces_it() -> None:
    stand_in = certificate(Source.CLUSTER)
    state = inventory(routed(NAME), stand_in)
    assert statuses(state, START)[0].state == "pending"
    assert [plan(state, START + n * DAY).sign for n in (59, 60)] == [(), (NAME,)]
    state = inventory(routed(NAME), stand_in, certificate(Source.ACME))
    assert plan(state, START).changes == (Delete(stand_in),)


def test_new_acme_directory_is_used_while_old_certificate_serves() -> None:
    state = inventory(routed(NAME), certificate(Source.ACME), directory="https://b.test/dir")
    assert (plan(state, START).order, plan(state, START).sign) == ((NAME,), ())


def test_a_wildcard_covers_one_label() -> None:
    services = map(routed, (NAME, f"a.{NAME}", "example.com"))
    state = inventory(*services, certificate(Source.OWN, "*.example.com"))
    assert plan(state, START).order == (f"a.{NAME}", "example.com")


def test_review_apps_share_a_wildcard_if_the_cluster_can_order_one() -> None:
    names = ("a.review.test", "b.review.test")
    review = ReviewApp(id=ReviewApp.id_for("a"), app="shop", name="a", domain="review.test")
    objects = (review, *map(routed, names))
    assert plan(inventory(*objects), START).order == names
    assert plan(inventory(*objects, dns_hook="/hook"), START).order == ("*.review.test",)


def test_an_unused_certificate_is_kept_until_it_expires_and_not_renewed() -> None:
    unused = certificate(Source.ACME)
    expired = replace(unused, expired=True)
    late = plan(inventory(unused), START + 89 * DAY)
    assert (late.changes, late.order) == ((), ())
    assert statuses(inventory(unused), START)[0].state == "unused"
    assert plan(inventory(unused), unused.not_after).changes == (Update(expired),)
    assert plan(inventory(expired), unused.not_after).changes == (Delete(expired),)


def test_backoff_outlives_removed_app() -> None:
    order = CertificateOrder(
        id=CertificateOrder.id_for(NAME), name=NAME, directory=DIRECTORY, retry_after=START
    )
    assert plan(inventory(order), START).changes == ()
    assert plan(inventory(order), START + DAY).changes == (Delete(order),)


def test_own_certificate_expiry_is_reported_before_and_after() -> None:
    own = certificate(Source.OWN)
    (row,) = statuses(inventory(routed(NAME), own, directory=""), START + 70 * DAY)
    assert row.message == f"it expires on {own.not_after:%F}: add a new one before then"
    objects = routed(NAME), replace(own, expired=True)
    assert plan(inventory(*objects), own.not_after).sign == (NAME,)
    (row,) = statuses(inventory(*objects, certificate(Source.CLUSTER)), own.not_after)
    assert (row.state, row.source) == ("expired", Source.CLUSTER)


def test_clock_running_ahead_causes_no_repeated_orders() -> None:
    now = START + 400 * DAY
    fresh = replace(certificate(Source.ACME), updated_at=now, expired=True)
    found = plan(inventory(routed(NAME), fresh), now)
    assert (found.order, found.changes) == ((), ())


def test_effects_of_wrong_clock_are_undone() -> None:
    valid = certificate(Source.ACME)
    assert plan(inventory(replace(valid, expired=True)), START).changes == (Update(valid),)
    state = inventory(routed(NAME), replace(valid, updated_at=START + 400 * DAY))
    assert plan(state, START + 60 * DAY).order == (NAME,)
    state = inventory(routed(NAME), certificate(Source.CLUSTER))
    assert plan(state, START - DAY).sign == (NAME,)


def test_backoff_from_wrong_clock_does_not_block_renewal() -> None:
    then, identity = START + 400 * DAY, CertificateOrder.id_for(NAME)
    order = CertificateOrder(
        id=identity, updated_at=then, name=NAME, directory=DIRECTORY, retry_at=then
    )
    state = inventory(routed(NAME), certificate(Source.ACME), order)
    assert plan(state, START + 60 * DAY).changes == (Delete(order),)
    assert Delete(order) not in plan(state, then - timedelta(hours=1)).changes


def test_retry_after_is_parsed_as_seconds_or_date() -> None:
    tomorrow = START + DAY
    for header in ("86400", f"{tomorrow:%a, %d %b %Y %T} GMT", tomorrow.ctime()):
        assert parse_retry_after(header, START) == tomorrow
    assert parse_retry_after("9" * 400, START) == START + 7 * DAY
    assert {parse_retry_after(header, START) for header in ("", "soon", "-1")} == {EPOCH}
