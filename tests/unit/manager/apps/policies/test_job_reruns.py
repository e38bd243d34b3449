"""Finished jobs whose dependencies a command replaces."""

import asyncio

from shoal.common.engine_http.callers import acting_as
from shoal.model.states import TaskState
from tests.unit.manager.apps.app_cluster import after, project, simulated
from tests.unit.manager.apps.policies.test_late_one_shots import as_created_by_0_5
from tests.unit.manager.apps.policies.test_one_shots import task_states
from tests.unit.manager.apps.rollout.test_rollout_rights import DEPLOYER, account, caller
from tests.unit.manager.apps.test_updates import deploy_files, update

TOPICS = after("once", "broker", "started")
KINDS = {
    "topics": TOPICS,
    "never": {**TOPICS, "restart": "no"},
    "declared": {**TOPICS, "deploy": {"mode": "replicated-job"}},
}
DATA = {"volumes": [{"type": "volume", "source": "data", "target": "/data"}]}
NO_RECORD = "Shoal has no record of the deploy that created it"


def shop(broker="broker", **services):
    return {**project(broker=broker, **(services or KINDS)), "volumes": {"data": {}}}


def runs(cluster, *names):
    return [task_states(cluster, name).count(TaskState.COMPLETE) for name in names or KINDS]


@simulated
async def test_jobs_run_again_once_their_broker_is_replaced(cluster):
    await cluster.deploy(shop())
    assert (await cluster.deploy(shop("broker:2"))).succeeded
    assert "job topics runs again, because this replaces broker" in cluster.notices
    assert runs(cluster) == [2, 2, 2]
    assert not (await cluster.deploy(shop("broker:2"))).changed
    assert "runs again" not in cluster.notices

    assert (await cluster.rollback()).succeeded
    assert runs(cluster) == [3, 3, 3]
    assert not (await cluster.deploy(shop())).changed


@simulated
async def test_deploy_names_the_finished_jobs_that_it_does_not_repeat(cluster):
    said = (
        "a deploy repeats no unchanged job: declared, never, topics. If that is needed, run"
        " `shoal run shop/declared`, and likewise for the others"
    )
    await cluster.deploy(shop(**KINDS, web="web"))
    assert not (await cluster.deploy(shop(**KINDS, web="web"))).changed
    assert cluster.notices == said
    assert (await cluster.deploy(shop(**KINDS, web="web:2"))).succeeded
    assert (runs(cluster), cluster.notices) == ([1, 1, 1], said)


@simulated
async def test_job_waits_until_the_old_task_of_its_broker_has_stopped(cluster):
    await cluster.deploy(shop())
    (old,) = cluster.running("broker")
    assert (await cluster.deploy(shop("slow"))).succeeded
    stopped_at = cluster.memory.task(old).status.timestamp
    for name in KINDS:
        tasks = cluster.memory.tasks_of_service(cluster.service(name).id)
        assert max(task.created_at for task in tasks) >= stopped_at


@simulated
async def test_deploy_of_the_broker_alone_runs_its_jobs_again(cluster):
    await cluster.deploy(shop())
    assert (await cluster.deploy(shop("broker:2"), services=("broker",))).succeeded
    assert runs(cluster) == [2, 2, 2]
    assert not (await cluster.deploy(shop("broker:2"))).changed


@simulated
async def test_job_that_has_left_the_project_does_not_run_again(cluster):
    await cluster.deploy(shop(topics=TOPICS))
    assert (await cluster.deploy(project(broker="broker:2"))).succeeded
    assert runs(cluster, "topics") == [1]


@simulated
async def test_jobs_follow_an_indirect_dependency(cluster):
    others = {"api": after("api", "broker"), "fill": after("once", "api", "started")}
    await cluster.deploy(shop(**others))
    api = cluster.running("api")
    assert (await cluster.deploy(shop("broker:2", **others))).succeeded
    assert (runs(cluster, "fill"), cluster.running("api")) == ([2], api)


@simulated
async def test_job_that_can_reach_data_does_not_run_again(cluster):
    others = {
        "db": {"image": "db", **DATA},
        "api": after("api", "db"),
        "own": {**TOPICS, "volumes": [{"type": "volume", "source": "data", "target": "/own"}]},
        "seed": {"image": "once", "depends_on": {"broker": {}, "api": {}}},
        "old": TOPICS,
    }
    await cluster.deploy(shop(**others))
    await as_created_by_0_5(cluster, "old")
    others["api"]["image"] = "api:2"
    await cluster.deploy(shop(**others), services=("api",), no_deps=True)

    assert (await cluster.deploy(shop("broker:2", **others), services=("broker",))).succeeded
    assert runs(cluster, "own", "seed", "old") == [1, 1, 1]
    said = "does not run again, although this replaces broker:"
    assert f"job seed {said} db has data. If it is needed, run `shoal run shop/seed`" in (
        cluster.notices
    )
    assert f"job own {said} own has data" in cluster.notices
    assert f"job old {said} {NO_RECORD}" in cluster.notices


@simulated
async def test_notice_does_not_call_a_job_of_the_docker_cli_old(cluster):
    await cluster.deploy(shop())
    services, deployed = cluster.manager.operations.services, cluster.service("declared")
    await services.remove(deployed.id)
    await services.create(deployed.spec)
    await asyncio.sleep(30)

    assert (await cluster.deploy(shop("broker:2"))).succeeded
    said = "job declared does not run again, although this replaces broker:"
    assert f"{said} {NO_RECORD}" in cluster.notices


@simulated
async def test_deploy_that_names_only_a_job_runs_it_once_for_a_new_dependency(cluster):
    await cluster.deploy(shop({"image": "db", **DATA}))
    assert not (await cluster.deploy(shop({"image": "db", **DATA}), services=(*KINDS,))).changed
    changed = shop({"image": "db", "command": ["other"], **DATA})
    assert (await cluster.deploy(changed, services=("broker", *KINDS))).succeeded
    assert runs(cluster) == [1, 1, 1]

    assert (await cluster.deploy(changed, services=(*KINDS,))).succeeded
    assert "job topics runs again, because a dependency has got a new task" in cluster.notices
    assert runs(cluster) == [2, 2, 2]
    assert not (await cluster.deploy(changed, services=(*KINDS,))).changed


@simulated
async def test_job_does_not_run_again_if_the_update_of_its_broker_fails(cluster):
    await cluster.deploy(shop())
    assert not (await cluster.deploy(shop("hung"), timeout=20)).succeeded
    await asyncio.sleep(60)
    assert runs(cluster) == [1, 1, 1]


@simulated
async def test_unchanged_migration_does_not_run_again_for_the_service_that_awaits_it(cluster):
    def app(image):
        migrate = after("once", "broker")
        return shop(migrate=migrate, web=after(image, "migrate", "completed_successfully"))

    await cluster.deploy(app("web"))
    assert not (await cluster.deploy(app("web"), services=("web",))).changed
    assert (await cluster.deploy(app("web:2"))).succeeded
    assert runs(cluster, "migrate") == [1]
    assert "job migrate" not in cluster.notices


@simulated
async def test_update_of_the_image_of_a_broker_runs_its_jobs_again(cluster):
    await deploy_files(cluster, shop())
    cluster.moved["broker"] = "newer"
    assert (await update(cluster)).succeeded
    assert runs(cluster) == [2, 2, 2]
    assert not (await deploy_files(cluster, shop())).changed


@simulated
async def test_job_that_its_own_update_config_would_fail_does_not_run_again(cluster):
    strict = {**KINDS["never"], "deploy": {"update_config": {"failure_action": "pause"}}}
    await cluster.deploy(shop(topics=strict))
    assert (await cluster.deploy(shop("broker:2", topics=strict))).succeeded
    assert "its update_config would count its exit as a failure" in cluster.notices


@simulated
async def test_deployer_replaces_a_broker_without_running_a_privileged_job(cluster):
    privileged = {**TOPICS, "cap_add": ["SYS_ADMIN"]}
    await cluster.deploy(shop(topics=privileged))
    await cluster.manager.create(account(*DEPLOYER))
    with acting_as(caller(*DEPLOYER)):
        assert (await cluster.deploy(shop("broker:2", topics=privileged))).succeeded
    assert "only an admin may run it" in cluster.notices
    assert runs(cluster, "topics") == [1]


@simulated
async def test_old_seed_is_not_repeated_if_a_deploy_replaces_it_while_it_runs(cluster):
    await cluster.deploy(project(seed={"image": "long", "restart": "no"}))
    assert (await cluster.deploy(project(seed={"image": "once", "restart": "no"}))).succeeded
    await asyncio.sleep(60)
    assert sorted(task_states(cluster, "seed")) == [TaskState.COMPLETE, TaskState.SHUTDOWN]


@simulated
async def test_release_of_a_worker_that_exits_with_0_is_rolled_back(cluster):
    await cluster.deploy(project(worker={"image": "long", "restart": "no"}))
    await asyncio.sleep(700)
    [failure] = (
        await cluster.deploy(project(worker={"image": "once", "restart": "no"}))
    ).failures
    assert (failure.rolled_back, failure.message) == (True, "exited with status 0")
