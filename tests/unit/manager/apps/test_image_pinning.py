"""Which image a service gets, and whose credentials."""

import pytest

from manager.cluster_objects.credentials import registry_auth_of
from shoal.model.defaults import image_of
from shoal.model.formats.registry_auth import RegistryAuth, decode_auth
from tests.unit.manager.api.manager_api import describe
from tests.unit.manager.apps.app_cluster import AppCluster, project, simulated

LOGINS = {name: RegistryAuth(username=name, password="p") for name in ("a.test", "docker.io")}
BUILT = {"image": "mine", "build": {"context": "/src"}}
BY_DIGEST = f"web@sha256:{'a' * 64}"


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


async def with_pi(shop: AppCluster, *architectures: str) -> None:
    """Make w1 the only arm64 node, and let the registry's images have these architectures."""
    for node in shop.memory.nodes():
        await describe(shop.manager, node.id, "aarch64" if node.hostname == "w1" else "x86_64")
    shop.platforms = [{"architecture": name, "os": "linux"} for name in architectures]


def nodes_of(shop: AppCluster, name: str) -> set[str]:
    """Return the nodes that have a task of the service which should run."""
    tasks = shop.memory.tasks_of_service(shop.service(name).id)
    return {shop.memory.node(task.node_id).hostname for task in tasks if task.wanted}


@pytest.mark.parametrize(
    "architectures", [("arm64",), ("arm64", "arm"), ("arm",)], ids="+".join
)
@pytest.mark.parametrize("image", ["web", BY_DIGEST], ids=["tag", "digest"])
def test_arm_image_runs_only_on_the_arm_node(image, architectures) -> None:
    @simulated
    async def run(shop: AppCluster) -> None:
        await with_pi(shop, *architectures)
        document = project(web={"image": image, "deploy": {"replicas": 6}})
        assert (await shop.deploy(document)).succeeded
        assert nodes_of(shop, "web") == {"w1"}

    run()


@simulated
async def test_pulled_image_runs_only_where_it_can(shop: AppCluster) -> None:
    await with_pi(shop, "arm64")
    shop.pulled = [BY_DIGEST]
    web = {"image": "web", "pull_policy": "missing", "deploy": {"replicas": 6}}
    assert (await shop.deploy(project(web=web))).succeeded
    assert nodes_of(shop, "web") == {"w1"}


@simulated
async def test_digest_is_deployed_without_its_registry_and_then_left_alone(shop) -> None:
    await with_pi(shop, "arm64", "amd64")
    shop.release = None
    assert (await shop.deploy(project(web=BY_DIGEST))).succeeded
    assert "service web may get a node that cannot run its image" in shop.notices
    before, shop.release = shop.service("web").spec, 1
    await shop.deploy(project(web=BY_DIGEST))
    assert shop.service("web").spec == before


@simulated
async def test_deploy_names_a_platform_that_the_image_lacks(shop: AppCluster) -> None:
    await with_pi(shop, "amd64")
    on = {name: {"image": "web", "platform": f"linux/{name}"} for name in ("arm64", "x86_64")}
    await shop.deploy(project(web=on["arm64"], right=on["x86_64"]))
    assert "service web has `platform: linux/arm64`, but its image is for linux/amd64" in (
        shop.notices
    )
    assert "service right" not in shop.notices


@pytest.mark.parametrize("mode", ["global", "global-job"])
def test_global_service_leaves_out_nodes_that_cannot_run_its_image(mode) -> None:
    @simulated
    async def run(shop: AppCluster) -> None:
        await with_pi(shop, "amd64")
        image = "web" if mode == "global" else "once"
        assert (
            await shop.deploy(project(web={"image": image, "deploy": {"mode": mode}}))
        ).succeeded
        tasks = shop.memory.tasks_of_service(shop.service("web").id)
        others = {node.id for node in shop.memory.nodes() if node.hostname != "w1"}
        assert {task.node_id for task in tasks} == others

    run()


@simulated
async def test_global_service_follows_its_image_to_other_nodes(shop: AppCluster) -> None:
    document = project(web={"image": "web", "deploy": {"mode": "global"}})
    await with_pi(shop, "amd64", "arm64")
    assert (await shop.deploy(document)).succeeded
    assert len(nodes_of(shop, "web")) > 1
    await with_pi(shop, "arm64")
    shop.release = 2
    assert (await shop.deploy(document)).succeeded
    assert nodes_of(shop, "web") == {"w1"}


@simulated
async def test_global_service_that_fits_no_node_says_why(shop: AppCluster) -> None:
    await with_pi(shop, "riscv64")
    done = await shop.deploy(project(web={"image": "web", "deploy": {"mode": "global"}}))
    assert "image is not made for linux/" in done.failures[0].message
