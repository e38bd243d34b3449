"""Concurrent creations or removals share a transaction; each caller gets its own result."""

import asyncio
from typing import override

import pytest

from manager.store import kv
from manager.store.commit import Commit, Outcome
from manager.store.group_commit import GroupCommit
from shoal.common.random_values import SystemIds
from shoal.model.changes import Create, Delete, Group, Record, Update
from shoal.model.errors import Unavailable
from shoal.model.objects import Service
from shoal.model.sidecars import NamespaceOwners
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


async def test_removal_shares_no_transaction_with_a_creation() -> None:
    async with running_manager() as made:
        store, commit = together(made)
        await commit.commit(creation("old"))
        await made.barrier.wait()
        (old,) = made.memory.services()
        async with asyncio.TaskGroup() as group:
            group.create_task(commit.commit(creation("new")))
            group.create_task(commit.commit(Group((Delete(old),))))
        assert store.sent == 3


async def test_batch_of_a_cancelled_caller_is_written_once_for_the_others() -> None:
    async with running_manager() as made:
        store, commit = together(made)
        async with asyncio.TaskGroup() as group:
            group.create_task(commit.commit(creation("before")))
            await asyncio.sleep(0)
            first = group.create_task(commit.commit(creation("a")))
            other = group.create_task(commit.commit(creation("b")))
            await asyncio.sleep(0.15)
            first.cancel()
        assert (store.sent, other.result().conflicts) == (2, frozenset())
        await made.barrier.wait()
        assert made.memory.service_named("b") is not None


async def stored(made: Manager, commit: GroupCommit, count: int) -> list[Service]:
    await at_once(commit, *(creation(f"s{number}") for number in range(count)))
    await made.barrier.wait()
    return list(made.memory.services())


async def at_once(commit: GroupCommit, *groups: Group) -> list[Outcome]:
    """The first group's write is in flight while the others arrive."""
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(commit.commit(changes)) for changes in groups]
    return [task.result() for task in tasks]


def count_conflicts(outcomes: list[Outcome]) -> int:
    return sum(len(outcome.conflicts) for outcome in outcomes)


async def test_removals_during_a_write_share_the_next_transaction() -> None:
    async with running_manager() as made:
        store, commit = together(made)
        services = await stored(made, commit, 20)
        store.sent = 0
        outcomes = await at_once(commit, *(Group((Delete(service),)) for service in services))
        assert (store.sent, count_conflicts(outcomes)) == (2, 0)
        await made.barrier.wait()
        assert not list(made.memory.services())


async def test_only_the_removal_of_a_changed_object_conflicts() -> None:
    async with running_manager() as made:
        _, commit = together(made)
        services = await stored(made, commit, 5)
        await commit.commit(Group((Update(services[2]),)))
        outcomes = await at_once(commit, *(Group((Delete(service),)) for service in services))
        assert [len(outcome.conflicts) for outcome in outcomes] == [0, 0, 1, 0, 0]
        await made.barrier.wait()
        assert [service.id for service in made.memory.services()] == [services[2].id]


async def test_only_one_of_two_removals_of_an_object_succeeds() -> None:
    async with running_manager() as made:
        _, commit = together(made)
        first, twice = (Group((Delete(service),)) for service in await stored(made, commit, 2))
        assert count_conflicts(await at_once(commit, first, twice, twice)) == 1


async def test_only_one_of_two_creations_of_a_record_succeeds() -> None:
    async with running_manager() as made:
        _, commit = together(made)
        twice = Group((Create(NamespaceOwners(id=NamespaceOwners.id_for("t"), by_service={})),))
        assert count_conflicts(await at_once(commit, creation("first"), twice, twice)) == 1


async def test_removals_that_need_each_others_object_do_not_both_succeed() -> None:
    async with running_manager() as made:
        _, commit = together(made)
        first, a, b = await stored(made, commit, 3)
        outcomes = await at_once(
            commit,
            Group((Delete(first),)),
            Group((Delete(a),), unchanged_objects=(b.id,)),
            Group((Delete(b),), unchanged_objects=(a.id,)),
        )
        assert count_conflicts(outcomes) == 1


async def test_full_store_accepts_a_removal_beside_one_with_an_audit_entry() -> None:
    async with running_manager() as made:
        _, commit = together(made)
        first, audited, bare = await stored(made, commit, 3)
        made.etcd.files.full = {1}
        records = (Record(b"audit/1", b"{}"),)
        async with asyncio.TaskGroup() as group:
            group.create_task(commit.commit(Group((Delete(first),))))
            group.create_task(_refused(commit, Group((Delete(audited),), records=records)))
            group.create_task(commit.commit(Group((Delete(bare),))))
        await made.barrier.wait()
        assert list(made.memory.services()) == [audited]


async def test_group_of_a_caller_cancelled_while_waiting_is_never_written() -> None:
    async with running_manager() as made:
        _, commit = together(made)
        async with asyncio.TaskGroup() as group:
            group.create_task(commit.commit(creation("before")))
            waiting = group.create_task(commit.commit(creation("cancelled")))
            await asyncio.sleep(0.05)
            waiting.cancel()
        await commit.commit(creation("later"))
        await made.barrier.wait()
        assert [service.id for service in made.memory.services()] == ["before", "later"]


async def _refused(commit: GroupCommit, group: Group) -> None:
    with pytest.raises(Unavailable):
        await commit.commit(group)


async def test_caller_cancelled_as_its_batch_is_taken_ends_as_cancelled() -> None:
    async with running_manager() as made:
        _, commit = together(made)

        async def write_and_cancel() -> None:
            await commit.commit(creation("before"))
            last.cancel()  # it wakes after the next caller has taken the batch

        async with asyncio.TaskGroup() as group:
            group.create_task(write_and_cancel())
            other = group.create_task(commit.commit(creation("a")))
            last = group.create_task(commit.commit(creation("b")))
        assert last.cancelled()
        assert not other.result().conflicts
