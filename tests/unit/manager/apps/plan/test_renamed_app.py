"""A project that is deployed under a new name."""

import pytest

from manager.apps.api_views.other_apps import other_folders
from shoal.common.engine_http.callers import acting_as
from shoal.model.access.audit import Caller, CallerKind
from shoal.model.apps.files.compose_files import WrittenProject
from shoal.model.apps.records import ProjectOrigin
from shoal.model.backups.volume_backups import VolumeSchedule
from shoal.model.changes import Create
from shoal.model.cluster_backups import SCHEDULED
from shoal.model.errors import InvalidArgument
from tests.unit.manager.apps.app_cluster import AppCluster, project, simulated
from tests.unit.manager.apps.plan.test_risks import database

HERE = ProjectOrigin(directory="/project")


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
            assert other_folders(shop.memory, "shop") == ["/project"] * count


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
async def test_renamed_folder_is_risky_if_it_is_gone_and_has_the_same_file(shop: AppCluster):
    def folder(directory: str, text: str = "services: {}") -> dict[str, object]:
        texts = {"compose.yaml": text}
        written = WrittenProject(directory=directory, merged=tuple(texts), texts=texts)
        return {"origin": ProjectOrigin(directory=directory), "written": written}

    await shop.deploy(database(), "old", **folder("/old"))
    assert other_folders(shop.memory, "old") == []
    (risk,) = await shop.risks(database(), **folder("/shop"), missing_folders=("/old",))
    assert "its folder /old is gone" in risk
    assert "volume old_data" in risk
    assert not await shop.risks(database(), **folder("/shop"), missing_folders=("/other",))
    assert not await shop.risks(database(), **folder("/shop", "#"), missing_folders=("/old",))


@simulated
async def test_missing_secret_of_a_new_name_points_to_the_old_app(shop: AppCluster) -> None:
    await shop.deploy(database(), "old", origin=HERE)
    document = database(secrets=[{"source": "pw"}]) | {"secrets": {"pw": {"external": True}}}
    with pytest.raises(InvalidArgument, match=r"(?s)secret pw.*deploy with --app old"):
        await shop.deploy(document, origin=HERE)
