"""Stopping, starting, restarting and scaling an app, against the real control loop."""

import asyncio
from datetime import timedelta
from types import SimpleNamespace
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from manager.apps.api_views.app import app_status
from manager.apps.commands.start import Start
from manager.apps.commands.stop import Stop
from manager.apps.history.versions import stored_versions
from manager.apps.plan.risk_confirmation import UnconfirmedRisks
from manager.apps.services.service_risks import stop_risks
from manager.cluster_objects.services import ServiceUpdate
from manager.monitoring.problems.service_state import standing_of
from manager.state.app_policies.dependencies import stored_dependencies
from manager.store.read_barrier import NO_LEADER
from shoal.cli.apps import remove
from shoal.model.api.apps.canaries import CanaryOptions
from shoal.model.api.apps.lifecycle import ScaleRequest
from shoal.model.apps.lifecycle import ServiceStop
from shoal.model.changes import Delete, Update
from shoal.model.errors import InvalidArgument, NotFound, Unavailable
from shoal.model.states import NodeState
from shoal.model.volumes.locations import VolumeClaim
from tests.unit.manager.apps.app_cluster import APP, after, project, simulated
from tests.unit.manager.apps.canary_cluster import web, with_canaries

DB = {"image": "slow", "volumes": [{"type": "volume", "source": "data", "target": "/data"}]}
SHOP = project(
    db=DB,
    migrate={**after("job", "db"), "restart": "no"},
    web={**after("web", "migrate", "completed_successfully"), "deploy": {"replicas": 3}},
    agent={"image": "agent", "deploy": {"mode": "global"}},
    report={
        "image": "once",
        "deploy": {"mode": "replicated-job", "labels": {"shoal.job.schedule": "*/5 * * * *"}},
    },
) | {"volumes": {"data": {}}}
PAIR = project(db="slow", web=after("web", "db"))


async def _run(cluster, kind, names, **options):
    cluster.events = events = []

    async def send(event):
        events.append(event)

    manager = cluster.manager
    work = kind(manager.operations, manager.clock, APP, names, timedelta(), **options)
    await work.check()
    await work.run(send)
    return events[-1].verdict


def stop(cluster, *names):
    return _run(cluster, Stop, names)


def start(cluster, *names):
    return _run(cluster, Start, names, restarts=False)


def restart(cluster, *names):
    return _run(cluster, Start, names, restarts=True)


def scale(cluster, confirmed=None, **replicas):
    request = ScaleRequest(replicas=replicas, confirmed=confirmed)
    return cluster.scale(request)


def states(cluster):
    status = app_status(cluster.memory, APP, cluster.manager.operations.me)
    return {service.name: service.state for service in status.services}


def live(cluster):
    return [task for task in cluster.memory.tasks() if not task.ended]


def tasks(cluster, name):
    return cluster.memory.tasks_of_service(cluster.service(name).id)


def steps(cluster, state):
    progress = (event.progress for event in cluster.events if event.progress)
    return list(dict.fromkeys(step.name for step in progress if step.state == state))


@simulated
async def test_stop_ends_every_kind_of_service_and_start_brings_back_the_same(cluster):
    assert (await cluster.deploy(SHOP)).succeeded
    before, claims = states(cluster), list(cluster.memory.all_keyed(VolumeClaim))
    counts = {name: len(cluster.running(name)) for name in before}

    verdict = await stop(cluster)
    assert (verdict.succeeded, verdict.summary) == (True, "Stopped shop")
    known = {task.id for task in cluster.memory.tasks()}
    await asyncio.sleep(1000)  # three runs of the cron job
    assert {task.id for task in cluster.memory.tasks()} == known
    assert not live(cluster)
    assert set(states(cluster).values()) == {"stopped"}
    assert not any(service.down for service in verdict.status.services)
    assert standing_of(cluster.memory, cluster.service("web")).is_calm
    assert claims
    assert list(cluster.memory.all_keyed(VolumeClaim)) == claims

    assert (await start(cluster)).summary == "Started shop"
    assert states(cluster) == before
    assert {name: len(cluster.running(name)) for name in before} == counts
    assert counts["web"] == 3
    assert len(tasks(cluster, "migrate")) == 1, "a completed job must not run again"
    assert not tasks(cluster, "report"), "missed runs are skipped"
    await asyncio.sleep(300)
    assert tasks(cluster, "report")
    assert cluster.versions() == {1: "deployed"}
    assert not cluster.memory.all_keyed(ServiceStop)


@simulated
async def test_dependents_stop_first_and_start_last(cluster):
    await cluster.deploy(project(a="slow", b=after("lingering", "a")))
    await stop(cluster)
    [a], [b] = tasks(cluster, "a"), tasks(cluster, "b")
    assert steps(cluster, "Stopping") == ["b", "a"]
    assert "tasks of b are still stopping" in cluster.events[-1].verdict.summary
    assert states(cluster) == {"a": "stopped", "b": "stopping"}
    await asyncio.sleep(500)

    await start(cluster)
    [new_a], [new_b] = ([t for t in tasks(cluster, n) if not t.ended] for n in "ab")
    assert {new_a.id, new_b.id}.isdisjoint({a.id, b.id})
    assert new_b.created_at >= new_a.status.timestamp


@simulated
async def test_restart_and_start_of_an_app_without_replicas_say_so(cluster):
    await cluster.deploy(project(web="one"))
    await scale(cluster, web=0)
    before = cluster.service("web").spec
    for command in (restart, start):
        verdict = await command(cluster)
        assert not verdict.changed
        assert "has 0 replicas. To run web, use `shoal scale shop/web=1`" in verdict.summary
    assert cluster.service("web").spec == before


@simulated
async def test_repeated_stop_and_start_change_nothing(cluster):
    await cluster.deploy(PAIR)
    running = cluster.running("web")
    assert (await start(cluster)).summary == "No changes: shop is not stopped"
    assert cluster.running("web") == running
    await stop(cluster)
    assert (await stop(cluster)).summary == "No changes: shop is stopped"


@simulated
async def test_start_of_one_service_starts_its_dependencies(cluster):
    await cluster.deploy(project(db="slow", web=after("web", "db"), other="other"))
    await stop(cluster, "web")
    assert states(cluster) == {"db": "running", "other": "running", "web": "stopped"}
    await stop(cluster)
    assert (await start(cluster, "web")).summary == "Started shop/web"
    assert states(cluster) == {"db": "running", "other": "stopped", "web": "running"}
    with pytest.raises(NotFound, match="no service 'wbe', only db, other, web"):
        await stop(cluster, "wbe")


@simulated
async def test_start_retries_a_service_that_had_given_up_and_reports_its_failure(cluster):
    await cluster.deploy(project(db={"image": "crash", "restart": "no"}))
    [first] = tasks(cluster, "db")
    await stop(cluster)
    verdict = await start(cluster)
    assert verdict.summary == "the start of shop has failed: db failed"
    assert verdict.failures[0].task_id not in ("", first.id)
    assert verdict.status.services[0].down


@simulated
async def test_deploy_starts_a_stopped_app_and_says_so(cluster):
    await cluster.deploy(PAIR)
    await stop(cluster)
    verdict = await cluster.deploy(PAIR)
    assert verdict.summary == "Started shop, which is at version 1"
    assert "this deploy starts what was stopped: db, web" in cluster.notices
    await stop(cluster)
    await cluster.deploy(project(db="db:2", web=after("web", "db")), services=("db",))
    assert "stopped until `shoal app start shop`: web" in cluster.notices
    assert states(cluster) == {"db": "running", "web": "stopped"}


@simulated
async def test_stop_aborts_a_deploy_in_progress(cluster):
    await cluster.deploy(PAIR)
    changed = project(db="slow:2", web=after("web:2", "db"))
    async with asyncio.TaskGroup() as group:
        deploy = group.create_task(cluster.deploy(changed))
        await asyncio.sleep(10)
        assert (await stop(cluster)).succeeded
    assert "was stopped meanwhile" in deploy.result().summary
    await asyncio.sleep(600)
    assert not live(cluster)
    assert (await start(cluster)).succeeded
    assert cluster.images() == {"db": "slow:2", "web": "web"}


@simulated
async def test_service_update_starts_a_stopped_service(cluster):
    await cluster.deploy(project(web="web", api="api"))
    await stop(cluster)
    web = cluster.service("web")
    services = cluster.manager.operations.services
    await services.update(web.id, ServiceUpdate(spec=web.spec, version=web.version))
    await services.remove("shop_api")
    await asyncio.sleep(5)
    assert cluster.running("web")
    assert not cluster.memory.all_keyed(ServiceStop)


@simulated
async def test_restart_replaces_tasks_but_runs_no_job_and_adds_no_version(cluster):
    await cluster.deploy(SHOP)
    old = {name: cluster.running(name) for name in ("db", "web", "agent")}
    assert (await restart(cluster)).summary == "Restarted shop"
    for name, before in old.items():
        assert len(cluster.running(name)) == len(before)
        assert cluster.running(name).isdisjoint(before)
    assert len(tasks(cluster, "migrate")) == 1
    assert cluster.versions() == {1: "deployed"}
    assert (await cluster.deploy(SHOP)).summary == "No changes: shop is at version 1"


@simulated
async def test_restart_starts_a_stopped_app(cluster):
    await cluster.deploy(PAIR)
    await stop(cluster)
    assert (await restart(cluster)).succeeded
    assert set(states(cluster).values()) == {"running"}


@simulated
async def test_scale_keeps_tasks_and_the_order_and_survives_a_deploy(cluster):
    await cluster.deploy(PAIR)
    first = cluster.running("web")
    assert (await scale(cluster, web=3)).succeeded
    assert first < cluster.running("web")
    assert cluster.versions() == {1: "deployed"}
    assert stored_versions(cluster.memory, APP)[-1].depends_on == {
        "shop_web": {"shop_db": "service_healthy"}
    }
    await cluster.deploy(PAIR)
    assert len(cluster.running("web")) == 3


@simulated
async def test_scale_leaves_a_stopped_service_stopped(cluster):
    await cluster.deploy(PAIR)
    await stop(cluster)
    assert (await scale(cluster, web=2)).succeeded
    assert "stopped until `shoal app start shop`: web" in cluster.notices
    await asyncio.sleep(60)
    assert not live(cluster)
    await start(cluster)
    assert len(cluster.running("web")) == 2


@simulated
async def test_scale_refuses_other_modes_and_asks_before_sharing_a_volume(cluster):
    await cluster.deploy(SHOP)
    with pytest.raises(InvalidArgument, match="agent is global: only replicated"):
        await scale(cluster, agent=2)
    with pytest.raises(InvalidArgument, match="0 or more"):
        await scale(cluster, web=-1)
    with pytest.raises(UnconfirmedRisks, match="2 replicas will write to volume shop_data"):
        await scale(cluster, confirmed=(), db=2)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "names", "options", "ended"),
    [
        (restart, (), CanaryOptions(share=10), "canary"),
        (restart, ("web",), CanaryOptions(preview=True), "preview"),
        (stop, (), CanaryOptions(share=10), "canary"),
        (restart, ("db",), CanaryOptions(share=10), ""),
        (restart, ("worker",), CanaryOptions(share=10), ""),
        (stop, ("db",), CanaryOptions(share=10), "canary"),
        (start, (), CanaryOptions(share=10), ""),
    ],
)
def test_command_says_whether_it_ends_a_held_canary(command, names, options, ended):
    @with_canaries
    async def run(cluster):
        shop = cluster.shop
        await shop.deploy(project(web=web("old"), db="db", worker="old"))
        await shop.deploy(project(web=web("new"), db="db", worker="new"), canary=options)
        assert (await command(shop, *names)).succeeded
        await asyncio.sleep(30)
        assert cluster.canary().has_ended == bool(ended)
        notice = f"this ends the {ended} of version 2, which was not promoted"
        assert shop.notices == (notice if ended else "")
        if not ended:
            assert (await cluster.decide("promote")).succeeded

    run()


@simulated
async def test_dependencies_after_a_failed_deploy_are_those_of_the_version_that_runs(cluster):
    await cluster.deploy(PAIR)
    await cluster.deploy(project(db="slow", web="crash"))
    assert cluster.versions() == {1: "deployed", 2: "failed"}
    assert list(stored_dependencies(cluster.memory, APP)[f"{APP}_web"]) == [f"{APP}_db"]
    await restart(cluster)
    assert list(stored_dependencies(cluster.memory, APP)[f"{APP}_web"]) == [f"{APP}_db"]


@simulated
async def test_new_migration_job_stays_protected_after_its_deploy_has_timed_out(cluster):
    data = {"volumes": {"data": {}}}
    await cluster.deploy(project(db=DB, web="web:1") | data)
    migrate = {**after("endless", "db"), "restart": "no"}
    waiting = after("web:2", "migrate", "completed_successfully")
    await cluster.deploy(project(db=DB, migrate=migrate, web=waiting) | data, timeout=30)
    assert (cluster.versions()[2], len(cluster.running("migrate"))) == ("failed", 1)
    [risk] = stop_risks(cluster.memory, [cluster.service("migrate")])
    assert "may be importing or migrating" in risk.message


async def lose_the_node_of_web(cluster):
    on_w1 = {"placement": {"constraints": ["node.hostname==w1"]}}
    await cluster.deploy(project(db="db", web={**after("web", "db"), "deploy": on_w1}))
    node = next(node for node in cluster.memory.nodes() if node.hostname == "w1")
    report = cluster.report

    async def report_unless_lost(task, *status):
        if task.node_id != node.id:
            await report(task, *status)

    cluster.report = report_unless_lost
    await cluster.manager.write(Update(replace(node, state=NodeState.DOWN)))
    return node


@simulated
async def test_rm_removes_the_app_but_fails_while_a_task_may_run_on_a_lost_node(cluster):
    await lose_the_node_of_web(cluster)
    client = SimpleNamespace(
        get=lambda *_, **__: cluster.remover.plan(),
        call=lambda *_, **__: cluster.remover.remove(),
    )
    arguments = SimpleNamespace(volumes=False, yes=True)
    with (
        patch.object(remove, "_app_to_remove", return_value=APP),
        pytest.raises(Unavailable, match="app shop is removed, but web may still run on w1"),
    ):
        await remove._remove(client, arguments)
    assert not cluster.images()


@simulated
async def test_stop_fails_while_a_task_may_run_on_a_lost_node(cluster):
    node = await lose_the_node_of_web(cluster)
    for _ in range(2):
        verdict = await stop(cluster)
        assert not verdict.succeeded
        assert verdict.summary.startswith("shop has not stopped yet: web may still run on w1")
    assert not cluster.running("db")
    assert (await stop(cluster, "db")).succeeded
    await cluster.manager.write(Delete(cluster.memory.node(node.id)))
    assert (await stop(cluster)).succeeded


@simulated
async def test_verdict_explains_a_lost_quorum_in_shoals_words(cluster):
    await cluster.deploy(project(web="web"))
    barrier = cluster.manager.operations.barrier
    wait = barrier.wait

    async def refuse():
        barrier.wait = wait
        raise Unavailable(NO_LEADER)

    barrier.wait = refuse
    verdict = await restart(cluster)
    assert "has failed: the managers have no quorum" in verdict.summary
