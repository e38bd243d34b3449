"""A manager's memory on a simulated store, for tests that write and read both."""

import asyncio
import random
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager

from msgspec import json

from manager.store.commit import Commit, Outcome
from manager.store.election import Candidate
from manager.store.feed import Feed
from manager.store.keys import LEADER_KEY
from manager.store.kv import KV, Prefix, Put
from manager.store.memory import Memory
from shoal.model.changes import Change, Create, Group
from shoal.model.objects import StoredObject
from tests.doubles.seeded_ids import SeededIds
from tests.doubles.simulated_store import Faults, SimulatedEtcd


class ManagerStore:
    """The parts of one manager that use the store."""

    def __init__(self) -> None:
        self.etcd = SimulatedEtcd(random.Random(1), Faults())
        self.kv = self.etcd.client()
        self.memory = Memory()
        self.ids = SeededIds(1)
        self.commit = Commit(self.kv, self.memory, self.ids)
        self.feed = Feed(self.kv, self.memory, random.Random(2))

    async def write(self, *changes: Change) -> Outcome:
        """Write changes as one group, and wait until memory has them."""
        return await self.write_groups([Group(changes)])

    async def write_groups(self, groups: Sequence[Group]) -> Outcome:
        return await self.commit.write(groups)

    async def create(self, *objects: StoredObject) -> None:
        outcome = await self.write(*(Create(obj) for obj in objects))
        assert not outcome.conflicts

    async def keys(self, prefix: str = "shoal/") -> list[str]:
        """Return all keys except those of mutations."""
        found = await self.kv.range(Prefix(prefix.encode()))
        keys = [entry.key.decode() for entry in found.kvs]
        return [key for key in keys if not key.startswith("shoal/mutation/")]

    def fault_for(self, seconds: float, **faults: object) -> None:
        """Set faults that end after some seconds."""
        for name, value in faults.items():
            usual = getattr(Faults(), name)
            setattr(self.etcd.faults, name, value)
            loop = asyncio.get_running_loop()
            loop.call_later(seconds, setattr, self.etcd.faults, name, usual)


async def elect(kv: KV, manager: str) -> int:
    """Make a manager the leader. Return the epoch."""
    leader = json.encode(Candidate(manager, f"{manager}:2377"))
    return (await kv.txn((), (Put(LEADER_KEY, leader),))).revision


@asynccontextmanager
async def simulated_store() -> AsyncIterator[ManagerStore]:
    made = ManagerStore()
    async with asyncio.TaskGroup() as group:
        feeding = group.create_task(made.feed.run())
        await made.feed.ready()
        yield made
        feeding.cancel()
