"""Pushes become releases, and leave alone what the app's users have done."""

import asyncio
from datetime import timedelta

import pytest
from msgspec.structs import replace

from manager.apps.api_views.history import history
from manager.backup.cluster_restore import separation
from manager.backup.take_over import paused_work
from manager.cluster_objects.wait_until import wait_until
from manager.state import pauses
from manager.state.view import is_stopped
from shoal.model.api.apps.canaries import CanaryOptions
from shoal.model.apps.files.compose_files import WrittenProject
from shoal.model.apps.records import ProjectOrigin
from shoal.model.backups.take_over import PENDING, PendingTakeOver
from shoal.model.backups.volume_backups import AppRestore
from shoal.model.changes import Delete, Group, Update
from shoal.model.errors import ClusterError, NotFound
from shoal.model.git.jobs import ListBranches
from shoal.model.git.sources import GitBranch, GitLog, GitRiskIDs
from shoal.model.ingress.api import IngressSpec
from shoal.model.ingress.settings import SETTINGS, IngressSettings
from shoal.model.rollouts import AppRollout
from shoal.model.states import TaskState
from tests.doubles.environment import UnreachableAgents
from tests.doubles.git_jobs import person
from tests.unit.manager.api.manager_api import MANAGER2
from tests.unit.manager.apps.app_cluster import project
from tests.unit.manager.apps.canary_cluster import web
from tests.unit.manager.apps.plan.test_consent import at_risk
from tests.unit.manager.automation.git.git_cluster import (
    UNREACHED,
    GitCluster,
    deployed,
    with_git,
)


@with_git
async def test_push_is_deployed_after_the_next_poll(cluster: GitCluster) -> None:
    assert (await cluster.add()).head.state == "deploying"
    await asyncio.sleep(30)
    commit = cluster.push("v2")
    head = await cluster.result(60)
    assert (head.state, head.commit.id, head.commit.message) == ("deployed", commit, "A change")
    assert cluster.shop.images() == {"web": "v2"}
    assert "git:shop" in str(history(cluster.memory, "shop")[-1])
    assert not cluster.tokens
    cluster.push("v2")
    assert (await cluster.result()).state == "unchanged"
    assert list(cluster.shop.versions()) == [1, 2]


@with_git
async def test_idle_sources_share_a_poll_and_write_nothing(cluster: GitCluster) -> None:
    first, second = await cluster.add(), await cluster.add("wiki")
    assert first.deploy_key == second.deploy_key
    await asyncio.sleep(1900)  # past the writes that follow a first deploy
    revision, cluster.git.jobs = cluster.memory.revision, []
    await asyncio.sleep(600)
    assert cluster.memory.revision == revision
    assert [job.work for job in cluster.git.jobs] == [ListBranches(with_default=False)] * 10
    assert (cluster.manager.clock.now() - (await cluster.status()).polled).seconds <= 60


@with_git
async def test_flood_of_webhooks_is_limited_and_sees_the_last_push(cluster: GitCluster) -> None:
    await deployed(cluster)
    cluster.git.jobs.clear()
    for _ in range(200):
        await cluster.wake()
        await asyncio.sleep(0.05)
    commit = cluster.push("v2")
    await cluster.wake()
    assert (await cluster.result(3)).commit.id == commit
    assert len(cluster.git.jobs) < 20


@pytest.mark.slow
@pytest.mark.parametrize("image", ["v2", "crash"])
@pytest.mark.parametrize(
    "seconds", [0, 0.1, 0.21, 0.23, 0.3, 3, 5.43, 5.45, 5.6, 6, 7, 9, 12, 15]
)
def test_new_leader_makes_one_release_with_its_result(seconds: float, image: str) -> None:
    async def test(cluster: GitCluster) -> None:
        await deployed(cluster)
        cluster.push(image)
        await cluster.wake()
        await asyncio.sleep(seconds)
        cluster.resign()
        await asyncio.sleep(2)
        cluster.elect()
        head = await cluster.result(100)
        result = cluster.memory.keyed(AppRollout, "shop").result
        assert head.state == ("deployed" if image == "v2" else "failed")
        assert head.message.startswith(result.summary)
        assert list(cluster.shop.versions()) == [1, 2]
        lines = (await cluster.log())[-1].lines
        assert lines[0] == f"Building {head.commit.id[:7]}"
        assert lines[-1] in (head.message, "Done")
        assert not cluster.tokens

    with_git(test)()


@with_git
async def test_rollout_survives_a_new_leader_every_few_seconds(cluster: GitCluster) -> None:
    await deployed(cluster)
    cluster.git.build_seconds = 1
    cluster.push("slow")
    for _ in range(20):
        cluster.elect()
        await asyncio.sleep(3)
    assert (await cluster.result(30)).state == "deployed"
    assert cluster.shop.versions() == {1: "deployed", 2: "deployed"}


@with_git
async def test_newer_commit_cancels_a_build_and_supersedes_a_rollout(
    cluster: GitCluster,
) -> None:
    await deployed(cluster)
    for image, seconds in (("skipped", 2), ("hung", 10), ("v2", 0)):
        cluster.push(image)
        await cluster.wake()
        await asyncio.sleep(seconds)
    assert (await cluster.result(60)).state == "deployed"
    assert cluster.shop.versions() == {1: "deployed", 2: "superseded", 3: "deployed"}
    assert not cluster.tokens


@with_git
async def test_temporary_failure_is_retried_with_backoff(cluster: GitCluster) -> None:
    cluster.git.build_failure = UNREACHED
    await cluster.add()
    assert (await cluster.result(600)).state == "retrying"
    assert len(cluster.git.deploys) == 6
    assert len({work.request_id for work in cluster.git.deploys}) == 1
    cluster.git.build_failure = None
    assert (await cluster.result(600)).state == "deployed"


@with_git
async def test_rolled_back_commit_returns_only_by_sync(cluster: GitCluster) -> None:
    await deployed(cluster, Refresh="@hourly")
    cluster.push("v2")
    await cluster.result()
    await cluster.shop.rollback()
    assert (await cluster.result(7200)).state == "rolled back"
    assert cluster.shop.images() == {"web": "v1"}
    await cluster.sync()
    assert (await cluster.result()).state == "deployed"
    assert cluster.shop.images() == {"web": "v2"}


@with_git
async def test_rollback_during_the_rollout_stays(cluster: GitCluster) -> None:
    await deployed(cluster)
    cluster.push("slow")
    await cluster.sync()
    await asyncio.sleep(10)
    await cluster.shop.rollback()
    assert (await cluster.result()).state == "rolled back"
    assert (cluster.shop.images(), cluster.tokens) == ({"web": "v1"}, [])


@with_git
async def test_refresh_pulls_on_schedule_also_after_a_scale(cluster: GitCluster) -> None:
    await deployed(cluster, Refresh="@hourly")
    await cluster.send("POST", "shop/scale", {"Replicas": {"web": 2}})
    await asyncio.sleep(7200)
    assert [work.pull for work in cluster.git.deploys] == [False, True, True]
    assert (await cluster.sync()).head.state == "unchanged"


@with_git
async def test_refresh_goes_on_after_the_clock_is_set_back(cluster: GitCluster) -> None:
    await deployed(cluster, Refresh="@hourly")
    manager = cluster.shop.manager
    (branch,) = manager.memory.all_keyed(GitBranch)
    await manager.write(Update(replace(branch, started=branch.started + timedelta(200))))
    await asyncio.sleep(3600)
    assert [work.pull for work in cluster.git.deploys] == [False, True]


@at_risk("other-project")
@with_git
async def test_risks_wait_for_a_sync_that_confirms_them(cluster: GitCluster) -> None:
    await cluster.shop.deploy(project(web="old"), origin=ProjectOrigin(directory="/other"))
    risky = {"Document": project(web="v2"), "Origin": {"Directory": "/shop"}}
    first = cluster.git.push(risky.copy)
    await cluster.add()
    (risk,) = (await cluster.result()).risks
    assert (await cluster.problems())[0].actions[0].command == "shoal git sync shop --yes"
    await cluster.sync(Confirmed=["something else"])
    assert (await cluster.result()).state == "unconfirmed"
    cluster.git.push(risky.copy)
    with pytest.raises(ClusterError, match="newest commit"):
        await cluster.sync(Confirmed=[risk.message], Commit=first)
    await asyncio.sleep(30)
    cluster.git.push(risky.copy)
    await cluster.sync(Confirmed=[risk.message])
    assert (await cluster.result()).state == "unconfirmed"
    await cluster.sync(Confirmed=[risk.kind])
    assert (await cluster.result()).state == "deployed"
    assert cluster.git.deploys[-1].confirmed == (risk.id,)


@at_risk("other-project")
@with_git
async def test_risk_that_an_older_leader_stored_is_confirmed_by_text(cluster: GitCluster):
    await cluster.shop.deploy(project(web="old"), origin=ProjectOrigin(directory="/other"))
    cluster.git.push({"Document": project(web="v2"), "Origin": {"Directory": "/shop"}}.copy)
    await cluster.add()
    await cluster.result()
    without_ids = Group((Delete(cluster.memory.keyed(GitRiskIDs, "shop")),))
    await cluster.manager.operations.writer.write(lambda: (without_ids, None))
    (risk,) = (await cluster.result(1)).risks
    assert not risk.id
    await cluster.sync(Confirmed=[risk.confirmation])
    assert (await cluster.result()).state == "deployed"


@pytest.mark.slow
@pytest.mark.parametrize("seconds", [None, 2, 5.19, 5.2, 5.21, 8])
def test_stopped_app_gets_the_commit_after_its_start(seconds: float | None) -> None:
    async def test(cluster: GitCluster) -> None:
        await deployed(cluster)
        cluster.push("slow")
        if seconds is not None:
            await cluster.sync()
            await asyncio.sleep(seconds)
        await cluster.send("POST", "shop/stop")
        head = await cluster.result()
        assert (head.state, "shoal app start shop" in head.message) == ("skipped", True)
        assert is_stopped(cluster.memory, cluster.shop.service("web"))
        assert not cluster.tokens
        assert not await cluster.problems()
        await cluster.send("POST", "shop/start")
        assert (await cluster.result()).state in ("deployed", "unchanged")
        assert cluster.shop.images() == {"web": "slow"}

    with_git(test)()


@pytest.mark.parametrize("seconds", [None, 2, 8])
def test_removed_app_returns_only_by_sync(seconds: float | None) -> None:
    async def test(cluster: GitCluster) -> None:
        await deployed(cluster)
        if seconds is not None:
            cluster.push("slow")
            await cluster.sync()
            await asyncio.sleep(seconds)
        assert "shoal git sync shop" in (await cluster.shop.remover.remove()).source_note
        cluster.push("v2")
        assert "was removed" in (await cluster.result()).message
        assert not cluster.shop.images()
        assert not cluster.tokens
        assert not await cluster.problems()
        await cluster.sync()
        assert (await cluster.result()).state == "deployed"

    with_git(test)()


@pytest.mark.slow
@with_git
async def test_push_waits_for_a_held_canary_and_a_restore(cluster: GitCluster) -> None:
    await cluster.manager.operations.ingress.turn_on(IngressSpec())
    cluster.push(web("v1"))
    await deployed(cluster)
    await cluster.shop.deploy(project(web=web("held")), canary=CanaryOptions(share=10))
    cluster.push(web("v2"))
    assert "shoal promote shop" in (await cluster.result()).message
    identity = AppRestore.id_for("shop")
    await cluster.manager.create(
        AppRestore(
            id=identity, app="shop", from_app="shop", run="", state="running", volumes=()
        )
    )
    await cluster.canaries.decide("abort")
    assert "being restored" in (await cluster.result()).message
    await cluster.manager.write(Delete(cluster.memory.find(identity)))
    assert (await cluster.result(600)).state == "deployed"


@with_git
async def test_first_domain_turns_the_ingress_on(cluster: GitCluster) -> None:
    cluster.push(web("v1"))
    await deployed(cluster, Email="me@example.com")
    assert cluster.memory.keyed(IngressSettings, SETTINGS).spec.email == "me@example.com"
    assert (await cluster.status()).head.urls == ("https://shop.test",)


@with_git
async def test_followed_log_has_each_line_once_and_ends_with_the_result(
    cluster: GitCluster,
) -> None:
    commit = (await cluster.add()).head.commit.id
    events = await cluster.log("follow=1")
    lines = [line for event in events for line in event.lines]
    assert lines == [f"Building {commit[:7]}", "Deployed shop version 1"]
    assert (events[0].lines, events[-1].status.state) == (tuple(lines[:1]), "deployed")
    assert not any(event.restarts for event in events)
    assert b"Building" not in cluster.memory.keyed(GitLog, "shop").sealed


@with_git
async def test_removed_source_lets_its_rollout_end_and_leaves_nothing(
    cluster: GitCluster,
) -> None:
    cluster.push("slow")
    await cluster.add()
    await asyncio.sleep(10)
    await cluster.send("DELETE", "shop/git")
    cluster.elect()
    await asyncio.sleep(100)
    assert cluster.shop.versions() == {1: "deployed"}
    assert not cluster.tokens
    assert not cluster.memory.all_keyed(GitBranch)
    assert not cluster.memory.all_keyed(GitLog)
    with pytest.raises(NotFound):
        await cluster.status()


@with_git
async def test_restored_source_is_paused_until_sync(cluster: GitCluster) -> None:
    await cluster.add()
    await asyncio.sleep(2)
    cluster.resign()
    await cluster.manager.write(*pauses.pause(cluster.memory, cluster.manager.clock.now()))
    cluster.git.jobs.clear()
    cluster.elect()
    await cluster.wake()
    await asyncio.sleep(200)
    assert (await cluster.status()).paused == "paused until `shoal git sync shop`"
    assert not cluster.git.jobs
    assert not cluster.tokens
    await cluster.sync()
    assert (await cluster.result()).state == "deployed"


@with_git
async def test_source_waits_for_the_take_over(cluster: GitCluster) -> None:
    await deployed(cluster)
    identity, now = PendingTakeOver.id_for(PENDING), cluster.manager.clock.now()
    await cluster.manager.create(PendingTakeOver(id=identity, backup_taken_at=now))
    cluster.push("v2")
    with pytest.raises(ClusterError, match="take-over"):
        await cluster.sync()
    await asyncio.sleep(200)
    assert cluster.shop.images() == {"web": "v1"}
    assert "git source shop" in paused_work(cluster.memory)
    await cluster.manager.write(Delete(cluster.memory.find(identity)))
    await asyncio.sleep(30)
    assert cluster.shop.images() == {"web": "v2"}


@with_git
async def test_other_manager_asks_the_leader_or_else_the_store(cluster: GitCluster) -> None:
    await cluster.manager.name_leader(MANAGER2)
    agents, to_agents = cluster.manager.agents, cluster.manager.agents.connect
    agents.connect = lambda node: cluster.connect() if node == MANAGER2 else to_agents(node)
    assert (await cluster.add()).polled
    assert (await cluster.log("follow=1"))[-1].status.state == "deployed"
    cluster.resign()
    agents.connect = UnreachableAgents().connect
    status = await cluster.status()
    assert (status.polled, status.head.state) == (None, "deployed")
    assert (await cluster.log())[-1].lines[-1] == "Deployed shop version 1"


@with_git
async def test_rollback_during_the_build_of_a_refresh_stays(cluster: GitCluster) -> None:
    await deployed(cluster, Refresh="@hourly")
    cluster.push("v2")
    await cluster.result()
    assert await wait_until(cluster.memory, lambda: bool(cluster.tokens), 3600)
    await cluster.shop.rollback()
    assert (await cluster.result()).state == "rolled back"
    assert cluster.shop.images() == {"web": "v1"}


@with_git
async def test_refresh_leaves_alone_a_new_app_of_the_same_name(cluster: GitCluster) -> None:
    await deployed(cluster, Refresh="@hourly")
    await cluster.shop.remover.remove()
    await cluster.shop.deploy(project(web="mine"))
    assert "replaced by version 1" in (await cluster.result(7200)).message
    assert cluster.shop.images() == {"web": "mine"}


@with_git
async def test_request_of_a_job_that_is_not_cancelled_yet_starts_nothing(
    cluster: GitCluster,
) -> None:
    await deployed(cluster)
    cluster.push("v2")
    await cluster.sync()
    await asyncio.sleep(1)
    cluster.git.resign()
    await cluster.send("POST", "shop/stop")
    body = {"Document": project(web="v2"), "RequestID": cluster.git.deploys[-1].request_id}
    for given, why in ((body, "is stopped"), (body | {"RequestID": "old"}, "cancelled")):
        with pytest.raises(ClusterError, match=why):
            await cluster.send(
                "POST", "shop/deploy", given, person("git:shop", "deployer", "shop")
            )


@pytest.mark.parametrize("outcome", ["unchanged", "rolled back", "failed"])
def test_commits_for_another_app_keep_the_outcome(outcome: str) -> None:
    async def test(cluster: GitCluster) -> None:
        await deployed(cluster)
        image = "crash" if outcome == "failed" else "v2"
        cluster.push(image, inputs="same")
        await cluster.result()
        if outcome == "rolled back":
            await cluster.shop.rollback()
        cluster.shop.release = 2  # the tags move
        versions, log, problems = (
            cluster.shop.versions(),
            await cluster.log(),
            await cluster.problems(),
        )
        for seconds in (0.3, 0.3, 5, 5):
            commit = cluster.push(image, inputs="same")
            await cluster.wake()
            await asyncio.sleep(seconds)
            assert await cluster.problems() == problems
            cluster.git.elect()
        head = await cluster.result()
        assert (head.state, head.commit.id, cluster.shop.versions()) == (
            outcome,
            commit,
            versions,
        )
        assert (await cluster.log())[-1].lines == log[-1].lines
        cluster.push(image, inputs="same")
        await cluster.sync()
        await asyncio.sleep(200)
        assert (cluster.shop.versions() == versions) == (outcome == "unchanged")

    with_git(test)()


@with_git
async def test_cluster_from_a_backup_keeps_the_keys_and_no_token(cluster: GitCluster) -> None:
    await cluster.add()
    await asyncio.sleep(2)
    cluster.resign()
    memory, now, before = (
        cluster.memory,
        cluster.manager.clock.now(),
        cluster.git.jobs[-1].remote,
    )
    for step in separation.steps(memory, separation.record_of("mark", now, None, now)):
        await cluster.manager.write(*step(memory))
    cluster.git.jobs.clear()
    cluster.elect()
    await asyncio.sleep(100)
    assert (cluster.git.jobs, cluster.tokens) == ([], [])
    await cluster.manager.write(*map(Delete, memory.all_keyed(PendingTakeOver)))
    await asyncio.sleep(1)
    assert cluster.git.jobs[0].remote == before


@pytest.mark.parametrize(
    ("laptop", "checkout", "lost"),
    [
        ({"variables": {"PW": "hunter2"}}, {}, "value of PW"),
        ({"env_files": {"prod.env": {"PW": "hunter2"}}}, {}, "env import prod.env"),
        ({"variables": {"PW": "hunter2"}}, {"variables": {"PW": "dev"}}, "value of PW"),
        ({"variables": {"PW": "hunter2"}}, {"variables": {"PW": "hunter2"}}, ""),
        ({"merged": ("c.yaml", "prod.yaml")}, {}, "used prod.yaml"),
        ({"variables": {"PW": "hunter2"}}, {"texts": {"c.yaml": "services: {}"}}, ""),
        ({"variables": {"PW": "hunter2"}, "directory": "/git"}, {}, ""),
    ],
)
def test_first_commit_waits_if_it_lacks_values_of_a_laptop(laptop, checkout, lost) -> None:
    async def test(cluster: GitCluster) -> None:
        text = "services: {web: {image: v1, env_file: prod.env, environment: ['A=${PW:-x}']}}"
        files = WrittenProject(directory="/git", merged=("c.yaml",), texts={"c.yaml": text})
        origin = ProjectOrigin(directory="/", repository="git.test/acme/shop")
        await cluster.shop.deploy(
            project(web={"image": "v1", "environment": {"PW": "hunter2"}}),
            written=replace(files, **{"directory": "/home/shop", **laptop}),
            origin=origin,
        )
        request = {"Written": replace(files, **checkout), "Origin": origin}
        cluster.git.push(lambda: {"Document": project(web="v2"), **request})
        await cluster.add()
        result = await cluster.result()
        assert result.state == ("unconfirmed" if lost else "deployed")
        for risk in result.risks:
            assert lost in risk.message
            assert "hunter2" not in risk.message

    with_git(test)()


@with_git
async def test_sync_deploys_a_live_commit_whose_service_is_down(cluster: GitCluster) -> None:
    cluster.push({"image": "v1", "restart": "no"})
    await deployed(cluster)
    (task,) = cluster.memory.tasks_of_service(cluster.shop.service("web").id)
    await cluster.shop.report(task, replace(task.status, state=TaskState.FAILED))
    await asyncio.sleep(30)
    assert not cluster.shop.running("web")
    await cluster.sync()
    await asyncio.sleep(100)
    assert cluster.shop.running("web")
