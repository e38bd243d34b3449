"""Deploys whose new tasks would lack a sidecar, or a backend on a node without Shoal."""

import asyncio
from typing import Any

import pytest
from msgspec.structs import replace

from manager.monitoring.problems.missing_backends import (
    cut_off_services,
    owners_without_sidecars,
)
from shoal.model.api.apps.canaries import CanaryOptions
from shoal.model.api.problems import Severity
from shoal.model.canary.records import Canary
from shoal.model.changes import Create, Update
from shoal.model.errors import InvalidArgument
from shoal.model.nodes.restarts import NodeRestart
from tests.unit.manager.apps.app_cluster import AppCluster, project, simulated
from tests.unit.manager.apps.canary_cluster import CanaryCluster, web, with_canaries
from tests.unit.manager.apps.placed_apps import app, node_named, service, volume

ON_DB = {"depends_on": {"db": {"condition": "service_started"}}}
SIDE = {"image": "side", "network_mode": "service:web"}


def site(image: str, **more: Any) -> dict[str, Any]:
    return app(db=service(volume("data"), on="w1"), web=service(on="m1", image=image, **more))


async def stop_shoal(shop: AppCluster) -> None:
    node, now = node_named(shop, "w1"), shop.manager.clock.now()
    away = replace(node, lost_since=now, answered_at=now)
    await shop.manager.write(Create(NodeRestart(id=NodeRestart.id_for(node.id))), Update(away))
    await asyncio.sleep(1)


async def start_shoal(shop: AppCluster) -> None:
    back = replace(node_named(shop, "w1"), lost_since=None, answered_at=None)
    await shop.manager.write(Update(back))


@simulated
async def test_deploy_keeps_the_old_client_until_shoal_is_back(shop: AppCluster) -> None:
    await shop.deploy(site("one", **ON_DB))
    old = shop.running("web")
    await stop_shoal(shop)
    deploying = shop.start(shop.deploy(site("two", **ON_DB)))
    await asyncio.sleep(9)
    details = [event.progress.detail for event in shop.events if event.progress]
    assert any("Shoal to run on node w1" in text and "reach db" in text for text in details)
    assert (shop.running("web"), list(cut_off_services(shop.memory))) == (old, [])
    await start_shoal(shop)
    assert (await deploying).succeeded
    assert shop.running("web").isdisjoint(old)


@simulated
async def test_wait_for_a_named_backend_ends_with_the_timeout(shop: AppCluster) -> None:
    named = {"environment": {"URL": "postgres://db:5432/shop"}}
    await shop.deploy(site("one", **named))
    old = shop.running("web")
    await stop_shoal(shop)
    (failure,) = (await shop.deploy(site("two", **named), timeout=30)).failures
    assert "cannot reach db while Shoal does not run on node w1" in failure.message
    assert failure.outcome.startswith("web was not changed")
    assert shop.running("web") == old


@simulated
async def test_service_that_needs_no_backend_there_is_updated(shop: AppCluster) -> None:
    await shop.deploy(site("one"))
    await stop_shoal(shop)
    assert (await shop.deploy(site("two"), timeout=30)).succeeded
    assert [problem.severity for problem in cut_off_services(shop.memory)] == [Severity.WARNING]


@simulated
async def test_rollback_does_not_wait_and_status_names_the_cause(shop: AppCluster) -> None:
    await shop.deploy(site("one", **ON_DB))
    await shop.deploy(site("two", **ON_DB))
    await stop_shoal(shop)
    async with asyncio.timeout(60):
        assert (await shop.rollback()).succeeded
    (problem,) = cut_off_services(shop.memory)
    assert problem.title == "New tasks of shop_web cannot reach shop_db"
    assert (problem.severity, problem.hosts) == (Severity.ERROR, ("w1",))
    async with asyncio.timeout(60):  # the present task has nothing to lose
        assert (await shop.deploy(site("three", **ON_DB))).succeeded
    await start_shoal(shop)
    assert not list(cut_off_services(shop.memory))


@simulated
async def test_owner_with_more_tasks_than_its_sidecar_is_reported(shop: AppCluster) -> None:
    for owner, sidecar, advice in (
        ({}, {}, ""),
        ({"replicas": 2}, {}, "set deploy.replicas: 2 for side"),
        ({"replicas": 2}, {"replicas": 2}, ""),
        ({"replicas": 2}, {"replicas": 0}, ""),
        ({"mode": "global"}, {"replicas": 1}, "set deploy.mode: global for side"),
    ):
        document = project(
            web={"image": "one", "deploy": owner}, side=SIDE | {"deploy": sidecar}
        )
        assert (await shop.deploy(document)).succeeded
        warnings = [line for line in shop.notices.splitlines() if "the sidecar side" in line]
        reasons = [problem.reason for problem in owners_without_sidecars(shop.memory)]
        assert len(warnings) == len(reasons) == bool(advice)
        assert all(line.startswith("warning") for line in warnings)
        assert all(advice in text for text in (*warnings, *reasons))


@with_canaries
async def test_plan_decides_whether_a_canary_needs_a_sidecar(cluster: CanaryCluster) -> None:
    shop, side = cluster.shop, SIDE | {"deploy": {"replicas": 2}}
    await shop.deploy(project(web=web("one")))
    with pytest.raises(InvalidArgument, match="it shares namespaces"):
        await shop.deploy(project(web=web("two"), side=side), canary=CanaryOptions(share=10))
    assert (await shop.deploy(project(web=web("two"), side=side))).succeeded
    assert "without a canary: it shares namespaces" in shop.notices
    assert not shop.memory.all_keyed(Canary)
    assert (await shop.deploy(project(web=web("three")), remove_orphans=True)).succeeded
    assert shop.memory.all_keyed(Canary)


@simulated
async def test_renamed_client_waits_for_shoal_too(shop: AppCluster) -> None:
    keys = ON_DB | {"x-shoal-domain": "a.test:80"}
    await shop.deploy(site("one", **keys))
    await stop_shoal(shop)
    renamed = site("two", **keys)
    renamed["services"]["front"] = renamed["services"].pop("web")
    (failure,) = (await shop.deploy(renamed, timeout=30, remove_orphans=True)).failures
    assert "cannot reach db" in failure.message
    assert shop.running("web")


@simulated
async def test_renamed_worker_is_not_removed_before_shoal_is_back(shop: AppCluster) -> None:
    await shop.deploy(site("one", **ON_DB))
    await stop_shoal(shop)
    renamed = site("two", **ON_DB)
    renamed["services"]["mailer"] = renamed["services"].pop("web")
    (failure,) = (await shop.deploy(renamed, timeout=30, remove_orphans=True)).failures
    assert "cannot reach db" in failure.message
    assert shop.running("web")
    await start_shoal(shop)
    assert (await shop.deploy(renamed, remove_orphans=True)).succeeded
    assert shop.images().keys() == {"db", "mailer"}
