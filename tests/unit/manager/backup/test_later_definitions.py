"""A recreated cluster gets the apps that were deployed or changed after its backup."""

import asyncio
from contextlib import asynccontextmanager
from functools import partial

import pytest

from manager.api.backups.recreation import RecreationHandlers
from manager.apps.verdict.policy import RECOVERY
from manager.apps.verdict.watcher import Watcher
from manager.backup.cluster_restore import separation
from manager.backup.recreation.later_definitions import LaterDefinitions
from manager.backup.recreation.recreation_report import recreation_status
from manager.backup.recreation.recreation_steps import record_in
from manager.backup.volumes.storages import Storages
from manager.state.keyed_kinds import KINDS, Owner
from manager.state.view import adopted_volumes, is_stopped
from manager.store.tables import Tables
from shoal.model.api.volume_backups import RestoreState
from shoal.model.apps.lifecycle import ServiceStop
from shoal.model.backups.recreation import (
    LaterApps,
    LaterDefinition,
    LostDataRequest,
    Recreation,
    RecreationProgress,
    StartRequest,
)
from shoal.model.backups.take_over import PendingTakeOver
from shoal.model.backups.volume_backups import VolumeSchedule
from shoal.model.changes import Create
from shoal.model.cluster_backups import BackupSchedule
from shoal.model.errors import FailedPrecondition, InvalidArgument, NotFound
from shoal.model.objects import Config, Network, Secret
from shoal.model.spec.secrets_and_configs import PayloadSpec
from shoal.model.volumes.locations import AnonymousVolumes, VolumeClaim
from tests.unit.manager.backup.defined_apps import (
    FILES,
    SHOP,
    WEB,
    back_up_shop,
    defined_apps,
    with_place,
)
from tests.unit.manager.backup.test_recreation import apply

_OF_CLUSTER = (BackupSchedule, VolumeSchedule, Recreation, RecreationProgress, PendingTakeOver)
_KINDS = [k.record for k in KINDS if k.owner in (Owner.APP, Owner.SERVICE, Owner.VOLUME)]
WITH_QUEUE = SHOP.replace("volumes: {db", "volumes: {jobs: {}, db").replace(
    "services:", "services:\n  queue: {image: shop-queue, volumes: [jobs:/jobs]}"
)


def contents(view) -> list:
    keyed = (o for kind in dict.fromkeys((*_OF_CLUSTER, *_KINDS)) for o in view.all_keyed(kind))
    return [*keyed, *view.networks(), *view.secrets(), *view.configs(), *view.services()]


async def cluster_backup(old):
    await asyncio.sleep(60)
    view, taken = old.memory, (Tables(), Tables())
    for item in (view.cluster(), *view.nodes(), *view.tasks(), *contents(view)):
        for copy in taken:
            copy.put(item)
    taken_at = old.apps.now()
    await asyncio.sleep(60)
    return *taken, taken_at


class Recreated:
    def __init__(self, new) -> None:
        self.new, self.view, manager = new, new.memory, new.apps.manager
        self.handlers = RecreationHandlers(manager.backend)
        storages = Storages(self.view, manager.sealer, new.place.opened)
        parts = (manager.operations, manager.clock, new.shop.deployer, storages, new.images)
        self.definitions = LaterDefinitions(*parts)

    async def finish(self) -> None:
        """Restore the volumes and start the services, as the command does."""
        call = self.new.apps.call
        begun = await call(self.handlers.restore, LostDataRequest(app="shop"))
        assert not begun.left_out
        if begun.restore is not None:
            assert (await self.new.apps.restored()).state == RestoreState.DONE
        await call(self.handlers.start, StartRequest())
        await asyncio.sleep(60)
        judge = partial(Watcher(self.view, RECOVERY).look, now=self.new.apps.now())
        status = recreation_status(self.view, "id", record_in(self.view), (), judge, {})
        assert (status.obstacles, status.awaited_data) == ((), ())
        assert all(service.is_ready for service in status.services)


@asynccontextmanager
async def recreated(place, taken, at=None):
    backup, view, taken_at = taken
    async with defined_apps(place) as new:
        for _ in range(1000):  # both clusters draw their IDs from one seed
            new.apps.manager.operations.ids.new()
        record = separation.record_of("mark", taken_at, at, new.apps.now())
        for step in separation.steps(backup, record):
            apply(view, step(view))
        present = {item.id for item in contents(new.memory)}
        items = [item for item in contents(view) if item.id not in present]
        shared = [i for i in items if isinstance(i, Network | Secret | Config)]
        for batch in filter(None, (shared, [item for item in items if item not in shared])):
            await new.apps.manager.write(*map(Create, batch))
        yield Recreated(new)


async def lose_changed_shop(place):
    async with defined_apps(place) as old:
        await old.shop.set(REMOVED="later")
        await back_up_shop(old)
        taken, before_change = await cluster_backup(old), old.apps.now()
        await asyncio.sleep(1)
        await old.shop.set(PASSWORD="later")
        await old.shop.unset("REMOVED")
        await old.deploy(WITH_QUEUE, FILES, shop_jobs="queued", shop_db="later rows")
        await old.back_up()
    return taken, before_change


@with_place
async def test_changed_app_starts_only_with_its_newer_definition_and_its_data(place) -> None:
    async with recreated(place, (await lose_changed_shop(place))[0]) as cluster:
        new, started = cluster.new, []
        new.apps.cluster.start_fault = lambda _: started.append(
            sorted(new.apps.disks.contents.values())
        )
        assert await cluster.definitions.find() == LaterApps(changed=("shop",))
        assert (await cluster.definitions.bring_back("shop")).defined_at
        await asyncio.sleep(60)
        assert not started
        await cluster.finish()

        assert started == [["later rows", "photos", "queued"]] * 3
        assert new.shop.env("db")["PASSWORD"] == "later"
        assert new.shop.secrets("web")["token"] == b"t0ken"
        assert "REMOVED" not in await new.shop.listed()
        assert await cluster.definitions.find() == LaterApps()
        assert not (await cluster.definitions.bring_back("shop")).defined_at
        assert not (await new.shop.deploy(WITH_QUEUE, FILES)).changed


@pytest.mark.slow
@with_place
async def test_nothing_newer_than_the_time_is_used(place) -> None:
    async with recreated(place, *await lose_changed_shop(place)) as cluster:
        assert await cluster.definitions.find() == LaterApps()
        assert not (await cluster.definitions.bring_back("shop")).defined_at
        await cluster.finish()
        assert cluster.new.shop.env("db")["PASSWORD"] == "hunter2"
        assert cluster.new.apps.content("shop_db") == "rows"


@pytest.mark.slow
@with_place
async def test_app_that_already_runs_is_named_and_not_replaced(place) -> None:
    async with recreated(place, (await lose_changed_shop(place))[0]) as cluster:
        await cluster.finish()
        before = {service.id for service in cluster.view.services()}
        for _ in range(2):  # a repeated command fails too
            (obstacle,) = (await cluster.definitions.bring_back("shop")).obstacles
            assert "already in use" in obstacle
        assert {service.id for service in cluster.view.services()} == before
        await cluster.new.deploy(WITH_QUEUE.replace("hello", "newest"), FILES)
        assert await cluster.definitions.bring_back("shop") == LaterDefinition()


@pytest.mark.slow
@with_place
async def test_service_that_once_had_a_volume_waits_for_the_newer_definition(place) -> None:
    async with defined_apps(place) as old:
        await back_up_shop(old)
        without_files = SHOP.replace("    volumes: [files:/files]\n", "")
        await old.deploy(without_files, FILES)
        taken = await cluster_backup(old)
        await old.deploy(without_files.replace("hello", "later"), FILES)
        await old.back_up()
    async with recreated(place, taken) as cluster:
        await asyncio.sleep(60)
        assert (await cluster.definitions.bring_back("shop")).defined_at
        await cluster.finish()


@pytest.mark.slow
@with_place
async def test_deploy_from_the_project_makes_a_damaged_definition_needless(place) -> None:
    async with recreated(place, (await lose_changed_shop(place))[0]) as cluster:
        (repository,) = place.apps.values()
        for key, (snapshot, _) in repository.saved.items():
            if snapshot.tags["kind"] == "definition":
                repository.saved[key] = snapshot, b"damaged"
        with pytest.raises(FailedPrecondition, match="damaged"):
            await cluster.definitions.bring_back("shop")
        await cluster.finish()
        await cluster.new.deploy(WITH_QUEUE, FILES)
        assert await cluster.definitions.bring_back("shop") == LaterDefinition()


@pytest.mark.slow
@with_place
async def test_interrupted_replacement_is_continued(place) -> None:
    async with recreated(place, (await lose_changed_shop(place))[0]) as cluster:
        for is_far_enough in (
            lambda: not cluster.view.services_of_app("shop"),
            lambda: cluster.view.services_of_app("shop"),
        ):
            async with asyncio.TaskGroup() as group:
                request = group.create_task(cluster.definitions.bring_back("shop"))
                stop = cluster.view.listen(
                    lambda *_, r=request, f=is_far_enough: f() and r.cancel()
                )
            assert request.cancelled()
            stop()
            assert await cluster.definitions.find() != LaterApps()
        assert (await cluster.definitions.bring_back("shop")).defined_at
        await cluster.finish()
        assert cluster.new.apps.content("shop_jobs") == "queued"


@pytest.mark.slow
@with_place
async def test_definition_without_its_images_leaves_the_app_as_it_is(place) -> None:
    async with recreated(place, (await lose_changed_shop(place))[0]) as cluster:
        (repository,) = place.apps.values()
        await repository.forget(
            [s for s in await repository.snapshots() if s.tags["kind"] == "images"]
        )
        with pytest.raises(NotFound, match="lacks the image"):
            await cluster.definitions.bring_back("shop")
        assert len(cluster.view.services_of_app("shop")) == 2


@pytest.mark.slow
@with_place
async def test_refused_definition_leaves_the_app_as_it_is(place) -> None:
    secret = PayloadSpec(name="k", data=b"of somebody else")
    async with defined_apps(place) as old:
        await old.shop.set(KEPT="yes")
        await back_up_shop(old)
        taken = await cluster_backup(old)
        await old.apps.manager.operations.payloads.create_secret(secret)
        later = SHOP.replace("[key]", "[key, k]").replace("{key:", "{k: {external: true}, key:")
        await old.deploy(later, {"key.txt": "another"})
        await old.shop.set_secret("web", token=b"changed", added=b"new")
        await old.back_up()
    async with recreated(place, taken) as cluster:
        before = {service.id for service in cluster.view.services_of_app("shop")}
        with pytest.raises(InvalidArgument, match="has no secret k"):
            await cluster.definitions.bring_back("shop")
        assert {service.id for service in cluster.view.services_of_app("shop")} == before
        assert "KEPT" in await cluster.new.shop.listed()
        await cluster.new.apps.manager.operations.payloads.create_secret(secret)
        assert (await cluster.definitions.bring_back("shop")).defined_at
        await cluster.finish()
        mounted = cluster.new.shop.secrets("web")
        assert [mounted[n] for n in ("key", "token", "added")] == [
            b"another",
            b"changed",
            b"new",
        ]


@with_place
async def test_first_definition_that_changes_nothing_replaces_nothing(place) -> None:
    async with defined_apps(place) as old:
        await old.apps.schedule("other")
        await old.deploy(WEB)
        taken = await cluster_backup(old)
        await old.schedule()
    async with recreated(place, taken) as cluster:
        assert await cluster.definitions.find() == LaterApps()


@pytest.mark.slow
@with_place
async def test_service_that_a_user_had_stopped_stays_stopped(place) -> None:
    taken, _ = await lose_changed_shop(place)
    web = taken[0].service_named("shop_web")
    for view in taken[:2]:
        view.put(ServiceStop(id=ServiceStop.id_for(web.id), spec_version=web.spec_version))
    async with recreated(place, taken) as cluster:
        await cluster.definitions.bring_back("shop")
        await cluster.finish()
        stopped = [s.spec.name for s in cluster.view.services() if is_stopped(cluster.view, s)]
        assert stopped == ["shop_web"]


@with_place
async def test_later_app_gets_its_replicas_global_and_anonymous_volumes(place) -> None:
    compose = """
services:
  cache: {image: redis}
  pair:
    image: app
    volumes: [pair:/d]
    deploy: {replicas: 2, placement: {max_replicas_per_node: 1}}
  agent: {image: app, volumes: [state:/s], deploy: {mode: global}}
volumes: {pair: {}, state: {}}
"""
    async with defined_apps(place) as old:
        await old.schedule()
        taken = await cluster_backup(old)
        await old.deploy(compose)
        disks, node = old.apps.disks, next(iter(old.memory.nodes()))
        for claim in old.memory.all_keyed(VolumeClaim):
            await disks.put(claim.node_id, claim.volume, f"slot {claim.slot}")
        for one in old.memory.nodes():
            await disks.put(one.id, "shop_state", f"of {one.name}")
        key = AnonymousVolumes.id_for(old.memory.service_named("shop_cache").id)
        kept = AnonymousVolumes(id=key, node_id=node.id, hostname=node.name, names={"/c": "0a"})
        await old.apps.manager.write(Create(kept))
        await disks.put(node.id, "0a", "cached")
        await old.back_up()
        before = dict(disks.contents)
    async with recreated(place, taken) as cluster:
        assert await cluster.definitions.find() == LaterApps(apps=("shop",))
        await cluster.definitions.bring_back("shop")
        await cluster.finish()
        after = cluster.new.apps.disks.contents
        assert sorted(after.values()) == sorted(before.values())
        assert all(after[key] == before[key] for key in before if key[1] == "shop_state")
        adopted = adopted_volumes(cluster.view, cluster.view.service_named("shop_cache"))
        assert after[adopted.node_id, adopted.names["/c"]] == "cached"
        for claim in cluster.view.all_keyed(VolumeClaim, "shop_pair"):
            assert after[claim.node_id, "shop_pair"] == f"slot {claim.slot}"
