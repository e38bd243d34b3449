"""New objects are rejected before the store is full; other writes continue."""

import asyncio

import pytest

from manager.cluster_objects.services import ServiceUpdate
from manager.cluster_objects.store_quota import StoreQuota, growth_of
from manager.store import kv
from manager.store.memory import Memory
from shoal.model.access.records import EndedSession
from shoal.model.api.volume_transfer import VolumeHold
from shoal.model.changes import Create, Group
from shoal.model.cluster_backups import LastBackup
from shoal.model.errors import ResourceExhausted
from shoal.model.objects import EPOCH, KeyedObject
from shoal.model.problems.store_usage import MIB, StoreUsage, within_disk
from shoal.model.spec.secrets_and_configs import PayloadSpec
from shoal.model.spec.service import Replicated, ServiceMode, ServiceSpec
from shoal.model.spec.task import ContainerSpec, TaskSpec
from tests.builders import make_service
from tests.unit.manager.api.manager_api import MANAGER2, Manager, running_manager

pytestmark = pytest.mark.looptime

CONFIG = 480_000


def config(name: str) -> PayloadSpec:
    return PayloadSpec(name=name, data=b"x" * CONFIG)


def service(replicas: int, *, label: str = "") -> ServiceSpec:
    return ServiceSpec(
        name="web",
        labels={"about": label} if label else {},
        mode=ServiceMode(replicated=Replicated(replicas=replicas)),
        task_template=TaskSpec(container_spec=ContainerSpec(image="a")),
    )


def changed(made: Manager, spec: ServiceSpec) -> ServiceUpdate:
    web = made.memory.service_named("web")
    assert web is not None
    return ServiceUpdate(spec=spec, version=web.version)


async def fill(made: Manager) -> int:
    """Create configs until one is refused. Return how many there are."""
    for number in range(100):
        try:
            await made.operations.payloads.create_config(config(f"c{number}"))
        except ResourceExhausted as refusal:
            sentence = str(refusal)
            assert f"config c{number} " in sentence
            assert "of 32.0 MiB" in sentence
            assert "docker config rm" in sentence
            return number
    raise AssertionError("nothing was refused")


async def test_full_store_rejects_new_objects_but_allows_small_updates() -> None:
    async with running_manager() as made:
        made.etcd.files.quota = 32 * MIB
        services, payloads = made.operations.services, made.operations.payloads
        await services.create(service(1))
        there = await fill(made)
        assert 0.75 < there * CONFIG * 4 / 3 / (32 * MIB) < 0.9
        assert not made.etcd.files.full
        await services.update(
            "web", changed(made, service(5))
        )  # small updates are still possible
        larger = changed(made, service(5, label="x" * 600_000))
        with pytest.raises(ResourceExhausted, match="service web"):
            await services.update("web", larger)
        await services.remove("web")
        await payloads.remove_config("c0")
        await payloads.create_config(config("instead"))  # its history does not count


async def test_replica_count_beyond_store_quota_is_rejected() -> None:
    """The leader would fill the store with them, and a full store has no leader."""
    async with running_manager() as made:
        made.etcd.files.quota = 32 * MIB
        services = made.operations.services
        with pytest.raises(ResourceExhausted, match="100000 tasks of service web"):
            await services.create(service(100_000))
        await services.create(service(1))
        with pytest.raises(ResourceExhausted, match="99999 tasks of service web"):
            await services.update("web", changed(made, service(100_000)))
        await services.update("web", changed(made, service(1000)))
        await fill(made)
        with pytest.raises(ResourceExhausted, match="500 tasks of service web"):
            await services.update("web", changed(made, service(1500)))
        await services.update("web", changed(made, service(1005)))
        await services.update("web", changed(made, service(2)))


async def test_concurrent_writes_share_one_fetch_of_the_usage() -> None:
    fetches = []

    class Store:
        async def usage(self) -> StoreUsage:
            fetches.append(None)
            await asyncio.sleep(0.01)
            return StoreUsage(quota=32 * MIB, file=MIB, data=MIB)

    async def write(name: str) -> None:
        async with quota.room_for(Group((Create(make_service(name, service(1))),))):
            pass

    quota = StoreQuota(Store(), Memory())
    async with asyncio.TaskGroup() as group:
        for number in range(8):
            group.create_task(write(f"s{number}"))
    assert len(fetches) == 1


async def test_deletes_work_while_etcd_is_out_of_space() -> None:
    async with running_manager() as made:
        await made.operations.services.create(service(1))
        made.etcd.files.full = {1}
        with pytest.raises(kv.NoSpace):
            await made.kv.txn((), (kv.Put(b"one", b""),))
        await made.operations.services.remove("web")
        assert made.memory.service_named("web") is None


async def test_a_full_disk_is_not_blamed_on_the_quota() -> None:
    async with running_manager() as made:
        made.etcd.files.quota = 32 * MIB
        made.memory.set_usage(MANAGER2, within_disk(await made.kv.usage(), free=0))
        with pytest.raises(ResourceExhausted, match="the disk of manager m2 is too full: free"):
            await made.operations.services.create(service(1))


@pytest.mark.parametrize(
    "record",
    [
        LastBackup(id=LastBackup.id_for("manual"), root_ca=""),
        VolumeHold(id=VolumeHold.id_for("a"), volumes=("data",), until=EPOCH),
        EndedSession(id=EndedSession.id_for("a"), expires=EPOCH),
    ],
    ids=lambda record: record.table,
)
def test_a_full_store_allows_a_backup_and_a_logout(record: KeyedObject) -> None:
    assert growth_of(Memory(), Group((Create(record),), "")) is None
