"""What a dry run and a deploy say of canaries and autoscaling while nodes run Shoal 0.2."""

import pytest

from manager.apps.commands.deployer import Deployer
from manager.ingress.traefik_service import ingress_nodes
from shoal.model.api.apps.canaries import CanaryOptions
from shoal.model.api.apps.deploys import DeployRequest
from shoal.model.errors import FailedPrecondition, InvalidArgument
from tests.unit.manager.apps.app_cluster import APP, project
from tests.unit.manager.apps.canary_cluster import CanaryCluster, web, with_canaries

HOLDS = (CanaryOptions(share=10), CanaryOptions(preview=True))
REPLACE_TRAEFIK = ", then run `docker service update --force shoal-ingress`"


async def with_old_nodes(cluster: CanaryCluster):
    await cluster.shop.deploy(project(web=web("old")))
    await cluster.until(lambda: ingress_nodes(cluster.memory))
    await cluster.downgrade_nodes()
    return cluster.shop


async def dry_run(shop, document, **options):
    deployer = Deployer(shop.manager.operations, shop.manager.clock, shop.answer)
    request = DeployRequest(document=document, **options)
    return await deployer.dry_run(await deployer.project(APP, request))


async def common_refusal(shop, kind, document, **options) -> str:
    with pytest.raises(kind) as planned:
        await dry_run(shop, document, **options)
    with pytest.raises(kind) as deployed:
        await shop.deploy(document, **options)
    assert str(planned.value) == str(deployed.value)
    return str(planned.value)


@with_canaries
async def test_dry_run_gives_the_reason_for_which_the_deploy_skips_the_canary(cluster):
    shop = await with_old_nodes(cluster)
    for document in (project(web=web("new")), project(web=web("newer", "other.test"))):
        notices = (await dry_run(shop, document)).notices
        (notice,) = (notice for notice in notices if "canary" in notice)
        why = notice.removeprefix("service web gets no canary: ")
        assert why.startswith("a canary needs Shoal 0.3: upgrade m1")
        assert (await shop.deploy(document)).succeeded
        assert f"service web is updated without a canary: {why}" in shop.notices


@with_canaries
async def test_hold_is_refused_with_both_steps_for_an_old_traefik(cluster):
    shop = await with_old_nodes(cluster)
    for hold in HOLDS:
        why = await common_refusal(
            shop, FailedPrecondition, project(web=web("new")), canary=hold
        )
        assert why == f"a canary needs Shoal 0.3: upgrade m1, m2, w1{REPLACE_TRAEFIK}"


@with_canaries
async def test_hold_is_refused_before_the_build(cluster):
    shop = await with_old_nodes(cluster)
    built = project(web=web("old", build={"context": "."}))
    with pytest.raises(FailedPrecondition, match=r"a canary needs Shoal 0\.3"):
        await dry_run(shop, built, canary=HOLDS[0], unbuilt=("web",))


@with_canaries
async def test_dry_run_refuses_autoscaling_and_sleep_as_the_deploy_does(cluster):
    shop = await with_old_nodes(cluster)
    for scale in ({"min": 1, "max": 4, "cpu": "70%"}, {"min": 0}):
        document = project(web=web("old", deploy={}, **{"x-shoal-scale": scale}))
        why = await common_refusal(shop, InvalidArgument, document)
        assert "x-shoal-scale, which needs Shoal 0.3 on all nodes: upgrade m1, m2, w1" in why
