"""A node that is down says nothing about a value or a release."""

import asyncio

import pytest
from msgspec.structs import replace

from manager.store import keys
from manager.store.codec import encode
from manager.store.kv import Put
from shoal.model.changes import Update
from shoal.model.errors import FailedPrecondition
from shoal.model.objects import NodeReport
from shoal.model.states import NodeState
from tests.integration.compose.settings_app import SettingsApp, with_app
from tests.unit.manager.apps.canary_cluster import with_canaries

ON_W1 = 'deploy: {placement: {constraints: ["node.hostname==${NODE:-w1}"]}}'
PINNED = "services: {web: {image: '%s', environment: ['DB=${DB:-one}'], " + ON_W1 + "}}"
SHOP = "services: {web: {image: '%s', deploy: {placement: {constraints: [node.role==manager]}}}"
SHOP += ", db: {image: db, " + ON_W1 + "}}"


async def set_w1(app: SettingsApp, state: NodeState) -> None:
    (node,) = (node for node in app.cluster.memory.nodes() if node.hostname == "w1")
    await app.cluster.manager.write(Update(replace(node, state=state)))
    await asyncio.sleep(60)


@with_app
async def test_value_that_found_no_node_travels_with_the_next_deploy(app: SettingsApp):
    await app.deploy(PINNED % "web:1")
    await set_w1(app, NodeState.DOWN)
    assert not (await app.set(DB="two")).succeeded
    assert not (await app.listed())["DB"].failed
    await set_w1(app, NodeState.READY)
    await app.deploy(PINNED % "web:2")
    assert app.env("web") == {"DB": "two"}


@with_canaries
async def test_value_whose_canary_found_no_node_has_not_failed(canaries):
    app = SettingsApp(canaries.shop)
    routed = "x-shoal-domain: 'shop.test:80', image:"
    await app.deploy(PINNED.replace("image:", routed) % "web:1")
    (node,) = (node for node in app.cluster.memory.nodes() if node.hostname == "w1")
    paused = replace(node, spec=replace(node.spec, availability="pause"))
    await app.cluster.manager.write(Update(paused))
    assert "no old task was touched" in (await app.set(DB="two")).failures[0].outcome
    assert not (await app.listed())["DB"].failed


@with_app
async def test_value_that_chooses_a_missing_node_has_failed(app: SettingsApp):
    await app.deploy(PINNED % "web:1")
    assert not (await app.set(NODE="typo")).succeeded
    assert (await app.listed())["NODE"].failed


async def rename_worker(app: SettingsApp, old: str, new: str) -> None:
    (node,) = (node for node in app.cluster.memory.nodes() if node.hostname == old)
    report = NodeReport(description=replace(node.description, hostname=new), addr="")
    put = Put(keys.describe_key(node.id).encode(), encode(report))
    await app.cluster.manager.kv.txn((), (put,))
    await asyncio.sleep(60)


@with_app
async def test_release_works_while_the_node_of_its_unchanged_database_is_down(app: SettingsApp):
    await app.deploy(SHOP % "web:1")
    await set_w1(app, NodeState.DOWN)
    assert (await app.deploy(SHOP % "web:2")).succeeded
    assert app.cluster.versions() == {1: "deployed", 2: "deployed"}
    await app.deploy(SHOP % "crash")
    await app.rollback()
    assert app.cluster.images()["web"] == "web:2"


async def deploy_without_database(app: SettingsApp) -> None:
    """No node matches the database's constraint, so it waits for none that is absent."""
    await app.deploy(SHOP % "web:1")
    await rename_worker(app, "w1", "w2")
    assert [failure.service for failure in (await app.deploy(SHOP % "web:2")).failures] == [
        "db"
    ]
    assert app.cluster.versions() == {1: "deployed", 2: "failed"}


@with_app
async def test_release_has_worked_once_its_unchanged_database_is_back(app: SettingsApp):
    await deploy_without_database(app)
    await rename_worker(app, "w2", "w1")
    assert app.cluster.versions() == {1: "deployed", 2: "deployed"}
    await app.deploy(SHOP % "crash")
    await app.rollback()
    assert app.cluster.images()["web"] == "web:2"


@with_app
async def test_release_that_was_left_before_its_database_returned_stays_failed(
    app: SettingsApp,
):
    await deploy_without_database(app)
    await app.rollback()
    await rename_worker(app, "w2", "w1")
    assert app.cluster.images()["web"] == "web:1"
    assert app.cluster.versions() == {1: "deployed", 2: "failed", 3: "deployed"}


@with_app
async def test_repeating_a_rollback_that_found_no_node_does_not_succeed(app: SettingsApp):
    await app.deploy(PINNED % "web:1")
    await app.deploy("services: {web: {image: 'web:2'}}")
    await set_w1(app, NodeState.DOWN)
    assert not (await app.rollback()).succeeded
    with pytest.raises(FailedPrecondition, match="the rollback to version 1 failed"):
        await app.rollback()
