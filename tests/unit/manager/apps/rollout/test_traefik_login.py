"""An admin's registry login serves the pull of Traefik."""

import pytest
from msgspec import json
from msgspec.structs import replace

from manager.cluster_objects.credentials import registry_auth_of
from manager.cluster_objects.ingress.settings import traefik_login
from manager.ingress.traefik_service import proxy_service
from shoal.common.engine_http.callers import acting_as
from shoal.model.formats.registry_auth import RegistryAuth, decode_auth
from shoal.model.ingress.api import IngressHost, IngressSpec, IngressStatus
from tests.unit.manager.apps.app_cluster import AppCluster, project, simulated
from tests.unit.manager.apps.rollout.test_stored_rollouts import DEPLOYER, allow_ingress

HUB = RegistryAuth(username="ann", password="hub-password")
OTHER = RegistryAuth(username="ann", password="other-password")
LOGINS = {"docker.io": HUB, "registry.test": OTHER}
SHOP = project(web={"image": "slow", "x-shoal-domain": "shop.test:80"})


def stored_login(shop: AppCluster) -> RegistryAuth | None:
    sealer = shop.manager.operations.sealer
    return decode_auth(registry_auth_of(sealer, proxy_service(shop.memory)))


@simulated
async def test_first_domain_gives_traefik_the_login_of_its_registry(shop: AppCluster) -> None:
    await allow_ingress(shop)
    assert (await shop.deploy(SHOP, email="", credentials=LOGINS)).enabled_ingress
    assert stored_login(shop) == HUB
    assert b"hub-password" not in json.encode(proxy_service(shop.memory))

    before = proxy_service(shop.memory)
    await shop.deploy(SHOP, email="", credentials={"docker.io": OTHER})
    assert proxy_service(shop.memory).spec == before.spec
    assert stored_login(shop) == HUB


@simulated
async def test_login_of_a_deployer_is_not_used_for_traefik(shop: AppCluster) -> None:
    ingress = shop.manager.operations.ingress
    assert ingress.needed_login(LOGINS)
    with acting_as(DEPLOYER):
        assert not ingress.needed_login(LOGINS)


@simulated
async def test_login_is_kept_and_never_goes_to_another_registry(shop: AppCluster) -> None:
    await allow_ingress(shop)
    ingress, spec = shop.manager.operations.ingress, IngressSpec()
    await ingress.turn_on(spec, traefik_login(spec, LOGINS))
    await ingress.turn_on(replace(spec, email="ops@shop.test"))
    assert stored_login(shop) == HUB

    own = IngressSpec(traefik="image:registry.test/traefik:v3")
    await ingress.turn_on(own, traefik_login(spec, LOGINS))
    assert stored_login(shop) is None
    await ingress.turn_on(own, traefik_login(own, LOGINS))
    assert stored_login(shop) == OTHER


@pytest.mark.parametrize("source", ["host", "pypi", "/usr/bin/traefik"])
def test_source_without_an_image_takes_no_login(source: str) -> None:
    assert traefik_login(IngressSpec(traefik=source), LOGINS) == ""


@pytest.mark.parametrize(
    ("states", "needs_login"),
    [
        (["failed", "down"], True),
        (["failed", "running"], False),
        (["starting"], False),
        ([], False),
    ],
)
def test_configured_ingress_needs_a_login_only_if_traefik_has_failed(states, needs_login):
    hosts = tuple(IngressHost(name=state, address="", state=state) for state in states)
    assert (
        IngressStatus(on=bool(hosts), configured=True, hosts=hosts).needs_login == needs_login
    )
