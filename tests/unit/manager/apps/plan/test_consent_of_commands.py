"""The manager also decides for the commands that no plan of an app covers."""

import asyncio
from contextlib import contextmanager
from unittest.mock import AsyncMock, patch

import pytest

from manager.api import reboots
from manager.api.live import hosts as host_routes
from manager.apps.plan import container_data
from manager.reboots import plan as reboot_plans
from manager.state.keyed_changes import put
from manager.store import kv
from manager.store.keys import session_key
from shoal.cli import consent
from shoal.model.apps.risks import RiskyChange
from shoal.model.canary.records import CanaryPhase
from shoal.model.changes import Delete
from shoal.model.nodes.reboots import RollingReboot
from shoal.model.volumes.container_data import FoundData
from shoal.model.volumes.locations import AnonymousVolumes
from shoal.model.volumes.written_volumes import AppImageVolumes
from tests.unit.manager.apps.app_cluster import AppCluster, project, simulated
from tests.unit.manager.apps.canary_cluster import CanaryCluster, web, with_canaries
from tests.unit.manager.apps.found_data import DataOnNodes
from tests.unit.manager.apps.placed_apps import (
    app,
    hosts,
    node_named,
    service,
    set_availability,
    volume,
)
from tests.unit.manager.apps.plan.test_consent import STOPS, Owner, owner_of
from tests.unit.manager.apps.policies.test_first_starts import (
    checked,
    with_data,
    with_health_checks,
)
from tests.unit.manager.apps.policies.test_migrations import begin
from tests.unit.manager.apps.rollout.test_held_rollouts import PREVIEW

KINDS = {**STOPS, "of-a-later-release": True}
DRAIN = {"Availability": "drain"}
SNAPSHOT = FoundData(
    kind="Redis", path="/data/dump.rdb", directory="/data", anonymous_volume="/data"
)


@contextmanager
def at_risk(kind: str):
    risks = (RiskyChange(kind=kind, service="web", message="data is at stake"),)
    with (
        patch.object(host_routes, "node_data_risks", AsyncMock(return_value=risks)),
        patch.object(container_data, "removal_risks", AsyncMock(return_value=risks)),
        patch.object(reboots, "reboot_risks", lambda *_: risks),
        patch.object(reboot_plans, "reboot_risks", lambda *_: risks),
    ):
        yield


def is_drained(shop: AppCluster, node: str = "w1") -> bool:
    return node_named(shop, node).spec.availability == "drain"


async def drain_by_script(owner: Owner, kind: str, consents: bool) -> None:
    with patch.object(consent, "__version__", "0.1.0"):  # the manager may know more kinds
        await owner.shoal("node drain w1" + f" --accept {kind}" * consents)


async def drain_by_person(owner: Owner, _kind: str, consents: bool) -> None:
    await owner.shoal("node drain w1", typed="y" if consents else "n")


async def drain_by_dashboard(owner: Owner, kind: str, consents: bool) -> None:
    await owner.press("nodes/w1/availability", DRAIN, KINDS[kind], consents)


async def drain_by_api(owner: Owner, kind: str, consents: bool) -> None:
    answer = await owner.post("nodes/w1/availability" + f"?confirmed={kind}" * consents, DRAIN)
    assert (f"add confirmed={kind}" in answer) == (KINDS[kind] and not consents)


@pytest.mark.parametrize(
    "client", [drain_by_script, drain_by_person, drain_by_dashboard, drain_by_api]
)
def test_node_is_drained_only_with_consent(client) -> None:
    @simulated
    async def run(shop: AppCluster) -> None:
        async with owner_of(shop) as owner:
            for kind, stops in KINDS.items():
                with at_risk(kind):
                    await client(owner, kind, consents=False)
                    assert is_drained(shop) != stops, kind
                    if stops:
                        await client(owner, kind, consents=True)
                        assert is_drained(shop), kind
                await set_availability(shop, "w1", "active")

    run()


@simulated
async def test_reboot_begins_only_with_consent(shop: AppCluster) -> None:
    async with owner_of(shop) as owner:
        with at_risk("migration-ended"):
            done = await owner.shoal("node reboot w1 --detach")
            assert "--detach --accept migration-ended`" in done.output
            await owner.press("reboots", {"Nodes": ["w1"]}, asks=True, consents=False)
            assert not list(shop.memory.all_keyed(RollingReboot))
            await owner.shoal("node reboot w1 --detach --accept migration-ended")
            assert list(shop.memory.all_keyed(RollingReboot))


@simulated
async def test_remove_asks_in_the_dashboard_but_not_for_docker(shop: AppCluster) -> None:
    await shop.deploy(project(web="web", other="web"))
    DataOnNodes(shop, has_data=True)
    async with owner_of(shop) as owner:
        for consents, left in ((False, {"web", "other"}), (True, {"other"})):
            await owner.press("/services/shop_web?confirmed=", {}, True, consents, "DELETE")
            assert set(shop.images()) == left
        await owner.post("/services/shop_other", {}, "DELETE")
        assert not shop.images()


@simulated
async def test_lost_node_with_a_volume_is_removed_only_with_consent(shop: AppCluster) -> None:
    await shop.deploy(app(db=service(volume("data"), on="w1")))
    node = node_named(shop, "w1").id
    await shop.manager.kv.txn((), (kv.DeleteRange(session_key(node).encode()),))
    await asyncio.sleep(60)
    async with owner_of(shop) as owner:
        for consents in (False, True):
            await owner.press("nodes/w1/remove", {}, asks=True, consents=consents)
            assert (shop.memory.node(node) is None) == consents


@simulated
async def test_docker_drains_without_consent(shop: AppCluster) -> None:
    async with owner_of(shop) as owner:
        node = node_named(shop, "w1")
        with at_risk("outside-volumes"):
            path = f"/nodes/{node.id}/update?version={node.version}"
            await owner.post(path, DRAIN | {"Role": "worker"})
        assert is_drained(shop)


async def deploy_redis(shop: AppCluster, **labels: str) -> str:
    """Return the node of a service that has saved a snapshot in its anonymous volume."""
    await shop.deploy(project(web={"image": "redis", "deploy": {"labels": labels}}))
    DataOnNodes(shop).snapshots = (SNAPSHOT,)
    node = node_named(shop, *hosts(shop, "web"))
    record = AnonymousVolumes(
        id=AnonymousVolumes.id_for(shop.service("web").id),
        node_id=node.id,
        hostname=node.name,
        names={"/data": "abc"},
    )
    await shop.manager.write(put(shop.memory, record))
    return node.name


@simulated
async def test_drain_stops_for_a_snapshot_of_redis_unless_it_is_a_cache(
    shop: AppCluster,
) -> None:
    node = await deploy_redis(shop)
    async with owner_of(shop) as owner:
        done = await owner.shoal(f"node drain {node}")
        assert (done.status, is_drained(shop, node)) == (1, False)
        assert "`shoal volume move abc --to NODE`" in done.output
        assert "shoal.volumes.unpin=/data" in done.output
        node = await deploy_redis(shop, **{"shoal.volumes.unpin": "/data"})
        assert (await owner.shoal(f"node drain {node}")).status == 0


@simulated
async def test_drain_stops_for_data_that_nothing_pins(shop: AppCluster) -> None:
    node = await deploy_redis(shop)
    DataOnNodes(shop)
    await shop.manager.write(*map(Delete, shop.memory.all_keyed(AppImageVolumes)))
    async with owner_of(shop) as owner:
        done = await owner.shoal(f"node drain {node}")
    assert "--accept volume-detached" in done.output
    assert not is_drained(shop, node)


@with_canaries
async def test_promotion_asks_before_it_replaces_containers_with_data(
    cluster: CanaryCluster,
) -> None:
    shop = cluster.shop
    await shop.deploy(project(web=web("old")))
    await shop.deploy(project(web=web("new")), canary=PREVIEW)
    DataOnNodes(shop, has_data=True)
    async with owner_of(shop) as owner:
        done = await owner.shoal("promote shop")
        assert "run `shoal promote shop --accept outside-volumes`" in done.output
        assert cluster.canary().phase is CanaryPhase.SERVING
        await owner.post("apps/shop/promote", {"Confirmed": ["outside-volumes"]})
    assert shop.images()["web"] == "new"


@with_canaries
async def test_abort_asks_before_it_ends_a_migration(cluster: CanaryCluster) -> None:
    shop = cluster.shop
    with_health_checks(shop)
    await shop.deploy(with_data(web=web("old")))
    command = shop.start(shop.deploy(with_data(web=web("migrating")), canary=PREVIEW))
    await asyncio.sleep(15)
    async with owner_of(shop) as owner:
        done = await owner.shoal("abort shop")
        assert "run `shoal abort shop --accept migration-ended`" in done.output
        assert cluster.canary().phase is CanaryPhase.STARTING
        assert (await owner.shoal("abort shop --accept migration-ended")).status == 0
    assert not (await command).succeeded


@checked
async def test_rollback_of_an_unfinished_update_asks_before_it_ends_a_migration(shop) -> None:
    await shop.deploy(with_data())
    command = await begin(shop, with_data("migrating"))
    async with owner_of(shop) as owner:
        for consents, image in ((False, "migrating"), (True, "db")):
            await owner.press("services/shop_db/rollback?force=1", {}, True, consents)
            assert shop.images() == {"db": image}
    await command


@checked
async def test_rollback_of_an_unfinished_update_asks_before_it_loses_files(shop) -> None:
    await shop.deploy(project(web="web"))
    command = await begin(shop, project(web="hung"))
    DataOnNodes(shop, has_data=True)
    async with owner_of(shop) as owner:
        answer = await owner.post("services/shop_web/rollback?force=1", {})
    assert "add confirmed=outside-volumes" in answer
    command.cancel()


@pytest.mark.parametrize(
    ("image", "has_failed", "only_tells"),
    [("shop-db", True, True), ("shop-db", False, False), ("migrating", True, False)],
)
def test_only_the_correction_of_failed_built_code_ends_a_first_start_unasked(
    image: str, has_failed: bool, only_tells: bool
) -> None:
    @checked
    async def run(shop: AppCluster) -> None:
        shop.moved[image] = "migrating"
        built = {"db": image} if image == "shop-db" else {}
        command = shop.start(shop.deploy(with_data(image), images=built, timeout=30))
        await asyncio.sleep(15)
        if has_failed:
            assert not (await command).succeeded
        corrected = with_data("corrected")
        if only_tells:
            assert (await shop.deploy(corrected, confirmed=())).succeeded
            assert "may be importing or migrating" in shop.notices
        else:
            (risk,) = await shop.unconfirmed_risks(corrected, confirmed=())
            assert risk.kind == "migration-ended"
            command.cancel()

    run()
