"""A service does not start without its existing data, unless the owner consents."""

import asyncio
from typing import Any

import pytest

from manager.apps.plan.risk_confirmation import UnconfirmedRisks
from manager.orchestration.scheduler.app_nodes import live_tasks
from shoal.model.objects import TaskStatus
from shoal.model.states import TaskState
from tests.unit.manager.apps.app_cluster import AppCluster, project, simulated
from tests.unit.manager.apps.placed_apps import app, bind, hosts, service, volume
from tests.unit.manager.apps.plan.test_risks import database, mount


async def refusal(shop: AppCluster, document: dict[str, Any], **options: Any) -> str:
    await asyncio.sleep(1)  # a new leader writes by itself
    before = shop.memory.revision
    (risk,) = await shop.unconfirmed_risks(document, confirmed=(), **options)
    assert (risk.kind, shop.memory.revision) == ("volume-detached", before)
    return risk.message


async def rollback_risks(shop: AppCluster) -> tuple:
    with pytest.raises(UnconfirmedRisks) as raised:
        await shop.rollback(confirmed=())
    return raised.value.risks


@simulated
async def test_constraint_that_rules_out_the_node_of_a_volume_needs_consent(shop) -> None:
    data = volume("data")
    await shop.deploy(app(db=service(data, on="w1")))
    renamed = app(store=service(data, on="m2"))
    message = await refusal(shop, renamed, remove_orphans=True)
    assert "service store: volume shop_data is on w1, which its constraints rule out" in message
    added = app(db=service(data, on="w1"), backup=service(data | {"read_only": True}, on="m2"))
    assert "service backup: volume shop_data is on w1" in await refusal(shop, added)
    abandons = {"labels": {"shoal.volumes.abandon": "w1"}}
    for harmless in (service(data), service(data, on="m2", deploy=abandons)):
        assert not await shop.risks(app(store=harmless), remove_orphans=True)
    assert not await shop.risks(app(db=service(data, on="m2")))  # its task waits instead
    await shop.deploy(renamed, remove_orphans=True, confirmed=("volume-detached",))
    assert hosts(shop, "store") == {"m2"}
    assert not await shop.risks(renamed, force_recreate=True)


@simulated
async def test_renamed_service_needs_consent_to_start_empty_beside_its_orphan(shop) -> None:
    await shop.deploy(database())
    renamed = database(mount("other"), key="store")
    assert "without the data in volume shop_data" in await refusal(shop, renamed)
    assert not await shop.risks(database(mount("other"), key="cache", image="cache"))
    await shop.deploy(renamed, confirmed=("volume-detached",))
    assert not await shop.risks(renamed, force_recreate=True)


@simulated
async def test_rollback_from_a_working_release_to_another_volume_needs_consent(shop) -> None:
    await shop.deploy(database())
    await shop.deploy(database(mount("other")))
    (risk,) = await rollback_risks(shop)
    assert "/data changes from volume shop_other to volume shop_data" in risk.message
    assert (await shop.rollback(confirmed=("volume-detached",))).succeeded


@simulated
async def test_rollback_that_takes_a_databases_volume_away_needs_consent(shop) -> None:
    await shop.deploy(project(web="web", db="db"))
    await shop.deploy(database(mount(target="/var/lib/mysql")))
    (risk,) = await rollback_risks(shop)
    assert "no longer mounted" in risk.message


@simulated
async def test_rollback_of_a_failed_volume_change_needs_no_consent(shop) -> None:
    pausing = {"update_config": {"failure_action": "pause"}}
    await shop.deploy(database(deploy=pausing))
    failed = await shop.deploy(database(mount("other"), image="crash", deploy=pausing))
    assert not failed.succeeded
    assert (await shop.rollback(confirmed=())).succeeded
    assert "changes from volume shop_other" in shop.notices


@simulated
async def test_rollback_from_a_working_release_to_another_share_needs_consent(shop) -> None:
    for export in (":/old", ":/new"):
        share = {"driver_opts": {"type": "nfs", "o": "addr=nas", "device": export}}
        await shop.deploy(database() | {"volumes": {"data": share}})
    (risk,) = await rollback_risks(shop)
    assert "gets another device" in risk.message


@simulated
async def test_constraint_that_rules_out_the_node_of_a_host_path_needs_consent(shop) -> None:
    data = bind("/srv/db")
    shop.node_files.put("/srv/db", "w1")
    await shop.deploy(app(db=service(data)))
    renamed = app(store=service(data, on="m2"))
    with pytest.raises(
        UnconfirmedRisks, match="/srv/db was on w1, and it starts with an empty"
    ):
        await shop.deploy(renamed, remove_orphans=True, confirmed=())
    abandons = service(data, on="m2", deploy={"labels": {"shoal.volumes.abandon": "w1"}})
    assert not await shop.risks(app(store=abandons), remove_orphans=True)
    shop.node_files.put("/srv/db", "m2")
    assert not await shop.risks(renamed, remove_orphans=True)


@simulated
async def test_host_path_that_has_vanished_is_created_only_with_consent(shop) -> None:
    shop.node_files.put("/srv/db", "w1")
    await shop.deploy(app(db=service(bind("/srv/db"))))
    del shop.node_files.states["w1"]["/srv/db"]
    edited = app(db=service(bind("/srv/db"), user="7"))
    assert "/srv/db was on w1" in await refusal(shop, edited)
    await shop.deploy(edited, confirmed=("volume-detached",))
    assert not await shop.risks(edited, force_recreate=True)


@simulated
async def test_host_path_that_no_task_has_used_is_created_without_consent(shop) -> None:
    await shop.deploy(app(db=service(bind("/srv/db"), deploy={"replicas": 0})))
    assert not await shop.risks(app(db=service(bind("/srv/db"), deploy={"replicas": 1})))


async def crash_without(shop: AppCluster, path: str, name: str) -> None:
    shop.node_files.states["w1"].pop(path, None)
    (task,) = live_tasks(shop.memory, [f"shop_{name}"])
    await shop.report(task, TaskStatus(state=TaskState.FAILED, err="task: non-zero exit (1)"))
    await asyncio.sleep(300)


@simulated
async def test_restart_waits_for_a_host_path_that_has_vanished(shop) -> None:
    reader = service(bind("/srv/db", read_only=True))
    document = app(db=service(bind("/srv/db"), on="w1"), web=reader)
    await shop.deploy(document)
    for name in ("db", "web"):
        await crash_without(shop, "/srv/db", name)
        assert not shop.node_files.hosts_with("/srv/db")
    await shop.deploy(app(other=service(image="other")), confirmed=())
    await asyncio.sleep(300)
    assert not shop.node_files.hosts_with("/srv/db")
    shop.node_files.put("/srv/db", "w1")
    await asyncio.sleep(60)
    assert shop.running("db")


@simulated
async def test_consent_creates_a_vanished_host_path_only_once(shop) -> None:
    await shop.deploy(app(db=service(bind("/srv/db"), on="w1")))
    await crash_without(shop, "/srv/db", "db")
    edited = app(db=service(bind("/srv/db"), on="w1", user="7"))
    await refusal(shop, edited)
    assert (await shop.deploy(edited, confirmed=("volume-detached",))).succeeded
    await crash_without(shop, "/srv/db", "db")
    assert not shop.node_files.hosts_with("/srv/db")


@simulated
async def test_restart_creates_a_temporary_or_requested_host_path_again(shop) -> None:
    mounts = {"thumbs": bind("/tmp/thumbs"), "logs": bind("/srv/logs", create_host_path=True)}
    await shop.deploy(app(**{name: service(at, on="w1") for name, at in mounts.items()}))
    for name, at in mounts.items():
        await crash_without(shop, at["source"], name)
        assert shop.node_files.hosts_with(at["source"]) == {"w1"}
