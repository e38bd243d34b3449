"""Objects created at the same time share a transaction; each caller gets its own result."""

import asyncio

import pytest
from typing_extensions import override

from manager.store import kv
from manager.store.commit import Commit
from manager.store.group_commit import GroupCommit
from shoal.common.random_values import SystemIds
from shoal.model.changes import Create, Delete, Group
from shoal.model.errors import Unavailable
from shoal.model.spec.service import ServiceSpec
from tests.builders import make_service
from tests.doubles.simulated_store import SimulatedKV
from tests.unit.manager.api.manager_api import Manager, running_manager

pytestmark = pytest.mark.looptime


class Counting(SimulatedKV):
    """Counts transactions, each of which takes a while."""

    sent = 0

    @override
    async def txn(
        self,
        compares: tuple[kv.Compare, ...],
        success: tuple[kv.Op, ...],
        failure: tuple[kv.Op, ...] = (),
    ) -> kv.TxnResult:
        self.sent += 1
        await asyncio.sleep(0.1)
        return await super().txn(compares, success, failure)


def creation(name: str, of: str = "") -> Group:
    return Group((Create(make_service(name, ServiceSpec(name=of or name))),))


def together(made: Manager) -> tuple[Counting, GroupCommit]:
    store = Counting(made.etcd)
    return store, GroupCommit(Commit(store, made.memory, SystemIds()))


async def test_callers_during_a_write_share_the_next_transaction() -> None:
    async with running_manager() as made:
        store, commit = together(made)
        async with asyncio.TaskGroup() as group:
            for number in range(20):
                group.create_task(commit.commit(creation(f"s{number}")))
        assert store.sent == 2
        await made.barrier.wait()
        assert len(list(made.memory.services())) == 20


async def test_only_the_conflicting_caller_gets_a_conflict() -> None:
    async with running_manager() as made:
        _, commit = together(made)
        names = {"a": "a", "b": "same", "c": "c", "d": "same", "e": "e"}
        async with asyncio.TaskGroup() as group:
            group.create_task(commit.commit(creation("first")))
            await asyncio.sleep(0)
            tasks = {
                identity: group.create_task(commit.commit(creation(identity, name)))
                for identity, name in names.items()
            }
        conflicts = {identity for identity, task in tasks.items() if task.result().conflicts}
        assert conflicts == {"d"}
        await made.barrier.wait()
        assert {service.id for service in made.memory.services()} == {
            "first",
            "a",
            "b",
            "c",
            "e",
        }


async def test_removal_gets_its_own_transaction() -> None:
    async with running_manager() as made:
        store, commit = together(made)
        await commit.commit(creation("old"))
        await made.barrier.wait()
        (old,) = made.memory.services()
        async with asyncio.TaskGroup() as group:
            group.create_task(commit.commit(creation("new")))
            group.create_task(commit.commit(Group((Delete(old),))))
        assert store.sent == 3


async def test_batch_of_a_cancelled_caller_is_not_resent() -> None:
    async with running_manager() as made:
        store, commit = together(made)
        async with asyncio.TaskGroup() as group:
            group.create_task(commit.commit(creation("before")))
            await asyncio.sleep(0)
            first = group.create_task(commit.commit(creation("a")))
            group.create_task(_refused(commit, creation("b")))
            await asyncio.sleep(0.15)
            first.cancel()
        assert store.sent == 2


async def _refused(commit: GroupCommit, group: Group) -> None:
    with pytest.raises(Unavailable):
        await commit.commit(group)
