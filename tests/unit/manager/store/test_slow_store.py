"""A store that needs longer than one attempt for every request still gets work done."""

import asyncio
import random

import pytest

from manager.store.election import Candidate, Election
from manager.store.kv import Put
from manager.store.mutation import Mutations
from manager.store.read_barrier import ReadBarrier
from shoal.model.errors import Unavailable
from tests.doubles.patience import FixedPatience
from tests.doubles.seeded_ids import SeededIds
from tests.doubles.simulated_store import Faults, SimulatedEtcd
from tests.polling import any_result, until
from tests.unit.manager.store.test_election import running

pytestmark = pytest.mark.looptime


@pytest.fixture
def etcd() -> SimulatedEtcd:
    return SimulatedEtcd(random.Random(1), Faults(request=(1.5, 1.5)))


async def test_write_succeeds(etcd: SimulatedEtcd) -> None:
    mutations = Mutations(etcd.client(), SeededIds(1))
    await until(
        lambda: mutations.txn((), (Put(b"key", b"value"),)),
        any_result,
        seconds=60,
        ignoring=Unavailable,
    )
    assert etcd.state.range(b"key").kvs[0].version == 1


async def test_read_barrier_passes(etcd: SimulatedEtcd) -> None:
    barrier = ReadBarrier(etcd.client(), lambda _: asyncio.sleep(0))
    assert (
        await until(barrier.wait, any_result, seconds=60, ignoring=Unavailable)
        == etcd.state.revision
    )


async def test_only_manager_is_elected(etcd: SimulatedEtcd) -> None:
    patience, leads = FixedPatience(), asyncio.Event()
    patience.is_sole = True

    async def lead(_epoch: int) -> None:
        leads.set()
        await asyncio.Event().wait()

    election = Election(etcd.client(), Candidate("m1", "m1"), random.Random(1), patience)
    async with running(election, lead), asyncio.timeout(60):
        await leads.wait()
        assert election.epoch
