"""Warnings come last, at every dry run and deploy."""

from msgspec.structs import replace

from shoal.model.api.apps.deploys import DeployRequest
from tests.unit.manager.apps.app_cluster import APP, AppCluster, project, simulated
from tests.unit.manager.apps.bind_project import BindProject


@simulated
async def test_every_plan_and_deploy_ends_with_its_warnings(shop: AppCluster) -> None:
    deployer = BindProject(shop).deployer
    for _ in range(2):
        intent = await deployer.project(APP, DeployRequest(document=project(web="web")))
        intent = replace(intent, app=replace(intent.app, warnings=("act",), notices=("know",)))
        plan = await deployer.dry_run(intent)
        assert (plan.notices, plan.warnings) == (("know", "warning: act"), ("act",))
        assert (await shop.roll_out(intent, 0)).succeeded
        assert shop.notices == "know\nwarning: act"
