"""Git, the dashboard and other commands follow no moved tag in an app with data."""

import asyncio

import msgspec

from shoal.model.volumes.locations import AnonymousVolumes
from tests.integration.compose.settings_app import SettingsApp, with_app
from tests.unit.manager.apps.test_moved_tags import AUTH, app
from tests.unit.manager.apps.test_updates import contents
from tests.unit.manager.automation.git.git_cluster import GitCluster, with_git

SHOP = """\
services:
  db: {image: db, volumes: ["data:/data"]}
  auth: {image: "acme/auth:${TAG:-latest}", environment: {MODE: "${MODE:-a}"}}
  web: {image: "acme/auth:${WEB:-1}"}
volumes: {data: {}}
"""


async def with_moved_tags(shop: SettingsApp) -> None:
    shop.cluster.moved = {"db": "old", AUTH: "old"}
    await shop.deploy(SHOP)
    shop.cluster.moved = {"db": "new", AUTH: "new"}


@with_git
async def test_push_keeps_public_images_and_refresh_takes_them(cluster: GitCluster) -> None:
    shop = cluster.shop
    shop.moved = {"db": "old", AUTH: "old"}
    cluster.git.push(lambda: {"Document": app(db="db")})
    await cluster.add()
    assert (await cluster.result()).state == "deployed"
    (task,) = shop.memory.tasks_of_service(shop.service("db").id)
    identity = AnonymousVolumes.id_for(task.service_id)
    await shop.manager.create(
        AnonymousVolumes(id=identity, node_id=task.node_id, hostname="", names={"/data": "f00"})
    )
    shop.moved = {"db": "new", AUTH: "new"}
    for greeting, state in (("hello", "unchanged"), ("hi", "deployed")):
        cluster.git.push(lambda greeting=greeting: {"Document": app(greeting, db="db")})
        await cluster.sync()
        assert (await cluster.result()).state == state
        assert contents(shop, "db", "auth") == ["old", "old"]
    await cluster.add(Refresh="@hourly")
    await asyncio.sleep(4000)
    assert contents(shop, "db", "auth") == ["new", "new"]


@with_app
async def test_variable_changes_no_image_but_the_one_that_it_names(shop: SettingsApp) -> None:
    await with_moved_tags(shop)
    await shop.set(MODE="b", TAG="latest")
    assert shop.env("auth") == {"MODE": "b"}
    await shop.set(WEB="latest")  # the tag of `auth`
    assert f"warning: the tag {AUTH}:latest has moved" in shop.notices
    assert contents(shop.cluster, "db", "auth", "web") == ["old"] * 3
    await shop.set(WEB="2")
    assert contents(shop.cluster, "db", "auth", "web") == ["old", "old", "new"]


@with_app
async def test_rollback_does_not_resolve_the_tag_of_a_variable_again(shop: SettingsApp) -> None:
    await with_moved_tags(shop)
    await shop.deploy(SHOP.replace("MODE:-a", "MODE:-b"))
    await shop.set(TAG="2")
    shop.cluster.moved[AUTH] = "newest"
    await shop.rollback(1)
    assert shop.env("auth") == {"MODE": "a"}
    assert contents(shop.cluster, "db", "auth") == ["old", "new"]


@with_git
async def test_dashboard_edit_and_restart_keep_the_images(cluster: GitCluster) -> None:
    shop = SettingsApp(cluster.shop)
    await with_moved_tags(shop)
    source = msgspec.json.decode(b"".join(await cluster.send("GET", "shop/source")))
    text = source["Text"].replace("MODE:-a", "MODE:-b")
    text = text.replace("  web:", f"  worker: {{image: {AUTH}}}\n  web:")
    said = await cluster.send("POST", "shop/edit", {**source, "Text": text, "Confirmed": []})
    assert b"acme/auth:latest has moved" in b"".join(said)
    tasks = cluster.shop.running("auth")
    await cluster.send("POST", "shop/restart", {"Confirmed": []})
    assert cluster.shop.running("auth").isdisjoint(tasks)
    assert shop.env("auth") == {"MODE": "b"}
    assert contents(cluster.shop, "db", "auth", "worker") == ["old"] * 3
