"""A commit reaches the running services of an app, and starts no stopped one."""

import asyncio

from manager.state.view import is_stopped
from tests.unit.manager.apps.app_cluster import after, project
from tests.unit.manager.automation.git.git_cluster import GitCluster, with_git


def push(cluster: GitCluster, **services) -> None:
    cluster.git.push(lambda: {"Document": project(**services)})


async def deploy_and_stop(cluster: GitCluster, *stopped: str, **services) -> None:
    push(cluster, **services)
    await cluster.add()
    assert (await cluster.result()).state == "deployed"
    await cluster.send("POST", "shop/stop", {"Services": stopped})


def migration(command: str) -> dict:
    return {"image": "job", "command": command}


@with_git
async def test_commit_updates_all_services_and_starts_none(cluster: GitCluster) -> None:
    await deploy_and_stop(cluster, "mail", web=after("v1", "mail"), mail="v1")
    push(cluster, web=after("v2", "mail"), mail="v2")
    assert (await cluster.result()).state == "deployed"
    assert cluster.shop.images() == {"web": "v2", "mail": "v2"}
    assert is_stopped(cluster.memory, cluster.shop.service("mail"))


@with_git
async def test_failed_commit_beside_a_stopped_service_is_not_repeated(cluster) -> None:
    await deploy_and_stop(cluster, "mail", web="v1", mail="v1")
    push(cluster, web="crash", mail="v2")
    assert (await cluster.result(400)).state == "failed"
    assert len(cluster.git.deploys) == 2
    assert is_stopped(cluster.memory, cluster.shop.service("mail"))


@with_git
async def test_commit_whose_migration_is_stopped_needs_a_confirmation(cluster) -> None:
    old, fixed, new = (after(v, "db", "completed_successfully") for v in ("v1", "v2", "v3"))
    await deploy_and_stop(cluster, "db", web=old, db=migration("one"))
    push(cluster, web=fixed, db=migration("one"))
    assert (await cluster.result()).state == "deployed"
    push(cluster, web=new, db=migration("two"))
    (risk,) = (await cluster.result()).risks
    assert "shoal app start shop/db" in risk.message
    assert cluster.shop.images()["web"] == "v2"
    await cluster.sync(Confirmed=[risk.id])
    assert (await cluster.result()).state == "deployed"


@with_git
async def test_waiting_commit_lets_a_slow_start_finish(cluster: GitCluster) -> None:
    await deploy_and_stop(cluster, web=after("v1", "db"), db="slow")
    push(cluster, web=after("v2", "db"), db="slow")
    assert (await cluster.result()).state == "skipped"
    assert b"Started shop" in (await cluster.send("POST", "shop/start"))[-1]
    assert (await cluster.result()).state == "deployed"
    assert not is_stopped(cluster.memory, cluster.shop.service("web"))


@with_git
async def test_commit_lets_a_users_deploy_start_all_services(cluster: GitCluster) -> None:
    services = {"web": after("v1", "db"), "db": "slow"}
    await deploy_and_stop(cluster, **services)
    push(cluster, web=after("v2", "db"), db="slow")
    await asyncio.sleep(100)
    await cluster.send("POST", "shop/deploy", {"Document": project(**services)})
    assert (await cluster.result()).state == "deployed"
    assert not is_stopped(cluster.memory, cluster.shop.service("web"))
