"""The store becomes full during a run; the cluster must still converge."""

import asyncio
from functools import partial
from typing import override

import pytest

from manager.orchestration.control_loop.table import TABLE
from manager.store.kv import DeleteRange, NoSpace, Prefix, Put
from shoal.model.errors import Unavailable
from tests.simulation.components import REAL
from tests.simulation.world import World, run_world

QUOTA = 8 << 20
HOARD = b"large/"


class FilledWorld(World):
    """Another client fills the store until etcd refuses writes, and deletes its data later."""

    was_full = False

    @override
    async def _turmoil(self) -> None:
        self.etcd.files.quota = QUOTA
        hoarding = self._group.create_task(self._hoard())
        await super()._turmoil()
        await hoarding

    async def _hoard(self) -> None:
        store = self.etcd.client()
        await asyncio.sleep(self._rng.uniform(1.0, 10.0))
        while not self.was_full:
            self.truth.say("the store fills up")
            try:
                number = self.etcd.state.revision
                await store.txn((), (Put(HOARD + b"%d" % number, b"x" * 300_000),))
            except NoSpace:
                self.was_full = True
            except Unavailable:
                await asyncio.sleep(0.5)
        await asyncio.sleep(self._rng.uniform(0.0, 8.0))
        while self.etcd.state.range(Prefix(HOARD), count_only=True).count:
            try:
                await store.txn((), (DeleteRange(Prefix(HOARD)),))
            except Unavailable:
                await asyncio.sleep(0.5)


@pytest.mark.slow
@pytest.mark.parametrize("number", range(4))
def test_temporarily_full_store_violates_no_invariant(number: int) -> None:
    world = run_world(partial(FilledWorld, number, TABLE, REAL))
    assert not world.truth.violations, "\n".join([*world.trace[-60:], *world.truth.violations])
    assert world.was_full
    assert not world.etcd.files.full
