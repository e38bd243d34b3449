"""A built site without a canary is rolled back if it answers only with errors."""

import asyncio

import pytest

from manager.store.codec import encode
from shoal.model.api.apps.canaries import CanaryOptions
from shoal.model.api.routes.shoal_routes import MOUNTED_DATABASES
from shoal.model.objects import ContainerStatus, TaskStatus
from shoal.model.states import TaskState
from tests.integration.compose.settings_app import SettingsApp
from tests.unit.manager.apps.app_cluster import AppCluster, after, simulated
from tests.unit.manager.apps.policies.test_first_starts import timed
from tests.unit.manager.apps.rollout.test_server_errors import serve, site
from tests.unit.manager.apps.rollout.test_stored_rollouts import changing_leaders, leave, stored

STOP_FIRST = {"volumes": [], "deploy": {"update_config": {"order": "stop-first"}}}


async def running_site(shop: AppCluster, databases: tuple | None = (), **more) -> None:
    """`databases` is what the nodes find in volumes; with None, they do not answer."""

    async def answer(node, path, headers):
        if path.startswith(MOUNTED_DATABASES.path(id="")) and databases is not None:
            return 200, encode(databases)
        return await shop.answer(node, path, headers)

    def started(task):
        container = ContainerStatus(container_id=f"c{task.id}")
        is_site = task.service_spec.name == "shop_web"
        return TaskStatus(state=TaskState.RUNNING, container=container) if is_site else None

    shop.start_fault = started
    shop.manager.outside.ask_agent = answer
    await serve(shop)
    assert (await shop.deploy(site("web", **more))).succeeded


def built(shop: AppCluster, document: dict, **options):
    return shop.deploy(
        document, images={"web": document["services"]["web"]["image"]}, **options
    )


@pytest.mark.parametrize(
    ("image", "more"),
    [
        ("500", {}),
        ("404", {}),
        ("310", {}),
        ("500", {"deploy": {"replicas": 2}}),
        ("500", STOP_FIRST),
    ],
    ids=["500", "404", "loop", "replicas", "stop-first"],
)
def test_broken_release_is_rolled_back_without_the_long_check(image, more) -> None:
    @simulated
    async def run(shop) -> None:
        await running_site(shop, **more)
        verdict, seconds = await timed(shop, built(shop, site(image, **more)))
        (failure,) = verdict.failures
        assert (failure.rolled_back, shop.images()["web"]) == (True, "web")
        assert f"https://shop.test: {image} x" in failure.message
        assert failure.outcome.startswith("web was rolled back")
        assert "--no-canary" in failure.outcome
        assert seconds < 25
        assert shop.versions() == {1: "deployed", 2: "failed"}
        assert "the app is at version 1" in verdict.summary
        await shop.rollback()
        assert shop.images()["web"] == "web"
        assert (await built(shop, site("web:2", **more))).succeeded

    run()


@pytest.mark.parametrize("image", ["403", "503"])
def test_answer_that_may_be_meant_fails_the_deploy_and_rolls_nothing_back(image) -> None:
    @simulated
    async def run(shop) -> None:
        await running_site(shop)
        verdict = await built(shop, site(image))
        assert "nothing was rolled back" in verdict.summary
        assert (verdict.succeeded, shop.images()["web"]) == (False, image)
        assert (await built(shop, site(image), canary=CanaryOptions(skip=True))).succeeded

    run()


@pytest.mark.parametrize("found", [("/data/db.sqlite3",), None], ids=["sqlite", "no-answer"])
def test_release_stays_unless_its_volumes_are_known_to_hold_no_database(found) -> None:
    @simulated
    async def run(shop) -> None:
        await running_site(shop, found)
        verdict = await built(shop, site("500"))
        assert "nothing was rolled back" in verdict.summary
        assert shop.images()["web"] == "500"

    run()


@pytest.mark.parametrize(
    ("kind", "is_rolled_back"),
    [("public", False), ("private", True), ("loaded", True), ("unknown", False)],
)
def test_image_that_was_not_built_is_rolled_back_if_it_is_the_owners(kind, is_rolled_back):
    @simulated
    async def run(shop) -> None:
        await running_site(shop)
        shop.private = {"500/site"} if kind in ("private", "unknown") else set()
        shop.local = {"500/site"} if kind == "loaded" else set()
        shop.limits_anonymous = kind == "unknown"
        assert not (await shop.deploy(site("500/site"))).succeeded
        assert shop.images()["web"] == ("web" if is_rolled_back else "500/site")

    run()


@pytest.mark.parametrize(
    ("more", "options"),
    [
        ({"deploy": {"update_config": {"failure_action": "pause"}}}, {}),
        ({"x-shoal-release": {"judge": "off"}}, {}),
        ({}, {"canary": CanaryOptions(skip=True)}),
    ],
    ids=["pause", "judge-off", "no-canary"],
)
def test_owner_can_keep_a_release_with_errors(more, options) -> None:
    @simulated
    async def run(shop) -> None:
        await running_site(shop, **more)
        await built(shop, site("500", **more), **options)
        assert shop.images()["web"] == "500"

    run()


@simulated
async def test_site_is_rolled_back_although_another_service_has_failed_first(shop) -> None:
    await running_site(shop)
    verdict = await built(shop, site("500", "crash"))
    assert {failure.service for failure in verdict.failures} == {"web", "api"}
    assert (shop.images()["web"], shop.images()["api"]) == ("web", "api")


@simulated
async def test_errors_before_a_later_step_of_the_deploy_roll_nothing_back(shop) -> None:
    await running_site(shop)
    document = site("web:2")
    document["services"]["migrate"] = after("job", "web") | {
        "deploy": {"mode": "replicated-job"}
    }
    command = shop.start(built(shop, document))
    await asyncio.sleep(1)
    await serve(shop, usual=500)
    await asyncio.sleep(9)
    await serve(shop)
    assert (await command).succeeded


@simulated
async def test_site_whose_old_backend_was_removed_stays(shop) -> None:
    await running_site(shop, depends_on={"api": {"condition": "service_started"}})
    document = site("500")
    del document["services"]["api"]
    assert not (await built(shop, document, remove_orphans=True)).succeeded
    assert shop.images()["web"] == "500"


@simulated
async def test_variable_that_breaks_the_site_is_rolled_back(shop) -> None:
    await running_site(shop)
    before = shop.service("web").spec.task_template
    command = shop.start(SettingsApp(shop).set("web", MODE="wrong"))
    await asyncio.sleep(2)
    await serve(shop, usual=500)
    assert not (await command).succeeded
    assert shop.service("web").spec.task_template == before


@simulated
async def test_rollback_goes_on_under_changing_leaders(shop) -> None:
    await running_site(shop)
    await leave(shop, site("500"), images={"web": "500"})
    await asyncio.sleep(5)
    async with changing_leaders(shop, 300):
        await asyncio.sleep(100)
    assert stored(shop).services["shop_web"].now.failure.rolled_back
    assert shop.images()["web"] == "web"
