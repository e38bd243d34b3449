"""Which image a service gets, and whose credentials."""

import pytest

from manager.control.credentials import registry_auth_of
from shoal.model.defaults import image_of
from shoal.model.errors import InvalidArgument
from shoal.model.formats.registry_auth import RegistryAuth, decode_auth
from tests.unit.manager.api.manager_api import describe
from tests.unit.manager.apps.app_cluster import AppCluster, project, simulated

LOGINS = {name: RegistryAuth(username=name, password="p") for name in ("a.test", "docker.io")}
BUILT = {"image": "mine", "build": {"context": "/src"}}


def login_of(shop: AppCluster, name: str) -> RegistryAuth | None:
    return decode_auth(registry_auth_of(shop.manager.sealer, shop.service(name)))


@simulated
async def test_credentials_never_follow_a_service_to_another_registry(shop: AppCluster) -> None:
    await shop.deploy(project(web="a.test/web:1"), credentials=LOGINS)
    await shop.deploy(project(web="a.test/web:2"))
    assert login_of(shop, "web") == LOGINS["a.test"]
    assert (await shop.deploy(project(web="crash"), credentials=LOGINS)).failures[0].rolled_back
    assert login_of(shop, "web") == LOGINS["a.test"]
    await shop.deploy(project(web="b.test/web"), credentials=LOGINS)
    assert login_of(shop, "web") is None


@simulated
async def test_recreated_service_keeps_its_credentials(shop: AppCluster) -> None:
    await shop.deploy(project(web="a.test/web"), credentials=LOGINS)
    await shop.deploy(project(web={"image": "a.test/web", "deploy": {"mode": "global"}}))
    assert login_of(shop, "web") == LOGINS["a.test"]
    await shop.deploy(project(other="other"), remove_orphans=True)
    await shop.rollback(credentials=LOGINS)
    assert login_of(shop, "web") == LOGINS["a.test"]


@simulated
async def test_service_can_use_image_built_by_another_service(shop: AppCluster) -> None:
    document = project(
        web=BUILT, worker={"image": "mine:latest", "pull_policy": "never"}, b="mine"
    )
    shop.release = None
    assert (await shop.plan(document, unbuilt=("web",)))["b"].action == "create"
    shop.release = 1
    await shop.deploy(document, images={"web": "mine"})
    assert image_of(shop.service("worker").spec) == image_of(shop.service("web").spec)


@simulated
async def test_build_is_rejected_while_a_node_lacks_image_sharing(shop: AppCluster) -> None:
    """The name would resolve to the registry's image instead of the built one."""
    await shop.report_sharing(without="w1")
    with pytest.raises(InvalidArgument, match="upgrade Shoal on w1"):
        await shop.plan(project(web=BUILT), unbuilt=("web",))
    with pytest.raises(InvalidArgument, match="upgrade Shoal on w1"):
        await shop.deploy(project(web=BUILT), images={"web": "mine"})
    assert not shop.registry_headers
    assert (await shop.deploy(project(web="web"))).succeeded


@simulated
async def test_deploy_names_the_node_that_cannot_run_a_built_image(shop: AppCluster) -> None:
    pi = next(node for node in shop.memory.nodes() if node.hostname == "w1")
    await describe(shop.manager, pi.id, "aarch64")
    shop.platforms = [{"architecture": "amd64", "os": "linux"}]
    elsewhere = {"deploy": {"placement": {"constraints": ["node.hostname!=w1"]}}}
    document = project(
        web=BUILT, chosen=BUILT | {"platform": "linux/amd64"}, away=BUILT | elsewhere
    )
    assert (await shop.deploy(document, images={"web": "mine"})).succeeded
    assert "web cannot run on w1: its image is not made for linux/arm64" in shop.notices
    assert shop.notices.count("cannot run on") == 1
