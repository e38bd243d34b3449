"""The leader orders certificates over DNS-01 in a real Knot, which Pebble asks."""

import os
from collections.abc import AsyncIterator, Iterator
from contextlib import closing
from ipaddress import IPv4Address
from pathlib import Path

import pytest
from aiohttp.test_utils import RawTestServer

from manager.cluster_objects.ingress.dns_zones import DnsZones
from manager.ingress.certificates.inventory import Inventory
from manager.ingress.dns.program import carry_out
from manager.ingress.dns.settings import Access, parse_access
from manager.ingress.dns.zone_jobs import Job, Order, Outcome
from manager.store import keys
from manager.store.codec import encode
from manager.store.kv import Put
from shoal.model.api.dns import NamesRequest, ZoneRequest
from shoal.model.ingress.dns_records import DnsZoneState
from shoal.model.objects import NodeSession, Task
from tests.integration.certificates.leader import HTTP_PORT, Leader
from tests.servers.acme_server import ORDERS, Pebble
from tests.servers.knot import ZONE, Knot
from tests.unit.manager.api.manager_api import HOSTNAMES, ME, running_manager
from tests.unit.manager.ingress.certificates.builders import ingress_on, routed

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore::DeprecationWarning")]

ADDRESS = str(IPv4Address("127.64.0.0") + 2 * os.getpid())
WILDCARD, DEEP = f"*.{ZONE}", f"a.b.{ZONE}"


@pytest.fixture
def knot() -> Iterator[Knot]:
    with closing(Knot(ADDRESS)) as started:
        started.start()
        yield started


@pytest.fixture
def pebble(knot: Knot, tmp_path: Path) -> Iterator[Pebble]:
    with closing(Pebble(tmp_path, ADDRESS, ADDRESS, HTTP_PORT)) as started:
        started.start(knot.server)
        yield started


@pytest.fixture
async def leader(knot: Knot, pebble: Pebble) -> AsyncIterator[Leader]:
    """The wildcard has been added. Each write must leave the names below it their address."""
    async with running_manager() as manager:
        leader, hidden = Leader(manager), []

        async def call(access: Access, job: Job) -> Outcome:
            outcome = carry_out(Order(access, job))
            if outcome.published:
                hidden.extend(n for n in (DEEP, f"c.b.{ZONE}") if knot.ask(n) != {ADDRESS})
            return outcome

        leader.dns.call = call
        on = ingress_on(
            *HOSTNAMES, acme_directory=pebble.directory, acme_ca=pebble.ca_file.read_text()
        )
        await manager.create(*on)
        puts = [
            (keys.session_key(node), NodeSession(manager=ME, session="s")) for node in HOSTNAMES
        ]
        puts += [
            (keys.status_key(task.id), task.status) for task in on if isinstance(task, Task)
        ]
        await manager.kv.txn((), [Put(key.encode(), encode(value)) for key, value in puts])
        for node in HOSTNAMES:
            await leader.move_host(node, ADDRESS)
        admin, key = zones(leader), knot.key_file.read_text()
        request = ZoneRequest(zone=ZONE, provider="rfc2136", server=knot.server, credential=key)
        await admin.connect(parse_access(request))
        await admin.add(NamesRequest(names=(WILDCARD,)))
        async with RawTestServer(leader.answer, host=ADDRESS, port=HTTP_PORT):
            yield leader
        assert not hidden


def zones(leader: Leader) -> DnsZones:
    manager = leader.manager
    writer = manager.operations.writer
    return DnsZones(writer, leader.memory, leader.dns, manager.sealer, leader.clock)


async def cleaned_up(leader: Leader) -> None:
    await leader.until(lambda: not leader.memory.keyed(DnsZoneState, ZONE).challenges)


async def test_wildcard_is_issued_without_a_route_and_serves_later_apps(
    leader: Leader, knot: Knot, pebble: Pebble
) -> None:
    async with leader.leading():
        await leader.issued(WILDCARD)
        await cleaned_up(leader)
        await leader.manager.create(routed(f"shop.{ZONE}"), routed(DEEP))
        for name in (f"shop.{ZONE}", DEEP):
            await leader.issued(name)
    assert pebble.count(ORDERS) == 2
    assert knot.ask(f"_acme-challenge.{ZONE}", "TXT") == {'"of another client"'}


async def test_name_that_the_authority_cannot_reach_keeps_its_address_during_dns_01(
    leader: Leader, knot: Knot
) -> None:
    leader.hides_from_authority = True
    async with leader.leading():
        await leader.issued(WILDCARD)
        await cleaned_up(leader)
        before = knot.records()
        await leader.manager.create(routed(DEEP))
        await leader.issued(DEEP)
        await cleaned_up(leader)
    assert knot.records() == before


async def test_failing_wildcard_holds_up_no_app_and_a_pause_is_explained(
    leader: Leader, knot: Knot
) -> None:
    knot.replace("_acme-challenge", "TXT")
    knot.replace("_acme-challenge", "CNAME", "elsewhere.example.org.")
    async with leader.leading():
        await leader.failed(WILDCARD)
        assert "leads to another zone" in leader.status(WILDCARD).message
        await leader.manager.create(routed(f"shop.{ZONE}"))
        await leader.issued(f"shop.{ZONE}")
        await zones(leader).pause((), is_paused=True)
    assert Inventory(leader.memory).ordered_as(WILDCARD) is None
    assert "paused until `shoal dns resume`" in leader.status(WILDCARD).message
