"""A "y" covers what its question has shown, and not what has come while the owner thought."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from types import SimpleNamespace
from unittest.mock import patch

import msgspec
import pytest
from msgspec.structs import replace

from manager.api.apps import removals
from manager.api.live import node_removal
from manager.store import kv
from manager.store.keys import session_key
from shoal.cli.cluster.nodes import inspect_node
from shoal.cli.consent import confirmation_of, confirming
from shoal.cli.node import add, removal, replacement
from shoal.model.api.hosts import HostForecast, Inventory, InventoryItem
from shoal.model.apps.risks import RiskyChange
from shoal.model.changes import Update
from shoal.model.errors import FailedPrecondition
from shoal.model.nodes.reboots import RollingReboot
from shoal.model.volumes.locations import VolumeClaim
from tests.unit.manager.apps.app_cluster import AppCluster, project, simulated
from tests.unit.manager.apps.found_data import DataOnNodes
from tests.unit.manager.apps.placed_apps import app, node_named, service, volume
from tests.unit.manager.apps.plan.test_consent import Owner, owner_of
from tests.unit.manager.apps.plan.test_consent_of_commands import at_risk, is_drained

DB = service(volume("data"), on="w1")
TWO_DBS = app(db=DB, late=service(volume("orders"), on="w1"))


def listing_volumes(shop: AppCluster):
    """Have the nodes list the volumes that tasks have used."""

    async def read(*_: object, **__: object) -> Inventory:
        return Inventory(
            items=tuple(
                InventoryItem(
                    id=claim.volume,
                    name=claim.volume,
                    app="shop",
                    detail="local",
                    nodes=(claim.node_id,),
                    hostname=claim.hostname,
                )
                for claim in shop.memory.all_keyed(VolumeClaim)
            )
        )

    return read


async def answering(
    owner: Owner, line: str, meanwhile: Callable[[], Awaitable[object]], *answers: str
) -> tuple[int, list[str]]:
    """Run a command during whose first question something happens; return its questions."""
    questions: list[str] = []

    async def answer(lines: list[str], _prompt: str) -> str:
        questions.append("\n".join(lines))
        if len(questions) == 1:
            await meanwhile()
        return answers[len(questions) - 1]

    with (
        patch.object(node_removal, "read_inventory", listing_volumes(owner.shop)),
        patch.object(removals, "read_inventory", listing_volumes(owner.shop)),
        patch("tests.simulation.advice.terminal.AsyncMock", lambda **_: answer),
    ):
        done = await owner.shoal(line, typed="y")
    assert len(questions) == len(answers), done.output
    return done.status, questions


async def nothing() -> None:
    """The cluster stays as it is."""


def has_node(shop: AppCluster, name: str) -> bool:
    return any(node.name == name for node in shop.memory.nodes())


@simulated
async def test_node_rm_asks_once_if_nothing_changes(shop: AppCluster) -> None:
    await shop.deploy(app(db=DB, web=service()))
    DataOnNodes(shop, has_data=True)
    async with owner_of(shop) as owner:
        status, _ = await answering(owner, "node rm w1", nothing, "y")
    assert (status, has_node(shop, "w1")) == (0, False)


@pytest.mark.parametrize("answer", ["y", "n"])
def test_node_rm_asks_about_a_volume_that_came_during_its_question(answer: str) -> None:
    @simulated
    async def run(shop: AppCluster) -> None:
        await shop.deploy(app(db=DB))
        async with owner_of(shop) as owner:
            _, asked = await answering(
                owner, "node rm w1", lambda: shop.deploy(TWO_DBS), "y", answer
            )
        assert ["shop_orders" in question for question in asked] == [False, True]
        assert has_node(shop, "w1") == (answer == "n")
        assert answer == "y" or not is_drained(shop)

    run()


@simulated
async def test_node_rm_of_a_script_stops_for_a_volume_that_came_before_the_drain(
    shop: AppCluster,
) -> None:
    drain = removal._drain

    async def late_drain(*arguments, **more) -> None:
        await shop.deploy(app(db=DB))
        await drain(*arguments, **more)

    async with owner_of(shop) as owner:
        with (
            patch.object(removal, "_drain", late_drain),
            patch.object(node_removal, "read_inventory", listing_volumes(shop)),
        ):
            done = await owner.shoal("node rm w1")
    assert (done.status, has_node(shop, "w1")) == (1, True)
    assert "w1 is drained, but not removed, because this needs consent" in done.output
    assert "shop_data" in done.output


@simulated
async def test_removal_is_refused_if_a_volume_comes_while_the_nodes_are_asked(
    shop: AppCluster,
) -> None:
    async def slow_inventory(*_: object, **__: object) -> Inventory:
        await shop.deploy(app(db=DB))
        return Inventory(items=())

    async with owner_of(shop) as owner:
        with patch.object(node_removal, "read_inventory", slow_inventory):
            answer = await owner.post("/nodes/w1?force=1&confirmed=", {}, "DELETE")
        assert "volume shop_data has just changed its place" in answer
        assert has_node(shop, "w1")
        await owner.post("/nodes/w1?force=1", {}, "DELETE")  # as `docker node rm --force`
    assert not has_node(shop, "w1")


@simulated
async def test_several_nodes_are_removed_together_or_not_at_all(shop: AppCluster) -> None:
    async with owner_of(shop) as owner:
        query = "force=1&confirmed=node-removed&also=m2"
        assert "must be demoted" in await owner.post(f"/nodes/w1?{query}", {}, "DELETE")
    assert has_node(shop, "w1")


@simulated
async def test_dashboard_removes_a_lost_node_only_with_the_ids_of_its_present_risks(
    shop: AppCluster,
) -> None:
    async def shown() -> str:
        answer = await owner.post("nodes/w1/forecast?event=removal", {}, "GET")
        risks = msgspec.json.decode(answer, type=HostForecast).risks
        return "&".join(f"confirmed={risk.id}" for risk in risks)

    await shop.deploy(app(db=DB))
    async with owner_of(shop) as owner:
        earlier = await shown()
        await shop.deploy(TWO_DBS)
        key = session_key(node_named(shop, "w1").id).encode()
        await shop.manager.kv.txn((), (kv.DeleteRange(key),))
        await asyncio.sleep(60)
        assert "shop_orders" in await owner.post(f"nodes/w1/remove?{earlier}", {})
        assert not await owner.post(f"nodes/w1/remove?{await shown()}", {})
    assert not has_node(shop, "w1")


@simulated
async def test_replacement_removes_a_lost_node_with_the_volumes_that_it_has_shown(
    shop: AppCluster,
) -> None:
    async def replace_node(client, _arguments) -> int:
        lost = await inspect_node(client, "w1")
        step = partial(replacement._remove_lost, client, "c", SimpleNamespace(lost=lost))
        with pytest.raises(FailedPrecondition, match="has changed since you were asked"):
            await step()
        risks = await removal.removal_risks(client, [lost])
        await step(confirmed=confirming(map(confirmation_of, risks)))
        return 0

    await shop.deploy(app(db=DB))
    key = session_key(node_named(shop, "w1").id).encode()
    await shop.manager.kv.txn((), (kv.DeleteRange(key),))
    await asyncio.sleep(60)
    async with owner_of(shop) as owner:
        with patch.object(add, "_add", replace_node):
            done = await owner.shoal("node add --replace w1")
    assert done.status == 0, done.output
    assert not has_node(shop, "w1")


@simulated
async def test_drain_asks_about_another_risk_of_the_same_kind(shop: AppCluster) -> None:
    web = service(on="w1")
    await shop.deploy(app(web=web))
    DataOnNodes(shop, has_data=True)
    async with owner_of(shop) as owner:
        _, asked = await answering(
            owner, "node drain w1", lambda: shop.deploy(app(web=web, late=web)), "y", "n"
        )
    assert "shop_late" in asked[1]
    assert not is_drained(shop)


@simulated
async def test_reboot_asks_again_if_it_would_now_end_the_quorum(shop: AppCluster) -> None:
    async def promote() -> None:
        node, other = node_named(shop, "w1"), node_named(shop, "m1")
        spec = replace(node.spec, role="manager")
        await shop.manager.write(
            Update(replace(other, spec=replace(other.spec, role="worker"), manager=None)),
            Update(replace(node, spec=spec, manager=other.manager)),
        )

    async with owner_of(shop) as owner:
        with at_risk("migration-ended"):
            await answering(owner, "node reboot w1 --detach", promote, "y", "n")
    assert not shop.memory.all_keyed(RollingReboot)


@simulated
async def test_label_asks_about_a_service_that_came_during_its_question(
    shop: AppCluster,
) -> None:
    web = {"image": "web", "deploy": {"placement": {"constraints": ["node.labels.disk==ssd"]}}}
    async with owner_of(shop) as owner:
        await owner.shoal("node label w1 disk=ssd")
        await shop.deploy(project(web=web))
        later = project(web=web, late=web)
        _, asked = await answering(
            owner, "node label w1 --rm disk", lambda: shop.deploy(later), "y", "n"
        )
    assert "shop_late" in asked[1]
    assert node_named(shop, "w1").spec.labels["disk"] == "ssd"


@simulated
async def test_app_rm_asks_about_a_volume_that_came_during_its_question(
    shop: AppCluster,
) -> None:
    await shop.deploy(app(db=DB))
    async with owner_of(shop) as owner:
        _, asked = await answering(
            owner, "rm shop --volumes", lambda: shop.deploy(TWO_DBS), "y", "n"
        )
    assert "shop_orders" in asked[1]
    assert set(shop.images()) == {"db", "late"}


@simulated
async def test_app_rm_asks_about_uploads_that_came_during_its_question(
    shop: AppCluster,
) -> None:
    async def upload() -> None:
        DataOnNodes(shop, has_data=True)

    await shop.deploy(project(web="web"))
    async with owner_of(shop) as owner:
        status, _ = await answering(owner, "rm shop", upload, "y", "y")
    assert (status, shop.images()) == (0, {})


@pytest.mark.parametrize("replicas", [0, 2])
def test_dashboard_scales_with_the_ids_that_its_dialog_has_shown(replicas: int) -> None:
    @simulated
    async def run(shop: AppCluster) -> None:
        await shop.deploy(app(db=DB))
        DataOnNodes(shop, has_data=True)
        async with owner_of(shop) as owner:
            answer = await owner.post(f"services/shop_db/risks?replicas={replicas}", {}, "GET")
            (risk,) = msgspec.json.decode(answer, type=list[RiskyChange])
            path, body = "services/shop_db/change?confirmed=", {"Replicas": replicas}
            assert risk.id in await owner.post(path, body)
            assert not await owner.post(path + risk.id, body)

    run()
