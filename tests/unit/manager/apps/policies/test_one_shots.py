"""Services without `restart` that exit with 0 during the deploy that creates them."""

import asyncio
from typing import Any

import pytest

from manager.apps.api_views.app import app_status
from manager.apps.files.drift import drift_of
from manager.apps.files.edits import converted
from manager.apps.intents.edit import edit_intent
from manager.apps.services.service_specs import with_network_names
from shoal.model.defaults import Mode, is_job, mode_of, restart_rule
from shoal.model.ids import NodeID
from shoal.model.states import TaskState
from tests.unit.manager.apps.app_cluster import APP, AppCluster, after, project, simulated

# `job` exits after 10 s, while the deploy still waits for `slow`.
SHOP = project(web="slow", seed="job")


def task_states(cluster: AppCluster, name: str) -> list[TaskState]:
    tasks = cluster.memory.tasks_of_service(cluster.service(name).id)
    return [task.status.state for task in tasks]


def states(cluster: AppCluster) -> dict[str, str]:
    status = app_status(cluster.memory, APP, NodeID(""))
    return {service.name: service.state for service in status.services}


@simulated
async def test_service_that_exits_with_0_becomes_a_job_and_runs_once(
    cluster: AppCluster,
) -> None:
    verdict = await cluster.deploy(SHOP)
    assert verdict.succeeded
    assert "service seed exited with status 0" in cluster.notices
    assert mode_of(cluster.service("seed").spec) is Mode.REPLICATED_JOB

    await asyncio.sleep(60)
    assert (await cluster.deploy(SHOP)).summary == "No changes: shop is at version 1"
    assert cluster.notices == (
        "a deploy repeats no unchanged job: seed. If that is needed, run `shoal run shop/seed`"
    )
    assert task_states(cluster, "seed") == [TaskState.COMPLETE]
    assert states(cluster) == {"seed": "completed", "web": "running"}
    assert cluster.versions() == {1: "deployed"}


@simulated
async def test_exit_0_after_two_crashes_is_not_a_crash_loop(cluster: AppCluster) -> None:
    assert (await cluster.deploy(project(loader="third-try"))).succeeded
    assert states(cluster) == {"loader": "completed"}


@simulated
async def test_dependents_of_one_shot_service_start(cluster: AppCluster) -> None:
    document = project(
        seed="once", web=after("web", "seed", "started"), api=after("api", "seed")
    )
    assert (await cluster.deploy(document)).succeeded
    assert states(cluster) == {"api": "running", "seed": "completed", "web": "running"}


@simulated
async def test_replicas_and_global_services_run_once_each(cluster: AppCluster) -> None:
    document = project(
        three={"image": "once", "deploy": {"replicas": 3}},
        everywhere={"image": "once", "deploy": {"mode": "global"}},
    )
    assert (await cluster.deploy(document)).succeeded
    await asyncio.sleep(60)
    assert not (await cluster.deploy(document)).changed
    assert task_states(cluster, "three") == [TaskState.COMPLETE] * 3
    nodes = len(list(cluster.memory.nodes()))
    assert task_states(cluster, "everywhere") == [TaskState.COMPLETE] * nodes


@simulated
async def test_job_runs_once_even_if_client_disconnects(cluster: AppCluster) -> None:
    async with asyncio.TaskGroup() as group:
        deploy = group.create_task(cluster.deploy(SHOP))
        await asyncio.sleep(3)
        deploy.cancel()
    await asyncio.sleep(60)
    assert (await cluster.deploy(SHOP)).succeeded
    assert task_states(cluster, "seed") == [TaskState.COMPLETE]
    assert cluster.versions() == {1: "deployed"}


@simulated
async def test_changed_job_runs_again_and_restart_makes_it_a_service(
    cluster: AppCluster,
) -> None:
    await cluster.deploy(project(seed="once"))
    assert (await cluster.deploy(project(seed="job"))).succeeded
    assert "add restart: unless-stopped" in cluster.notices
    assert task_states(cluster, "seed") == [TaskState.COMPLETE] * 2

    server = {"image": "web", "restart": "unless-stopped"}
    assert (await cluster.deploy(project(seed=server))).succeeded
    assert states(cluster) == {"seed": "running"}

    assert (await cluster.rollback(1)).succeeded
    assert states(cluster) == {"seed": "completed"}
    assert not (await cluster.deploy(project(seed="once"))).changed


@pytest.mark.slow
@simulated
async def test_restart_always_services_do_not_become_jobs(cluster: AppCluster) -> None:
    def always(**images):
        return project(**{k: {"image": v, "restart": "always"} for k, v in images.items()})

    await cluster.deploy(always(late="job", changed="web"))  # returns before `late` exits
    verdict = await cluster.deploy(always(late="job", changed="once", new="once"))
    assert {"new", "changed"} <= {failure.service for failure in verdict.failures}
    assert not any(is_job(service.spec) for service in cluster.memory.services())
    assert len(task_states(cluster, "late")) > 1


@simulated
async def test_on_failure_service_that_exits_with_0_is_completed(cluster: AppCluster) -> None:
    document = project(
        db="slow", setup={**after("once", "db", "started"), "restart": "on-failure"}
    )
    assert (await cluster.deploy(document)).succeeded
    assert not (await cluster.deploy(document)).changed
    assert states(cluster) == {"db": "running", "setup": "completed"}
    assert task_states(cluster, "setup") == [TaskState.COMPLETE]


@simulated
async def test_editor_keeps_the_job_until_restart_is_added(cluster: AppCluster) -> None:
    await cluster.deploy(project(seed="once"))

    async def edit(before: dict[str, Any], edited: dict[str, Any]) -> None:
        spec = cluster.service("seed").spec
        names: dict[str, str] = {n.id: n.name for n in cluster.memory.networks()}
        stored = [with_network_names(spec, names)]
        old, new = (converted(project(seed=seed), {}, stored) for seed in (before, edited))
        assert not [place for place in drift_of(cluster.memory, old) if "image" not in place]
        assert (await cluster.roll_out(edit_intent(cluster.memory, old, new), 0)).succeeded

    changed = {"image": "once", "command": ["again"]}
    await edit({"image": "once"}, changed)
    assert task_states(cluster, "seed") == [TaskState.COMPLETE] * 2
    await edit(changed, {"image": "web", "restart": "always"})
    assert states(cluster) == {"seed": "running"}


@simulated
async def test_restart_policy_condition_accepts_compose_restart_values(
    cluster: AppCluster,
) -> None:
    conditions = {"unless-stopped": "any", "Always": "any", "no": "none", "none": "none"}
    services = {
        word.lower(): {"image": "web", "deploy": {"restart_policy": {"condition": word}}}
        for word in conditions
    }
    assert (await cluster.deploy(project(**services))).succeeded
    for word, condition in conditions.items():
        assert restart_rule(cluster.service(word.lower()).spec).condition == condition


@simulated
async def test_deploy_waits_for_a_new_service_named_like_a_setup(cluster: AppCluster) -> None:
    document = project(**{"db": "db", "cluster-init": "job", "setup": "web"})
    assert (await cluster.deploy(document)).succeeded
    await asyncio.sleep(60)
    assert states(cluster) == {"cluster-init": "completed", "db": "running", "setup": "running"}
    assert task_states(cluster, "cluster-init") == [TaskState.COMPLETE]

    started = cluster.manager.clock.now()
    assert (await cluster.deploy(project(setup="web:2", initech="web"))).succeeded
    assert (cluster.manager.clock.now() - started).total_seconds() < 30
