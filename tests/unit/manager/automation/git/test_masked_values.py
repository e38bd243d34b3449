"""Stored values do not reach viewers or alerts through the text of a failure."""

import asyncio

import msgspec
from msgspec.structs import replace

from manager.automation.git.logs import stored_lines
from manager.monitoring.alerts.rules import alert_of
from manager.store.codec import encode
from manager.store.keys import status_key
from manager.store.kv import Put
from shoal.model.api.apps.rollouts import RolloutStatus
from shoal.model.api.routes.history_routes import SERVICE_OUTPUT
from shoal.model.api.routes.shoal_routes import APP_ROLLOUT
from shoal.model.changes import Create
from shoal.model.git.jobs import Failed
from shoal.model.objects import ContainerStatus
from tests.doubles.git_jobs import person
from tests.unit.manager.apps.app_cluster import project
from tests.unit.manager.apps.canary_cluster import LOG_LINE
from tests.unit.manager.automation.git.git_cluster import GitCluster, deployed, with_git

VIEWER = person("vera", "viewer")
DOWNLOAD = "cannot build web: https://maps.test/?key={}: status 404"


async def set_key(cluster: GitCluster, value: str, app: str = "shop") -> None:
    await cluster.send("POST", f"{app}/variables", {"Set": {"KEY": value}})


async def stored_and_shown(cluster: GitCluster, app: str = "shop") -> str:
    log = stored_lines(cluster.memory, cluster.manager.sealer, app)
    shown = (await cluster.status(), await cluster.problems(), log)
    return msgspec.json.encode(shown).decode()


@with_git
async def test_build_failure_names_the_variable_instead_of_its_value(cluster: GitCluster):
    await set_key(cluster, "paid for/key")
    cluster.git.build_failure = Failed(message=DOWNLOAD.format("paid%20for%2Fkey"))
    await cluster.add()
    assert (await cluster.result(30)).message == DOWNLOAD.format("${KEY}")
    assert "paid" not in await stored_and_shown(cluster)


@with_git
async def test_value_that_is_replaced_during_the_build_is_masked(cluster: GitCluster):
    await set_key(cluster, "paid-for-key")
    cluster.git.build_seconds = 60
    cluster.git.build_failure = Failed(message=DOWNLOAD.format("paid-for-key"))
    await cluster.add()
    await asyncio.sleep(30)
    await set_key(cluster, "another-key")
    await asyncio.sleep(35)
    assert "key=${KEY}" in (shown := await stored_and_shown(cluster))
    assert "paid" not in shown


@with_git
async def test_review_app_masks_the_shared_values_before_it_has_copies(cluster: GitCluster):
    await set_key(cluster, "paid-for-key", "shop:review")
    cluster.push("v2", "fix")
    cluster.git.build_failure = Failed(message=DOWNLOAD.format("paid-for-key"))
    await cluster.add(Review=["*"], ReviewDomain="review.example.com")
    await asyncio.sleep(60)
    (review,) = (await cluster.status()).reviews
    assert review.message == DOWNLOAD.format("${KEY}")


@with_git
async def test_job_log_is_masked_when_it_is_stored(cluster: GitCluster):
    await set_key(cluster, "paid-for-key")
    run = cluster.git.run

    async def printing(job):
        async for event in run(job):
            lines = (replace(line, text=f"{line.text} paid-for-key") for line in event.lines)
            yield replace(event, lines=tuple(lines))

    cluster.manager.outside.run_git_job = printing
    cluster.elect()
    await cluster.add()
    await asyncio.sleep(30)
    assert "${KEY}" in (shown := await stored_and_shown(cluster))
    assert "paid" not in shown


@with_git
async def test_command_gets_the_masked_output_of_a_task(cluster: GitCluster):
    await set_key(cluster, LOG_LINE)
    await deployed(cluster)
    (service,) = cluster.memory.services_of_app("shop")
    (task,) = cluster.shop.running("web")
    container = ContainerStatus(container_id="c")
    status = encode(replace(cluster.memory.task(task).status, container=container))
    stored = await cluster.manager.kv.txn((), (Put(status_key(task).encode(), status),))
    await cluster.memory.wait_for(stored.revision)
    cluster.manager.outside.ask_agent = cluster.canaries._answer
    path = SERVICE_OUTPUT.path(id=service.id)
    for query, lines in (("", ["${KEY}"]), (f"?task={task}", ["${KEY}"]), ("?task=gone", [])):
        (answer,) = await cluster.send("GET", path + query)
        assert msgspec.json.decode(answer)[:1] == lines


@with_git
async def test_viewer_learns_that_a_build_has_failed_but_not_why(cluster: GitCluster):
    cluster.git.build_failure = Failed(message="cannot build web: RUN ./private-step")
    await cluster.add()
    await asyncio.sleep(30)
    (problem,) = await cluster.problems()
    now = cluster.manager.clock.now()
    await cluster.manager.write(Create(replace(alert_of(problem, "a", now), resolved_at=now)))
    for caller in (person("dan", "deployer"), VIEWER, person("val", "viewer", "shop")):
        answers = (
            await cluster.send("GET", "shop/git", caller=caller),
            await cluster.send("GET", "/shoal/v1/git", caller=caller),
            await cluster.send("GET", "/shoal/v1/alerts", caller=caller),
            await cluster.problems(caller),
        )
        for answer in map(str, answers):
            assert ("private-step" in answer) is not caller.is_viewer
            assert ("hidden from viewers" in answer) is caller.is_viewer


@with_git
async def test_viewer_learns_that_a_rollout_has_failed_but_not_why(cluster: GitCluster):
    await deployed(cluster, Refresh="@hourly")
    cluster.push("crash")
    assert (await cluster.result()).state == "failed"

    async def rollout(caller) -> RolloutStatus:
        (answer,) = await cluster.send("GET", APP_ROLLOUT.path(app="shop"), caller=caller)
        return msgspec.json.decode(answer, type=RolloutStatus)

    hidden = await rollout(VIEWER)
    assert [(step.phase, step.message, step.outcome) for step in hidden.steps] == [
        ("failed", "", "")
    ]
    assert (hidden.state, "hidden from viewers" in hidden.summary) == ("failed", True)
    assert (await rollout(person("dan", "deployer"))).steps[0].message
    await cluster.shop.deploy(project(web={"image": "crash", "command": ["other"]}))
    assert (await rollout(VIEWER)).steps[0].message
