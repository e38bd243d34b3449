"""One of several replicas exits with 0 while the others run."""

import asyncio

import pytest

from manager.apps.api_views.app import app_status
from shoal.model.defaults import is_job
from shoal.model.states import TaskState
from tests.unit.manager.apps.app_cluster import APP, after, project, simulated
from tests.unit.manager.apps.policies.test_ended_services import EXIT_0, VOLUMES, end
from tests.unit.manager.apps.policies.test_one_shots import task_states
from tests.unit.manager.apps.test_stop_and_start import DB, restart, scale, start, stop


def workers(image="worker", deploy=None, **settings):
    worker = after(image, "db", "started") | {"deploy": deploy or {"replicas": 3}} | settings
    return project(db=DB, worker=worker) | VOLUMES


@pytest.mark.parametrize("deploy", [{"replicas": 3}, {"mode": "global"}])
@pytest.mark.parametrize("command", ["deploy", "update", "start", "stop, start", "restart"])
def test_replica_stays_ended_until_a_command_brings_it_back(command, deploy):
    @simulated
    async def run(shop):
        await shop.deploy(workers(deploy=deploy))
        count = len(shop.running("worker"))
        await end(shop, "worker", EXIT_0)
        await asyncio.sleep(700)
        assert len(shop.running("worker")) == count - 1
        assert not is_job(shop.service("worker").spec)
        if command == "stop, start":
            await stop(shop)
        if command in ("deploy", "update"):
            image = "worker:2" if command == "update" else "worker"
            verdict = await shop.deploy(workers(image, deploy))
        else:
            verdict = await (restart(shop) if command == "restart" else start(shop))
        assert verdict.succeeded
        assert not verdict.summary.startswith("No changes")
        assert len(shop.running("worker")) == count

    run()


@simulated
async def test_other_replicas_are_restarted_and_scaled_and_the_owner_is_told(shop):
    await shop.deploy(workers())
    await end(shop, "worker", EXIT_0)
    await end(shop, "worker")
    _, worker = app_status(shop.memory, APP, shop.manager.operations.me).services
    assert (worker.running, worker.desired, worker.has_ended) == (2, 3, True)
    assert "`shoal app start shop/worker`" in worker.message

    assert (await scale(shop, worker=4)).succeeded
    assert "a replica of service worker has exited with 0" in shop.notices
    assert len(shop.running("worker")) == 3
    assert (await scale(shop, worker=2)).succeeded
    await asyncio.sleep(10)
    assert (len(shop.running("worker")), shop.notices) == (2, "")


@simulated
async def test_batch_becomes_a_job_when_its_last_replica_exits_however_late(shop):
    await shop.deploy(workers())
    for _ in range(3):
        assert not is_job(shop.service("worker").spec)
        await end(shop, "worker", EXIT_0)
        await asyncio.sleep(700)
    assert is_job(shop.service("worker").spec)
    assert not (await shop.deploy(workers())).changed
    assert task_states(shop, "worker") == [TaskState.COMPLETE] * 3


@simulated
async def test_replica_of_a_worker_that_has_run_for_ten_minutes_is_restarted(shop):
    await shop.deploy(workers())
    await asyncio.sleep(700)
    await end(shop, "worker", EXIT_0)
    assert len(shop.running("worker")) == 3


@simulated
async def test_deploy_brings_back_a_replica_with_a_restart_key_unless_it_has_data(shop):
    mailer = {"image": "mailer", "restart": "on-failure", "deploy": {"replicas": 3}}
    document = workers(restart="no")
    document["services"]["mailer"] = mailer
    await shop.deploy(document)
    await end(shop, "worker", EXIT_0)
    await end(shop, "mailer", EXIT_0)
    assert (await shop.deploy(document)).succeeded
    assert (len(shop.running("mailer")), len(shop.running("worker"))) == (3, 2)
    assert shop.notices == (
        "a replica of service worker has exited with 0; it is not started, because db has data."
        " To run it again, use `shoal app start shop/worker`"
    )


@simulated
async def test_setup_step_that_is_awaited_healthy_becomes_a_job(shop):
    await shop.deploy(project(certificates="tool", search=after("search", "certificates")))
    await end(shop, "certificates", EXIT_0)
    assert is_job(shop.service("certificates").spec)
