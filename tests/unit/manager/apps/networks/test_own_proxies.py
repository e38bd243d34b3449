"""The ingress serves the routes of a user's own Traefik only with consent."""

from typing import Any

from shoal.model.apps.risks import RiskKind
from tests.unit.manager.apps.app_cluster import AppCluster, project, simulated
from tests.unit.manager.apps.canary_cluster import turn_on_ingress
from tests.unit.manager.apps.placed_apps import loopback


def app(proxy: str = "traefik:v3.3", **more: Any) -> dict[str, Any]:
    labels = {"traefik.http.routers.admin.rule": "Host(`admin.localhost`)"}
    admin = {"image": "admin", "labels": labels}
    return project(proxy={"image": proxy, "ports": loopback(8080)}, admin=admin, **more)


@simulated
async def test_routes_of_a_private_traefik_need_consent_once(shop: AppCluster) -> None:
    await turn_on_ingress(shop.manager)
    assert not await shop.risks(app("traefik/whoami"))
    (risk,) = await shop.unconfirmed_risks(app(), confirmed=())
    assert risk.kind == RiskKind.OWN_TRAEFIK
    assert "labels of shop_admin" in risk.message
    await shop.deploy(app(), confirmed=(risk.id,))
    assert not await shop.risks(app(worker="worker"))


@simulated
async def test_first_domain_needs_consent_for_routes_that_exist(shop: AppCluster) -> None:
    await shop.deploy(app(), confirmed=())
    site = {"image": "site", "x-shoal-domain": "site.test:80"}
    (risk,) = await shop.unconfirmed_risks(project(site=site), confirmed=())
    assert risk.kind == RiskKind.OWN_TRAEFIK
    assert not await shop.risks(project(site=site), remove_orphans=True)
