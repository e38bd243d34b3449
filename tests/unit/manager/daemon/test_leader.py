"""An unresponsive leader is replaced, and its successor knows for how long it was down."""

import asyncio
import random
from typing import override

import pytest
from msgspec import json

from manager.daemon.leader import ALONE_LIMIT, PROBE_LIMIT, PROBE_SECONDS, Leadership
from manager.store.election import Candidate
from manager.store.keys import LEADER_KEY
from manager.store.kv import Put
from manager.store.leader_lease import ALONE_TTL
from tests.doubles.patience import FixedPatience, etcd_of_three


class Hosts:
    """Tracks reachable managers, and each new leader with its predecessor's downtime."""

    def __init__(self) -> None:
        self.etcd = etcd_of_three()
        self.dead: set[str] = set()
        self.led: list[tuple[str, float]] = []
        self.leads = asyncio.Event()

    async def answers(self, address: str, *, seconds: float) -> bool:
        await asyncio.sleep(0.01)
        return address not in self.dead

    def manager(self, name: str) -> Leadership:
        async def lead(epoch: int, silence: float) -> None:
            assert epoch
            self.led.append((name, silence))
            self.leads.set()
            await asyncio.Event().wait()

        me = Candidate(name, name)
        return Leadership(
            self.etcd.client(), me, lead, self.answers, random.Random(name), FixedPatience()
        )


@pytest.mark.looptime
async def test_new_leader_knows_how_long_the_old_one_was_unresponsive() -> None:
    hosts = Hosts()
    async with asyncio.TaskGroup() as group:
        group.create_task(hosts.manager("m1").run(), name="m1")
        await hosts.leads.wait()
        group.create_task(hosts.manager("m2").run(), name="m2")
        await asyncio.sleep(5)
        hosts.leads.clear()
        died = asyncio.get_running_loop().time()
        hosts.dead.add("m1")
        await hosts.leads.wait()
        elapsed = asyncio.get_running_loop().time() - died
        (_, first), (name, silence) = hosts.led
        group.cancel()
    assert first == 0.0, "nobody led before"
    assert name == "m2"
    assert elapsed <= silence <= elapsed + PROBE_SECONDS + 0.02
    assert silence >= PROBE_LIMIT


@pytest.mark.looptime
async def test_one_missed_probe_does_not_depose_the_leader() -> None:
    class LossyHosts(Hosts):
        probes = 0

        @override
        async def answers(self, address: str, *, seconds: float) -> bool:
            self.probes += 1
            if self.probes % 5 == 0:  # as late as in a process that was stalled
                return await asyncio.sleep(2 * PROBE_LIMIT, False)
            return await super().answers(address, seconds=seconds)

    hosts = LossyHosts()
    async with asyncio.TaskGroup() as group:
        group.create_task(hosts.manager("m1").run(), name="m1")
        await hosts.leads.wait()
        group.create_task(hosts.manager("m2").run(), name="m2")
        await asyncio.sleep(20)
        group.cancel()
    assert hosts.probes > 20
    assert [name for name, _ in hosts.led] == ["m1"]


@pytest.mark.looptime
async def test_former_only_voter_that_hangs_with_its_long_lease_is_replaced() -> None:
    hosts = Hosts()
    value = json.encode(Candidate("m1", "m1", is_alone=True))
    lease = await hosts.etcd.client().lease_grant(ALONE_TTL)
    hosts.etcd.state.txn((), (Put(LEADER_KEY, value, lease.id),))
    async with asyncio.TaskGroup() as group:
        group.create_task(hosts.manager("m2").run(), name="m2")
        await asyncio.sleep(ALONE_LIMIT - 1)
        assert hosts.led == []
        await asyncio.sleep(2)
        assert [name for name, _ in hosts.led] == ["m2"]
        group.cancel()
