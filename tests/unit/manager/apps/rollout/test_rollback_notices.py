"""What a rollback says about the replicas that it keeps, and the secrets that it restores."""

from shoal.model.api.apps.lifecycle import ScaleRequest
from tests.unit.manager.apps.app_cluster import AppCluster, project, simulated


@simulated
async def test_rollback_to_an_autoscaled_version_names_auto(shop: AppCluster) -> None:
    for image in ("web:1", "web:2"):
        scale = {"min": 2, "max": 6, "cpu": "70%"}
        await shop.deploy(project(web={"image": image, "x-shoal-scale": scale}))
    await shop.scale(ScaleRequest(replicas={"web": 5}))
    await shop.rollback()
    assert "keeps its 5 replicas; for those of version 1, run `shoal scale web=auto`" in (
        shop.notices
    )


@simulated
async def test_rollback_names_a_rotated_secret_without_its_value(shop: AppCluster) -> None:
    for number in (1, 2):
        web = {"image": f"web:{number}", "secrets": [{"source": "key"}, {"source": "same"}]}
        secrets = {"key": {"content": f"hush {number}"}, "same": {"content": "hush"}}
        await shop.deploy(project(web=web) | {"secrets": secrets})
    await shop.rollback()
    assert "secret key goes back to an earlier value in web" in shop.notices
    assert "secret same" not in shop.notices
    assert "hush" not in shop.notices
