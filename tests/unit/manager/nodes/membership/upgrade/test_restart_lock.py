"""Managers restart one at a time, and not at the cost of the quorum."""

import asyncio
import random

import pytest

from manager.nodes.membership.upgrade.restart_lock import RestartTurn
from manager.store import keys
from manager.store.codec import encode
from manager.store.kv import Member, Put
from shoal.model.errors import Unavailable
from shoal.model.ids import NodeID
from shoal.model.objects import (
    EngineDescription,
    ManagerInfo,
    Node,
    NodeDescription,
    NodeReport,
)
from shoal.model.store_health import STORE_DOWN
from tests.doubles.simulated_store import Faults, SimulatedEtcd, SimulatedKV

pytestmark = pytest.mark.looptime


class Managers:
    """Managers whose names and addresses are their members' numbers."""

    def __init__(self) -> None:
        self.etcd = SimulatedEtcd(random.Random(1), Faults())
        self.down: set[str] = set()
        self.most_down = 0

    async def start(self, *numbers: int) -> Managers:
        for name in map(str, numbers):
            self.etcd.members[int(name)] = Member(int(name), name, ())
            node = Node(id=NodeID(name), manager=ManagerInfo(addr=name))
            record = Put(keys.object_key(node).encode(), encode(node))
            await self.etcd.client().txn(
                (), (record, Put(keys.session_key(name).encode(), b""))
            )
            self.down.discard(name)
        return self

    async def is_listening(self, address: str) -> bool:
        return address not in self.down

    async def restart(self, number: int, seconds: float = 5) -> None:
        turn = RestartTurn(SimulatedKV(self.etcd, number), self.is_listening, lambda _: None)
        async with asyncio.TaskGroup() as group, turn.taken():
            self.down.add(str(number))
            self.most_down = max(self.most_down, len(self.down))
            group.create_task(self._come_back(number, seconds))
            await turn.wait_for_host()

    async def _come_back(self, number: int, seconds: float) -> None:
        await asyncio.sleep(seconds)
        await self.start(number)


@pytest.mark.parametrize(("count", "seconds"), [(2, 150), (3, 5), (5, 5)])
async def test_simultaneous_restarts_are_serialized(count: int, seconds: float) -> None:
    numbers = range(1, count + 1)
    managers = await Managers().start(*numbers)
    async with asyncio.TaskGroup() as group:
        for number in numbers:
            group.create_task(managers.restart(number, seconds))
    assert (managers.most_down, managers.down) == (1, set())


@pytest.mark.slow
async def test_with_one_of_three_down_only_that_one_restarts() -> None:
    managers = await Managers().start(1, 2, 3)
    managers.down.add("3")
    with pytest.RaisesGroup(pytest.RaisesExc(Unavailable, match="are down: 3")):
        await managers.restart(1)
    async with asyncio.TaskGroup() as group:
        group.create_task(managers.restart(1))
        group.create_task(managers.restart(3))
    assert managers.most_down == 1


async def test_five_managers_allow_restart_with_one_down() -> None:
    managers = await Managers().start(1, 2, 3, 4, 5)
    managers.down.add("5")
    await managers.restart(1)
    assert managers.most_down == 2


async def test_restart_lock_of_dead_host_expires() -> None:
    managers = await Managers().start(1, 2, 3)
    kv = managers.etcd.client()
    await kv.txn((), (Put(keys.RESTARTING_KEY, b"2", (await kv.lease_grant(120)).id),))
    await managers.restart(1)
    assert not (await kv.range(keys.RESTARTING_KEY)).kvs


async def test_listening_manager_without_its_etcd_counts_as_down() -> None:
    managers = await Managers().start(1, 2, 3)
    described = NodeDescription(hostname="3", engine=EngineDescription(plugins=(STORE_DOWN,)))
    report = Put(keys.describe_key("3").encode(), encode(NodeReport(description=described)))
    await managers.etcd.client().txn((), (report,))
    with pytest.RaisesGroup(pytest.RaisesExc(Unavailable, match="are down: 3")):
        await managers.restart(1)
