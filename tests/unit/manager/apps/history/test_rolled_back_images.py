"""A deploy does not bring back an image that a user has rolled back."""

import asyncio

import pytest

from manager.apps.commands.deployer import Deployer
from manager.apps.commands.fixes import Fixes
from manager.apps.commands.version_recorder import VersionRecorder
from manager.apps.services.spec_entries import with_container
from manager.automation.outdated_images.check import check_apps, saving
from manager.automation.outdated_images.report import image_statuses
from manager.cluster_objects.services import ServiceUpdate
from manager.orchestration.updates.rolled_back_images import KEPT_PER_TAG, rejecting
from shoal.model.api.apps.canaries import CanaryOptions
from shoal.model.apps.updates import RolledBackImages
from shoal.model.changes import Delete
from shoal.model.defaults import image_of
from shoal.model.errors import FailedPrecondition
from shoal.model.objects import TaskStatus
from shoal.model.states import TaskState
from tests.unit.manager.apps.app_cluster import APP, AppCluster, content_of, project, simulated
from tests.unit.manager.apps.canary_cluster import CanaryCluster, web, with_canaries
from tests.unit.manager.apps.history.test_edit_records import docker_writes
from tests.unit.manager.apps.test_updates import MIGRATED, contents, update

WEB = project(web="web")


async def take_bad_image(shop: AppCluster, document: dict = WEB, **options) -> None:
    await shop.deploy(document, **options)
    shop.moved = {"web": "bad"}
    assert (await shop.deploy(document, **options)).changed


async def docker_rollback(shop: AppCluster) -> None:
    service = shop.service("web")
    request = ServiceUpdate(spec=service.spec, version=service.version, rollback="previous")
    await VersionRecorder(shop.manager.operations, shop.manager.clock).update(
        service.id, request
    )
    await asyncio.sleep(30)


async def dashboard_rollback(shop: AppCluster) -> None:
    operations, clock = shop.manager.operations, shop.manager.clock
    deployer = Deployer(operations, clock, shop.answer)
    await Fixes(operations, clock, deployer, [shop.service("web")]).roll_back()
    await asyncio.sleep(30)


each_rollback = pytest.mark.parametrize(
    "roll_back", [AppCluster.rollback, docker_rollback, dashboard_rollback]
)


@each_rollback
def test_deploy_keeps_the_running_image_until_the_tag_moves(roll_back) -> None:
    @simulated
    async def run(shop: AppCluster) -> None:
        shop.platforms = [{"architecture": "amd64", "os": "linux"}]
        await take_bad_image(shop)
        await roll_back(shop)
        tasks = shop.running("web")
        assert (await shop.deploy(WEB, confirmed=())).succeeded
        assert (contents(shop, "web"), shop.running("web")) == (["web"], tasks)
        assert "run `shoal update shop/web`" in shop.notices
        shop.moved = {"web": "fixed"}
        await shop.deploy(WEB)
        assert contents(shop, "web") == ["fixed"]

    run()


@each_rollback
def test_update_of_the_service_ends_the_rejection(roll_back) -> None:
    @simulated
    async def run(shop: AppCluster) -> None:
        await take_bad_image(shop)
        await roll_back(shop)
        await update(shop, "web")
        assert "rolled back before" in shop.notices
        await shop.deploy(WEB)
        assert contents(shop, "web") == ["bad"]
        assert not shop.memory.all_keyed(RolledBackImages)

    run()


@each_rollback
def test_second_rollback_returns_to_the_image_for_good(roll_back) -> None:
    @simulated
    async def run(shop: AppCluster) -> None:
        await take_bad_image(shop)
        await roll_back(shop)
        await roll_back(shop)
        await shop.deploy(WEB)
        assert contents(shop, "web") == ["bad"]
        assert "rolled back" not in shop.notices

    run()


@each_rollback
def test_rollback_of_an_unfinished_update_rejects_its_image(roll_back) -> None:
    @simulated
    async def run(shop: AppCluster) -> None:
        await shop.deploy(WEB)
        shop.moved = {"web": "slow"}
        deploy = shop.start(shop.deploy(WEB))
        await asyncio.sleep(5)
        await roll_back(shop)
        await deploy
        await shop.deploy(WEB)
        assert contents(shop, "web") == ["web"]

    run()


@simulated
async def test_rollback_of_an_older_manager_lasts_until_the_app_is_removed(
    shop: AppCluster,
) -> None:
    await take_bad_image(shop)
    await shop.rollback()
    await shop.manager.write(Delete(shop.memory.keyed(RolledBackImages, APP)))
    for number in range(12):
        await shop.deploy(project(web={"image": "web", "environment": {"N": str(number)}}))
    assert 3 not in shop.versions()
    assert contents(shop, "web") == ["web"]
    await shop.remover.remove()
    await asyncio.sleep(5)
    assert not shop.memory.all_keyed(RolledBackImages)


@simulated
async def test_record_keeps_few_images_and_only_of_used_tags(shop: AppCluster) -> None:
    await shop.deploy(WEB)
    images = (f"{name}:latest@sha256:{n:064}" for n in range(30) for name in ("web", "gone"))
    await shop.manager.write(*rejecting(shop.memory, APP, images))
    await asyncio.sleep(1)
    assert len(shop.memory.keyed(RolledBackImages, APP).images) == KEPT_PER_TAG


@simulated
async def test_new_and_renamed_services_get_the_kept_image(shop: AppCluster) -> None:
    shop.completes_jobs = True
    await take_bad_image(shop)
    await shop.rollback()
    side = {"image": "web", "network_mode": "service:site"}
    document = project(migrate="web", site=MIGRATED | {"image": "web"}, side=side)
    for _ in range(2):
        assert (await shop.deploy(document, remove_orphans=True)).succeeded
        assert contents(shop, "migrate", "site", "side") == ["web"] * 3
    await update(shop, "site")
    await shop.deploy(document)
    assert contents(shop, "migrate", "site", "side") == ["bad", "bad", "web"]


@simulated
async def test_changed_digest_or_tag_is_obeyed(shop: AppCluster) -> None:
    await take_bad_image(shop)
    for image in (image_of(shop.service("web").spec), "web:2", "web:2"):
        await shop.rollback()
        await shop.deploy(project(web=image))
        assert contents(shop, "web") == ["bad"]
    assert "gets the image of web:2 that was rolled back before" in shop.notices


@simulated
async def test_built_image_is_deployed_again(shop: AppCluster) -> None:
    document = project(web={"image": "web", "build": {"context": "."}}, worker="web")
    await take_bad_image(shop, document, images={"web": "web"})
    await shop.rollback()
    await shop.deploy(document, images={"web": "web"})
    assert contents(shop, "web", "worker") == ["bad", "bad"]
    assert "rolled back" not in shop.notices


@simulated
async def test_failed_deploy_is_retried_until_the_user_rolls_it_back(shop: AppCluster) -> None:
    document = project(web={"image": "web", "pull_policy": "always"}, api="api")
    await shop.deploy(document)
    shop.moved = {"web": "crash", "api": "new"}
    for _ in range(2):
        assert not (await shop.deploy(document)).succeeded
    await shop.rollback()
    assert (await shop.deploy(document)).succeeded
    assert contents(shop, "web", "api") == ["web", "api"]


@with_canaries
async def test_aborted_canary_is_rejected_but_a_superseded_one_is_not(cluster: CanaryCluster):
    shop, document = cluster.shop, project(web=web("web"))
    await shop.deploy(document)
    shop.moved = {"web": "new"}
    await shop.deploy(document, canary=CanaryOptions(share=10))
    shop.moved = {"web": "bad"}
    await shop.deploy(document, canary=CanaryOptions(share=10))
    await cluster.decide("abort")
    await shop.deploy(document)
    assert contents(shop, "web") == ["web"]
    shop.moved = {"web": "new"}
    await shop.deploy(document)
    assert contents(shop, "web") == ["new"]


@simulated
async def test_outdated_marks_the_digest_that_was_rolled_back(shop: AppCluster) -> None:
    await take_bad_image(shop)
    await shop.rollback()
    for content, is_rejected in (("bad", True), ("fixed", False)):
        shop.moved = {"web": content}
        checks = await check_apps(shop.manager.operations, shop.answer, [APP], fresh=True)
        await shop.manager.write(*saving(shop.memory, checks, shop.manager.clock.now()))
        (image,) = image_statuses(shop.memory, [APP])
        assert image.tag_moved
        assert image.rejected == ("rolled back" in image.note) == is_rejected


@simulated
async def test_data_upgrade_asks_only_for_the_image_of_postgres(shop: AppCluster) -> None:
    document = project(web="web", db="postgres")
    await shop.deploy(document)
    shop.moved = {"web": "bad", "postgres": "next"}
    await shop.deploy(document)
    await shop.rollback()
    await shop.deploy(document, upgrade_data=True)
    assert contents(shop, "web", "db") == ["web", "next"]


async def set_hotfix(shop: AppCluster) -> None:
    await docker_writes(shop, with_container(shop.service("web").spec, image="web:debug"))


async def remove_service(shop: AppCluster) -> None:
    await shop.deploy(project(api="api"), remove_orphans=True)


@pytest.mark.parametrize("interrupt", [set_hotfix, remove_service])
def test_unchanged_tag_returns_to_its_last_deployed_image(interrupt) -> None:
    @simulated
    async def run(shop: AppCluster) -> None:
        await take_bad_image(shop)
        await shop.rollback()
        await interrupt(shop)
        await shop.deploy(WEB)
        assert contents(shop, "web") == ["web"]
        assert "service web keeps the last deployed image" in shop.notices

    run()


@simulated
async def test_return_to_a_tag_is_no_downgrade_to_its_old_image(shop: AppCluster) -> None:
    await take_bad_image(shop)
    await shop.rollback()
    await shop.deploy(project(web="other:2"))
    await shop.deploy(WEB)
    assert contents(shop, "web") == ["bad"]
    assert "rolled back before" in shop.notices


@simulated
async def test_service_does_not_inherit_another_rolled_back_image(shop: AppCluster) -> None:
    await take_bad_image(shop, project(web="web", worker="web"))
    await docker_rollback(shop)
    shop.moved = {"web": "worse"}
    await update(shop, "web")
    await docker_rollback(shop)
    await shop.deploy(project(web="web", worker="web", new="web"))
    assert contents(shop, "web", "worker", "new") == ["web", "bad", "web"]


def stored_contents(shop: AppCluster) -> list[str]:
    records = shop.memory.all_keyed(RolledBackImages)
    return [content_of(image) for record in records for image in record.images]


def fail_next_task(shop: AppCluster) -> None:
    faults = [TaskStatus(state=TaskState.FAILED, err="task: non-zero exit (1)")]
    shop.start_fault = lambda _: faults.pop() if faults else None


@simulated
async def test_record_outlasts_a_failed_update_to_its_image(shop: AppCluster) -> None:
    await take_bad_image(shop)
    await shop.rollback()
    fail_next_task(shop)
    assert not (await update(shop, "web")).succeeded
    assert stored_contents(shop) == ["bad"]


@simulated
async def test_record_of_a_failed_rollback_has_only_changed_images(shop: AppCluster) -> None:
    await take_bad_image(shop, project(web="web", api="api"))
    fail_next_task(shop)
    assert not (await shop.rollback()).succeeded
    assert stored_contents(shop) == ["bad"]


@with_canaries
async def test_record_of_an_abort_has_only_changed_images(cluster: CanaryCluster) -> None:
    shop, document = cluster.shop, project(web=web("web"), api="api")
    await shop.deploy(document)
    shop.moved = {"web": "bad"}
    await shop.deploy(document, canary=CanaryOptions(share=10))
    await cluster.decide("abort")
    assert stored_contents(shop) == ["bad"]


@simulated
async def test_record_ignores_a_stack_deploy_of_an_earlier_image(shop: AppCluster) -> None:
    await take_bad_image(shop)
    await docker_writes(shop, shop.service("web").previous_spec, is_stack=True)
    assert (contents(shop, "web"), stored_contents(shop)) == (["web"], [])


@simulated
async def test_update_keeps_a_hotfix_that_a_rollback_has_restored(shop: AppCluster) -> None:
    await shop.deploy(WEB)
    for digit in "12":
        image = f"web:latest@sha256:{digit * 64}"
        await docker_writes(shop, with_container(shop.service("web").spec, image=image))
    await docker_rollback(shop)
    with pytest.raises(FailedPrecondition, match="set outside the Compose file"):
        await update(shop, "web")


@simulated
async def test_failed_deploy_is_retried_after_a_rollback_without_changes(shop: AppCluster):
    await shop.deploy(WEB)
    shop.moved = {"web": "new"}
    fail_next_task(shop)
    assert not (await shop.deploy(WEB)).succeeded
    assert not (await shop.rollback()).changed
    await shop.deploy(WEB)
    assert contents(shop, "web") == ["new"]
