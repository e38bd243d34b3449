"""The advice and the verdict for services whose volumes move or are being copied."""

import asyncio
import shlex

import pytest
from msgspec.structs import replace

from manager.api.live.drain_forecast import drain_forecast
from manager.apps.services.drain_risks import drain_risks
from manager.monitoring.problems.volumes import volume_actions
from manager.orchestration.scheduler.volume_advice import why_ruled_out
from manager.volumes.moves import new_hold
from shoal.model.api.volume_transfer import HoldRequest
from shoal.model.changes import Create, Update
from shoal.model.replication.records import Phase, ReplicatedVolume
from shoal.model.replication.reports import NodeReplication, ReplicationReport
from shoal.model.spec.task import Placement
from shoal.model.states import NodeState
from tests.builders import make_node, make_spec
from tests.doubles.seeded_ids import SeededIds
from tests.unit.manager.apps.app_cluster import AppCluster, simulated
from tests.unit.manager.apps.placed_apps import (
    app,
    bind,
    hosts,
    node_named,
    service,
    set_availability,
    volume,
    waiting,
)
from tests.unit.manager.apps.policies.test_members import KV, checked


def warnings(shop: AppCluster, host: str) -> dict[str, str]:
    return {r.service: r.message for r in drain_risks(shop.memory, node_named(shop, host))}


@simulated
async def test_drain_warning_names_all_volumes_that_move_together(shop: AppCluster) -> None:
    await shop.deploy(
        app(
            nginx=service(volume("src")),
            php=service(volume("uploads"), volume("src")),
            thumbnails=service(volume("uploads"), volume("cache")),
            db=service(volume("db")),
        )
    )
    found = {
        name: shlex.split(text.partition("shoal volume move")[2])
        for name, text in warnings(shop, "w1").items()
    }
    assert found["shop_db"] == ["shop_db", "--to", "NODE"]
    assert found["shop_nginx"] == ["shop_cache", "shop_src", "shop_uploads", "--to", "NODE"]
    for words in found.values():
        request = HoldRequest(volumes=tuple(words[:-2]), source="w1", target="m2")
        new_hold(shop.memory, request, "hold", shop.manager.clock.now())


@simulated
async def test_drain_warning_names_the_node_of_a_replicas_volume(shop: AppCluster) -> None:
    spread = {"replicas": 2, "placement": {"max_replicas_per_node": 1}}
    await shop.deploy(app(db=service(volume("v"), deploy=spread)))
    host = min(hosts(shop, "db"))
    assert f"move shop_v --node {host} --to NODE" in warnings(shop, host)["shop_db"]


@simulated
async def test_drain_warning_knows_that_a_host_path_prevents_the_move(shop: AppCluster) -> None:
    await shop.deploy(app(web=service(volume("v")), db=service(volume("v"), bind("/srv/db"))))
    (host,) = hosts(shop, "web", "db")
    for text in warnings(shop, host).values():
        assert (
            text.index("app stop shop/db") < text.index("/srv/db") < text.index("volume move")
        )


@simulated
async def test_drain_warning_keeps_the_members_of_a_cluster_apart(shop: AppCluster) -> None:
    await shop.deploy(checked())
    first, second, third = (min(hosts(shop, name)) for name in KV)
    text = warnings(shop, first)["shop_kv1"]
    assert f"keep their majority, and it rejoins after `shoal node activate {first}`" in text
    assert "volume move" not in text
    await set_availability(shop, second, "drain")
    text = warnings(shop, first)["shop_kv1"]
    assert "only 1 of the 3 members runs, which is no majority: first bring back kv2" in text
    await set_availability(shop, second, "active")
    await shop.deploy(checked(2), remove_orphans=True)
    assert warnings(shop, first)["shop_kv1"].endswith(f"move shop_kv1 --to {third}")


@simulated
async def test_drained_member_may_wait_while_the_others_have_a_majority(shop: AppCluster):
    def staying(host):
        now = shop.manager.clock.now()
        return drain_forecast(shop.memory, node_named(shop, host), now, SeededIds(1)).staying

    await shop.deploy(checked())
    first, second, _ = (min(hosts(shop, name)) for name in KV)
    assert staying(first) == ("shop_kv1",)
    await set_availability(shop, first, "drain")
    assert (staying(first), staying(second)) == (("shop_kv1",), ())
    assert waiting(shop, "kv1").endswith(f"other members after: shoal node activate {first}")
    assert not list(volume_actions(shop.memory, *shop.memory.pending_tasks()))
    await set_availability(shop, first, "active")
    await shop.deploy(checked(2), remove_orphans=True)
    assert staying(first) == ()
    await set_availability(shop, first, "drain")
    assert waiting(shop, "kv1").endswith(f"volume move shop_kv1 --node {first} --to NODE")


async def deploy_replicated(shop: AppCluster, seconds: float | None):
    """Deploy a replicated volume whose nodes need `seconds` to create it, or never do."""
    for node in list(shop.memory.nodes()):
        report = ReplicationReport(free_bytes=1 << 40)
        record = NodeReplication(id=NodeReplication.id_for(node.id), report=report)
        await shop.manager.write(Create(record))
    document = app(db=service(volume("v")))
    document["volumes"]["v"] = {"labels": {"shoal.volumes.copies": "2"}}
    async with asyncio.TaskGroup() as group:
        deploy = group.create_task(shop.deploy(document))
        if seconds is not None:
            await asyncio.sleep(seconds)
            (stored,) = shop.memory.all_keyed(ReplicatedVolume)
            made = replace(stored.record, phase=Phase.REPLICATED, current=stored.record.copies)
            await shop.manager.write(Update(replace(stored, record=made)))
    return deploy.result()


@simulated
async def test_deploy_waits_while_the_copies_of_a_volume_are_created(shop: AppCluster) -> None:
    assert [f.message for f in (await deploy_replicated(shop, 200)).failures] == []


@pytest.mark.slow
@simulated
async def test_deploy_fails_if_the_copies_are_never_created(shop: AppCluster) -> None:
    (failure,) = (await deploy_replicated(shop, None)).failures
    assert "its two copies are created" in failure.message


@simulated
async def test_warning_for_a_lost_node_advises_a_restore_and_no_move(shop: AppCluster) -> None:
    await shop.deploy(app(db=service(volume("v"), on="w1"), web=service(bind("/srv"), on="w1")))
    lost = replace(node_named(shop, "w1"), state=NodeState.DOWN)
    found = {risk.service: risk.message for risk in drain_risks(shop.memory, lost)}
    assert found["shop_db"].endswith("restore a backup: shoal app restore --app shop --lost")
    assert not any("move" in text or "active again" in text for text in found.values())


def test_node_that_lacks_a_label_is_told_how_to_get_it() -> None:
    def why(constraint: str) -> str:
        spec = make_spec(placement=Placement(constraints=(constraint,)))
        return why_ruled_out(spec, make_node(labels={"zone": "home"}))

    assert why("node.labels.disk == ssd").endswith("`shoal node label host-n1 disk=ssd`")
    assert why("node.labels.zone!=home").endswith("`shoal node label host-n1 --rm zone`")
    assert why("node.role==manager").endswith("it needs node.role==manager")
    assert not why("node.role==worker")
