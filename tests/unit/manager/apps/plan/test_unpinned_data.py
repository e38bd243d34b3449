"""A label or a spread does not part tasks from their data, unless the owner consents."""

from shoal.model.volumes.locations import AnonymousVolumes
from tests.unit.manager.apps.app_cluster import project, simulated
from tests.unit.manager.apps.placed_apps import node_named
from tests.unit.manager.apps.plan.test_left_data import refusal
from tests.unit.manager.apps.plan.test_risks import database, mount

FREE = {"labels": {"shoal.volumes.pin": "false"}}
FILES = "/var/lib/mysql"
MODULES = {"type": "volume", "target": "/app/node_modules"}
SPREAD = {"replicas": 2, "placement": {"max_replicas_per_node": 1}}


@simulated
async def test_label_that_unpins_a_database_needs_consent_once(shop) -> None:
    for source, name in (("data", "volume shop_data"), ("/srv/db", "host path /srv/db")):
        assert name in await refusal(shop, database(mount(source, FILES), deploy=FREE))
    await shop.deploy(database(mount(target=FILES)))
    free = database(mount(target=FILES), deploy=FREE)
    assert "Remove the label" in await refusal(shop, free)
    await shop.deploy(free, confirmed=("volume-detached",))
    assert not await shop.risks(free, force_recreate=True)


@simulated
async def test_label_that_drops_a_databases_anonymous_volume_needs_consent(shop) -> None:
    files = {"type": "volume", "target": FILES}
    await shop.deploy(database(files))
    await shop.manager.create(
        AnonymousVolumes(
            id=AnonymousVolumes.id_for(shop.service("db").id),
            node_id=node_named(shop, "w1").id,
            hostname="w1",
            names={FILES: "a" * 64},
        )
    )
    assert "an anonymous volume" in await refusal(shop, database(files, deploy=FREE))


@simulated
async def test_label_for_node_modules_needs_consent_to_unpin_a_named_volume(shop) -> None:
    assert "volume shop_data" in await refusal(shop, database(mount(), MODULES, deploy=FREE))
    assert not await shop.risks(database(mount(), MODULES))


@simulated
async def test_label_that_can_only_mean_a_cache_needs_no_consent(shop) -> None:
    for document in (
        database(deploy=FREE),
        database(MODULES, deploy=FREE),
        database(image="redis:7", deploy=FREE),
        database(mount(read_only=True), MODULES, deploy=FREE),
    ):
        assert not await shop.risks(document)


@simulated
async def test_spread_of_replicas_that_share_a_volume_needs_consent_once(shop) -> None:
    await shop.deploy(database(deploy={"replicas": 2}))
    preferences = {"replicas": 3, "placement": {"preferences": [{"spread": "node.id"}]}}
    loose = {"replicas": 3, "placement": {"max_replicas_per_node": 4}}
    for deploy in (SPREAD, loose, preferences, {"mode": "global"}):
        assert "an empty volume shop_data" in await refusal(shop, database(deploy=deploy))
    assert not await shop.risks(database(deploy={"replicas": 3}))
    assert not await shop.risks(database(deploy=SPREAD | FREE))
    await shop.deploy(database(deploy=preferences), confirmed=("volume-detached",))
    assert not await shop.risks(database(deploy=preferences | {"replicas": 4}))


@simulated
async def test_spread_without_local_data_needs_no_consent(shop) -> None:
    share = {"volumes": {"data": {"driver_opts": {"type": "nfs", "device": ":/shop"}}}}
    await shop.deploy(database(deploy={"replicas": 2}) | share)
    assert not await shop.risks(database(deploy=SPREAD) | share)
    assert not await shop.risks(project(other={"image": "web", "deploy": SPREAD}))
