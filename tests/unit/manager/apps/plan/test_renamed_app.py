"""A project that is deployed under a new name."""

from manager.apps.api_views.other_apps import other_folders
from shoal.common.engine_http.callers import acting_as
from shoal.model.access.audit import Caller, CallerKind
from shoal.model.api.apps.other_folders import OtherFolder, files_digest
from shoal.model.apps.files.compose_files import WrittenProject
from shoal.model.apps.records import ProjectOrigin
from shoal.model.backups.volume_backups import VolumeSchedule
from shoal.model.changes import Create
from shoal.model.cluster_backups import SCHEDULED
from tests.unit.manager.apps.app_cluster import AppCluster, project, simulated
from tests.unit.manager.apps.plan.test_risks import database

HERE = ProjectOrigin(directory="/project")


def folders(shop: AppCluster, app: str, files: str = "") -> list[OtherFolder]:
    return other_folders(shop.memory, shop.manager.operations.sealer, app, files)


@simulated
async def test_new_name_is_risky_once_and_names_what_stays_behind(shop: AppCluster) -> None:
    await shop.deploy(database(), "old", origin=HERE)
    (risk,) = await shop.risks(database(), origin=HERE)
    for words in ("as app old", "volume old_data", "--app old.", "shoal volume restore"):
        assert words in risk
    other_services = database() | {"services": {"store": database()["services"]["db"]}}
    assert await shop.risks(other_services, origin=HERE)
    await shop.manager.write(Create(VolumeSchedule(id=VolumeSchedule.id_for(SCHEDULED))))
    (risk,) = await shop.risks(database(), origin=HERE)
    assert "`shoal app restore --app old --into shop`" in risk
    await shop.deploy(database(), origin=HERE)
    assert f"warning: {risk}" in shop.notices
    assert not await shop.risks(database(image="db:2"), origin=HERE)


@simulated
async def test_other_projects_and_apps_without_data_are_no_rename(shop: AppCluster) -> None:
    await shop.deploy(project(web="web"), "stateless", origin=HERE)
    assert not await shop.risks(database(), origin=HERE)
    await shop.deploy(database(), "old", origin=HERE)
    assert not await shop.risks(database(), origin=ProjectOrigin(directory="/other"))
    assert not await shop.risks(project(monitor="monitor"), origin=HERE)


@simulated
async def test_limited_user_learns_nothing_of_other_apps(shop: AppCluster) -> None:
    await shop.deploy(database(), "old", origin=HERE)
    shop.manager.agents.list_no_volumes()
    for apps, count in (("shop", 0), ("old,shop", 1)):
        with acting_as(Caller(kind=CallerKind.PERSON, name="ci", role=f"deployer of {apps}")):
            assert len(await shop.risks(database(), origin=HERE)) == count
            assert [one.origin for one in folders(shop, "shop")] == [HERE] * count


@simulated
async def test_advice_for_a_staging_copy_stops_nothing(shop: AppCluster) -> None:
    await shop.deploy(database(), "old", origin=HERE)
    advice = await shop.risks(database(), origin=HERE)
    await shop.manager.write(Create(VolumeSchedule(id=VolumeSchedule.id_for(SCHEDULED))))
    for risk in (*advice, *await shop.risks(database(), origin=HERE)):
        assert "staging copy" in risk
        assert "shoal env copy --from old --app shop" in risk
        assert "stop" not in risk


@simulated
async def test_renamed_folder_is_risky_if_the_client_names_its_app(shop: AppCluster):
    await shop.deploy(database(), "old", origin=ProjectOrigin(directory="/old"))
    assert folders(shop, "old") == []
    (risk,) = await shop.risks(database(), origin=HERE, moved_from=("old",))
    assert "its folder /old is gone" in risk
    assert "volume old_data" in risk
    assert not await shop.risks(database(), origin=HERE, moved_from=("other",))


@simulated
async def test_folders_say_which_apps_have_the_files_of_a_digest(shop: AppCluster) -> None:
    for app in ("old", "other"):
        texts = {"compose.yaml": f"# {app}", "included.yaml": ""}
        written = WrittenProject(merged=("compose.yaml",), texts=texts)
        await shop.deploy(database(), app, origin=HERE, written=written)
    found = folders(shop, "shop", files_digest(["# old"]))
    assert {one.app: one.has_same_files for one in found} == {"old": True, "other": False}
    assert not any(one.has_same_files for one in folders(shop, "shop"))
