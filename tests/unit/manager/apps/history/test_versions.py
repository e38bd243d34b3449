"""App versions: retention and rollback."""

import asyncio
from typing import Any

import pytest

from manager.apps.api_views.app import app_status
from manager.apps.api_views.history import history
from manager.apps.commands.version_recorder import VersionRecorder
from manager.cluster_objects.services import ServiceUpdate
from manager.images.hosts import ImageHosts
from manager.store.codec import encode
from shoal.model.apps.versions import AppVersion
from shoal.model.errors import InvalidArgument, NotFound
from tests.unit.manager.apps.app_cluster import APP, AppCluster, after, project, simulated


def release(number: int) -> dict[str, Any]:
    web = {"image": f"web:{number}", "secrets": [{"source": "key"}]}
    return project(web=web) | {"secrets": {"key": {"content": f"hush {number}"}}}


@simulated
async def test_ten_versions_keep_their_secrets_and_images(shop: AppCluster) -> None:
    specs = {}
    for number in range(1, 13):
        await shop.deploy(release(number))
        specs[number] = shop.service("web").spec
    assert list(shop.versions()) == list(range(3, 13))
    assert history(shop.memory, APP)[-1].changes == ("web: image, secrets",)
    assert len(list(shop.memory.secrets())) == 10
    assert b"hush" not in encode(shop.memory.all_keyed(AppVersion))
    hosts = ImageHosts(shop.memory, shop.manager.agents, 0)
    assert [hosts.services_with(digest) for digest in hosts.digests_of_apps()] == [
        ["shop_web"]
    ] * 10
    with pytest.raises(NotFound, match="no version 2; its versions are: 3, 4,"):
        await shop.rollback(2)
    assert (
        await shop.rollback(3)
    ).summary == "Deployed shop version 13 (rollback to version 3)"
    assert shop.service("web").spec == specs[3]
    before = shop.running("web")
    await shop.deploy(release(3))
    assert shop.running("web") == before
    await shop.manager.operations.services.remove("shop_web")
    await asyncio.sleep(20)
    assert not any(map(hosts.services_with, hosts.digests_of_apps()))
    await shop.remover.remove()
    await asyncio.sleep(20)
    assert not shop.memory.all_keyed(AppVersion)
    assert not list(shop.memory.secrets())


@simulated
async def test_failed_deploys_do_not_evict_last_good_version(shop: AppCluster) -> None:
    await shop.deploy(project(web="web", mail="mail"))
    for number in range(11):
        await shop.deploy(project(web=f"crash:{number}", mail="mail:2"))
    assert list(shop.versions()) == [1, *range(3, 13)]
    assert (await shop.rollback()).succeeded
    assert shop.images() == {"web": "web", "mail": "mail"}
    assert history(shop.memory, APP)[-1].changes == ("mail: image",)


@simulated
async def test_rollback_restores_services_and_networks_in_order(shop: AppCluster) -> None:
    volume = {"type": "volume", "source": "data", "target": "/data"}
    db = {"image": "slow", "volumes": [volume], "networks": {"back": {}}}
    await shop.deploy(
        project(db=db, app=after("app", "db"))
        | {"volumes": {"data": {}}, "networks": {"back": {}}}
    )
    with pytest.raises(NotFound, match="no earlier version"):
        await shop.rollback()
    await shop.deploy(project(other="other"), remove_orphans=True)
    await shop.manager.operations.networks.remove("shop_back")
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(10):
            await shop.rollback()
    assert shop.images() == {"db": "slow"}
    assert (await shop.rollback()).summary == "Deployed shop version 3 (rollback to version 1)"
    assert shop.images() == {"db": "slow", "app": "app"}
    assert "leaves volumes alone: the data in shop_data" in shop.notices


@simulated
async def test_rollback_with_missing_secret_changes_nothing(shop: AppCluster) -> None:
    await shop.deploy(release(1))
    await shop.deploy(project(web="web:2"))
    await shop.manager.operations.payloads.remove_secret("shop_key")
    with pytest.raises(InvalidArgument, match="secret not found: shop_key"):
        await shop.rollback()
    assert list(shop.versions()) == [1, 2]


@simulated
async def test_deploy_completed_after_disconnect_is_a_rollback_target(shop: AppCluster) -> None:
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(5):
            await shop.deploy(project(web="slow"))
    await asyncio.sleep(60)
    await shop.deploy(project(web="web"))
    await shop.rollback()
    assert shop.images() == {"web": "slow"}


@simulated
async def test_failing_old_migration_does_not_block_rollback(shop: AppCluster) -> None:
    for number, migrate in ((1, "crash"), (2, "job")):
        web = after(f"web:{number}", "migrate", "completed_successfully")
        await shop.deploy(project(web=web, migrate=migrate))
    verdict = await shop.rollback(1)
    assert [failure.service for failure in verdict.failures] == ["migrate"]
    assert shop.images()["web"] == "web:1"
    assert all(version.depends_on for version in shop.memory.all_keyed(AppVersion))


@simulated
async def test_rollback_reports_that_a_restart_cannot_be_undone(shop: AppCluster) -> None:
    await shop.deploy(project(web="web"))
    await shop.deploy(project(web="web"), force_recreate=True)
    with pytest.raises(NotFound, match="a restart cannot be undone"):
        await shop.rollback()


async def abandon(shop: AppCluster, document: dict[str, Any]) -> None:
    """Start a deploy, disconnect before it finishes, and let its updates continue."""
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0.5):
            await shop.deploy(document)
    assert list(shop.versions().values())[-1] == "unfinished"
    await asyncio.sleep(60)


@simulated
async def test_history_shows_the_outcome_of_an_abandoned_deploy(shop: AppCluster) -> None:
    await abandon(shop, project(web="slow"))
    assert shop.versions() == {1: "deployed"}
    await abandon(shop, project(web="crash"))
    assert shop.versions() == {1: "deployed", 2: "failed"}
    await abandon(shop, project(db="slow", web=after("web", "db")))
    assert shop.versions() == {1: "deployed", 2: "failed", 3: "deployed"}


@simulated
async def test_rollback_clears_the_message_of_a_failed_update(shop: AppCluster) -> None:
    def message() -> str:
        return app_status(shop.memory, APP, shop.manager.operations.me).services[0].message

    await shop.deploy(project(web="web"))
    for failing in ("crash", "stuck"):
        await shop.deploy(project(web=failing), timeout=10)
        assert message() == "its last update was rolled back"
        tasks = shop.running("web")
        assert (await shop.rollback()).succeeded
        assert not message()
        assert shop.service("web").update_status is None
        assert shop.running("web") == tasks


@simulated
async def test_requested_service_rollback_leaves_no_failure_message(shop: AppCluster) -> None:
    await shop.deploy(project(web="web"))
    await shop.deploy(project(web="web:2"))
    web = shop.service("web")
    request = ServiceUpdate(spec=web.spec, version=web.version, rollback="previous")
    await shop.manager.operations.services.update(web.id, request)
    await asyncio.sleep(60)
    assert not app_status(shop.memory, APP, shop.manager.operations.me).services[0].message


@simulated
async def test_removal_names_no_service_that_was_never_created(shop: AppCluster) -> None:
    await shop.deploy(project(web="one", old="one"))
    await shop.deploy(project(web="modern", old="one", new=after("one", "web")))
    assert shop.images().keys() == {"web", "old"}
    await VersionRecorder(shop.manager.operations, shop.manager.clock).remove("shop_old")
    assert history(shop.memory, APP)[-1].changes == ("old: removed",)
    assert shop.versions()[3] == "deployed"
