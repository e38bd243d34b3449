import asyncio
from typing import override

import pytest

from manager.cluster_objects.store_writer import StoreWriter
from manager.store import kv
from manager.store.read_barrier import ReadBarrier
from shoal.common.random_values import SystemIds
from shoal.model.changes import Create, Group, Update
from shoal.model.errors import AlreadyExists, Unavailable
from shoal.model.ids import ServiceID
from shoal.model.spec.service import ServiceSpec
from shoal.model.spec.task import ContainerSpec, TaskSpec
from tests.builders import make_service
from tests.doubles.simulated_store import SimulatedKV
from tests.unit.manager.api.manager_api import Manager, running_manager

pytestmark = pytest.mark.looptime

SPEC = ServiceSpec(name="web", task_template=TaskSpec(container_spec=ContainerSpec(image="a")))


async def with_lease(made: Manager) -> None:
    """Write once, so that the lease for mutation keys exists before the test."""
    first = ServiceSpec(name="first", task_template=SPEC.task_template)
    await made.operations.services.create(first)


async def test_write_with_lost_response_is_confirmed_by_lookup() -> None:
    async with running_manager() as made:
        await with_lease(made)
        made.etcd.faults.lost_answer = 1.0
        identity = await made.operations.services.create(SPEC)
        made.etcd.faults.lost_answer = 0.0
        assert made.memory.service(identity) is not None
        with pytest.raises(AlreadyExists):
            await made.operations.services.create(SPEC)


async def test_lost_request_is_reported_as_unconfirmed() -> None:
    async with running_manager() as made:
        await with_lease(made)
        made.etcd.faults.lost_request = 1.0
        with pytest.raises(Unavailable, match="did not confirm"):
            await made.operations.services.create(SPEC)
        made.etcd.faults.lost_request = 0.0
        assert made.memory.service_named("web") is None


async def test_abandoned_write_is_retried() -> None:
    """The Raft leader dies with the request: the user waits a moment, and it succeeds."""
    async with running_manager() as made:
        await with_lease(made)
        loop = asyncio.get_running_loop()
        begun = loop.time()
        made.etcd.faults.lost_request = 1.0
        loop.call_later(2.0, setattr, made.etcd.faults, "lost_request", 0.0)
        identity = await made.operations.services.create(SPEC)
        assert loop.time() - begun < 2.5
        assert made.memory.service(identity) is not None


async def test_write_does_not_wait_for_hanging_response() -> None:
    """If etcd loses its Raft leader, it answers some requests after 6 to 7 s or never."""
    async with running_manager() as made:
        await with_lease(made)
        loop = asyncio.get_running_loop()
        begun = loop.time()
        made.etcd.faults.answer = (6.7, 6.7)
        loop.call_later(0.9, setattr, made.etcd.faults, "answer", (0.0, 0.0))
        identity = await made.operations.services.create(SPEC)
        assert loop.time() - begun < 1.5
        assert made.memory.service(identity) is not None


async def test_a_write_waits_while_the_only_member_restarts() -> None:
    async with running_manager() as made:
        store = made.etcd.client()
        barrier = ReadBarrier(store, made.memory.wait_for, lambda: True)
        writer = StoreWriter(store, made.memory, barrier, SystemIds())
        store.reachable = False
        asyncio.get_running_loop().call_later(2.0, setattr, store, "reachable", True)
        await writer.write(lambda: (Group((Create(make_service("s1")),)), None))
        assert made.memory.service(ServiceID("s1")) is not None


class Refusing(SimulatedKV):
    """A client whose transactions the store refuses."""

    @override
    async def txn(
        self,
        compares: tuple[kv.Compare, ...],
        success: tuple[kv.Op, ...],
        failure: tuple[kv.Op, ...] = (),
    ) -> kv.TxnResult:
        raise Unavailable("the store says: too many requests")


async def test_store_rejection_is_reported_to_the_caller() -> None:
    async with running_manager() as made:
        store = Refusing(made.etcd)
        writer = StoreWriter(store, made.memory, made.barrier, SystemIds())
        with pytest.raises(Unavailable, match="too many requests"):
            await writer.write(lambda: (Group((Create(make_service("s1")),)), None))


async def test_empty_change_is_not_written() -> None:
    async with running_manager() as made:
        writer = StoreWriter(Refusing(made.etcd), made.memory, made.barrier, SystemIds())
        assert await writer.write(lambda: (Group(()), "as it is")) == "as it is"


async def test_write_gives_up_after_repeated_conflicts() -> None:
    async with running_manager() as made:
        writer = StoreWriter(made.kv, made.memory, made.barrier, SystemIds())
        stale = make_service("s1", guard=999)
        with pytest.raises(Unavailable, match="change too often"):
            await writer.write(lambda: (Group((Update(stale),)), None))
