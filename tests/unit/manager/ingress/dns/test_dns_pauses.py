"""How often the leader calls a failing zone's provider, and how fast a failover still is."""

import asyncio

import pytest

from manager.ingress.dns import pauses
from manager.ingress.dns.zone_edits import Edit, RecordSet
from manager.ingress.dns.zone_jobs import ProviderFailed, ProviderUnavailable
from tests.unit.manager.ingress.dns.dns_cluster import WILDCARD, ZONE, dns_cluster, ips

pytestmark = pytest.mark.looptime

HOUR, DAY = 3600, 24 * 3600


async def test_conflict_is_checked_every_ten_minutes_and_delays_no_failover() -> None:
    async with dns_cluster() as cluster:
        cluster.zone.sets[WILDCARD, "CNAME"] = RecordSet(WILDCARD, "CNAME", ("example.org.",))
        await asyncio.sleep(600)
        calls = cluster.provider.calls
        await asyncio.sleep(1200)
        assert (cluster.status(WILDCARD).state, cluster.provider.calls) == (
            "failing",
            calls + 2,
        )
        await cluster.set_up(3, is_up=False)
        assert await cluster.after(2) == ips(1, 2)


@pytest.mark.slow
async def test_pauses_lengthen_until_a_failover_needs_the_provider() -> None:
    async with dns_cluster() as cluster:
        cluster.zone.error = "status 502"
        await asyncio.sleep(2 * HOUR)
        calls = cluster.provider.calls
        await asyncio.sleep(1200)
        assert cluster.provider.calls == calls + 2
        await cluster.set_up(3, is_up=False)
        await asyncio.sleep(2)
        cluster.zone.error = ""
        assert await cluster.after(5) == ips(1, 2)


@pytest.mark.parametrize("is_reconnected", [False, True])
async def test_retry_after_holds_back_a_failover_but_not_an_admin(is_reconnected: bool) -> None:
    def throttle(_: Edit) -> None:
        raise ProviderUnavailable("status 429", retry_after=300)

    async with dns_cluster(4) as cluster:
        cluster.zone.before_edit = throttle
        await cluster.set_up(4, is_up=False)
        await asyncio.sleep(2)
        calls, cluster.zone.before_edit = cluster.provider.calls, lambda _: None
        await cluster.move(3, "203.0.113.30")
        await asyncio.sleep(55)
        assert "429" in cluster.problems()[0].reason
        await asyncio.sleep(0 if is_reconnected else 240)
        assert cluster.provider.calls == calls
        if is_reconnected:
            await cluster.connect()
        assert ips(1, 2) <= await cluster.after(6) <= ips(1, 2, 30)


@pytest.mark.slow
async def test_names_that_desec_refuses_leave_writes_for_a_failover() -> None:
    def refuse(edit: Edit) -> None:
        if any("name=no" in entry for entry in edit.added):
            refusals.append(edit)
            raise ProviderFailed("status 403")

    async with dns_cluster() as cluster:
        await cluster.connect("desec")
        refusals, cluster.zone.before_edit, cluster.zone.is_atomic = [], refuse, True
        await cluster.add(*(f"no{number}.{ZONE}" for number in range(3)))
        await asyncio.sleep(60)
        refusals.clear()
        await asyncio.sleep(HOUR)
        assert len(refusals) == 3
        await cluster.set_up(3, is_up=False)
        assert await cluster.after(2) == ips(1, 2)


@pytest.mark.parametrize("zones", [1, 7, 50])
@pytest.mark.parametrize("refused", [None, 0, 1, 50], ids=lambda n: f"refused={n}")
def test_day_at_desec_stays_within_its_limits(zones: int, refused: int | None) -> None:
    """All zones work (None), cannot be read (0), or have names that deSEC refuses."""
    now, calls = 0.0, 0
    while now < DAY:
        calls += 1
        if refused is None:
            now += pauses.usual_pause("desec", zones)
        else:
            now += pauses.retry_pause(
                "desec", zones, failures=calls, failing_seconds=now, refused_again=refused
            )
    writes = refused or 0
    assert calls * writes <= 150
    if zones * writes < 1000:  # else one call for each zone is too much already
        assert zones * calls * (3 + writes if writes else 2) <= 1700


def test_only_desec_zones_share_a_daily_limit() -> None:
    assert pauses.usual_pause("desec", 3) == pauses.usual_pause("cloudflare", 50) == 600


async def test_failover_ends_a_slow_call_that_still_writes_the_failed_node() -> None:
    async with dns_cluster() as cluster:
        cluster.provider.seconds = 200
        await cluster.admin.pause((), is_paused=False)  # starts a call
        await asyncio.sleep(30)
        cluster.provider.seconds = 1
        await cluster.set_up(3, is_up=False)
        assert await cluster.after(2) == ips(1, 2)
