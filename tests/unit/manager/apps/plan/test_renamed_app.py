"""A project that is deployed under a new name."""

from shoal.common.engine_http.callers import acting_as
from shoal.model.access.audit import Caller, CallerKind
from shoal.model.apps.records import ProjectOrigin
from shoal.model.backups.volume_backups import VolumeSchedule
from shoal.model.changes import Create
from shoal.model.cluster_backups import SCHEDULED
from tests.unit.manager.apps.app_cluster import AppCluster, project, simulated
from tests.unit.manager.apps.plan.test_risks import database

HERE = ProjectOrigin(directory="/project")


@simulated
async def test_new_name_is_risky_once_and_names_what_stays_behind(shop: AppCluster) -> None:
    await shop.deploy(database(), "old", origin=HERE)
    (risk,) = await shop.risks(database(), origin=HERE)
    for words in ("as app old", "volume old_data", "--name old", "shoal volume restore"):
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
