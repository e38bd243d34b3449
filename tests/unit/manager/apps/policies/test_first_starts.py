"""A task that may be importing or migrating data is neither stopped nor rolled back."""

import asyncio
import json
import tempfile
from datetime import timedelta
from pathlib import Path

import pytest
from msgspec.structs import replace

from manager.apps.commands.image_update import update_intent
from manager.apps.verdict import verdict as verdicts
from manager.dispatcher.assignments.task_rules import TaskRules
from manager.monitoring.problems.diagnosis import diagnose
from manager.monitoring.problems.facts import Facts
from manager.monitoring.problems.service_state import standing_of
from manager.state.keyed_changes import put
from shoal.cli.compose.loading import load_project
from shoal.cli.compose.project_options import ProjectOptions
from shoal.model.api.apps.deploys import UpdateRequest
from shoal.model.apps.first_starts import FirstStarts, Migrations
from shoal.model.assignment import AssignedTask, Assignments
from shoal.model.backups.volume_backups import AppRestore, RestoreState
from shoal.model.defaults import image_of
from shoal.model.errors import Conflict
from shoal.model.objects import TaskStatus
from shoal.model.states import TaskState
from shoal.model.stored_causes import MIGRATION_SIGNS, Why
from shoal.model.volumes.locations import AnonymousVolumes, NodeVolumes, VolumeReport
from tests.unit.manager.apps.app_cluster import APP, after, content_of, project, simulated
from tests.unit.manager.apps.canary_cluster import LOG_LINE, with_canaries
from tests.unit.manager.apps.canary_cluster import web as routed
from tests.unit.manager.apps.placed_apps import volume
from tests.unit.manager.apps.policies.test_unhealthy_members import task_of
from tests.unit.manager.apps.rollout.test_stored_rollouts import changing_leaders
from tests.unit.manager.apps.test_stop_and_start import scale, start, stop
from tests.unit.manager.apps.test_updates import update

SLOW_START = Why.SLOW_START().text
LONG = 900
"""Seconds: longer than every limit of an update."""
BROKEN = {"environment": {"BROKEN": "1"}}


@pytest.fixture(autouse=True)
def short_patience(request, monkeypatch):
    """A command polls while it waits, so only `slow` tests let it wait 10 minutes."""
    if not request.node.get_closest_marker("slow"):
        monkeypatch.setattr(verdicts, "PATIENCE", timedelta(seconds=45))


def with_data(db="db", **services):
    db = {"image": db} if isinstance(db, str) else db
    document = project(db={"volumes": [volume("data")], **db}, **services)
    return document | {"volumes": {"data": {}, "other": {}}}


def assignment_of(shop, task):
    assigned = AssignedTask(id=task.id, service_id="", service_name="", name="")
    tasks = shop.rules.added_to(shop.memory, Assignments(tasks={task.id: assigned})).tasks
    return tasks[task.id]


def is_protected(shop, task):
    return assignment_of(shop, task).may_start_slowly


def with_health_checks(shop):
    """Tasks of the image `migrating`, or with `BROKEN`, turn unhealthy after 10 s."""
    shop.rules, shop.woken, shop.killed = TaskRules(), set(), []
    shop.memory.listen(lambda events: shop.woken.update(shop.rules.note(events, shop.memory)))

    async def check(task):
        await asyncio.sleep(10)
        if is_protected(shop, task):
            await shop.report(task, TaskStatus(state=TaskState.STARTING, err=SLOW_START))
        elif (present := shop.memory.task(task.id)) and present.wanted:
            shop.killed.append(task.id)
            killed = TaskStatus(state=TaskState.FAILED, err=Why.STOPPED_UNHEALTHY().text)
            await shop.report(task, killed)

    def start_fault(task):
        is_broken = "BROKEN=1" in task.spec.container_spec.env
        if is_broken or content_of(image_of(task.service_spec)) == "migrating":
            shop.start(check(task))
            return TaskStatus(state=TaskState.STARTING)
        return None

    shop.start_fault = start_fault


def checked(test):
    async def run(shop):
        with_health_checks(shop)
        await test(shop)
        shop.start_fault = lambda _: None

    return simulated(run)


def problems(shop):
    standings = [standing_of(shop.memory, service) for service in shop.memory.services()]
    found = diagnose(shop.memory, standings, Facts(now=shop.manager.clock.now()))
    return {problem.id: problem for problem in found}


async def become_ready(shop, name):
    await shop.report(task_of(shop, name), TaskStatus(state=TaskState.RUNNING))
    await asyncio.sleep(60)


async def timed(shop, command):
    began = shop.manager.clock.now()
    verdict = await command
    return verdict, (shop.manager.clock.now() - began).total_seconds()


@pytest.mark.slow
@checked
async def test_first_import_outlasts_the_command_and_the_rollout_goes_on(shop):
    verdict, seconds = await timed(
        shop, shop.deploy(with_data("migrating", web=after("web", "db")))
    )
    [failure], task = verdict.failures, task_of(shop, "db")
    assert (verdict.succeeded, failure.task_id, failure.rolled_back) == (False, task.id, False)
    assert 600 <= seconds < 620
    assert "db is not ready after 10 minutes" in verdict.summary
    assert "keeps running" in failure.outcome
    assert "deletes all data" in problems(shop)["service/shop_db"].reason
    async with changing_leaders(shop, 500):
        await asyncio.sleep(LONG)
        assert (shop.killed, shop.versions()) == ([], {1: "unfinished"})
        await become_ready(shop, "db")
    assert (shop.versions(), len(shop.running("web"))) == ({1: "deployed"}, 1)
    assert not shop.memory.all_keyed(FirstStarts)
    assert not is_protected(shop, task)


@pytest.mark.parametrize("image", ["migrating", "not-listening", "other-port", "other-address"])
def test_changed_image_of_a_stateless_service_is_not_rolled_back(image):
    @checked
    async def run(shop):
        await shop.deploy(with_data(web="web"))
        verdict = await shop.deploy(with_data(web=image))
        task = task_of_image(shop, "web", image)
        await asyncio.sleep(LONG)
        assert (shop.images()["web"], shop.memory.task(task.id).wanted) == (image, True)
        problem = problems(shop)["service/shop_web"]
        for advice in (problem.reason, verdict.failures[0].outcome):
            assert "`shoal rollback shop 1` starts the old release on data that may" in advice
        assert [action.request for action in problem.actions] == [None, None]
        verdict, seconds = await timed(shop, shop.rollback())
        assert (verdict.succeeded, shop.images()["web"]) == (True, "web")
        assert seconds < 20
        assert not shop.memory.all_keyed(FirstStarts)

    run()


@checked
async def test_rollback_to_a_newer_image_may_migrate(shop):
    await shop.deploy(with_data("db"))
    await shop.deploy(with_data("migrating"))
    assert (await shop.rollback(1)).succeeded
    assert not shop.memory.all_keyed(FirstStarts)
    assert "db is not ready" in (await shop.rollback(2)).summary
    assert (shop.killed, shop.images()) == ([], {"db": "migrating"})


def task_of_image(shop, name, image):
    tasks = shop.memory.tasks_of_service(shop.service(name).id)
    return next(task for task in tasks if content_of(image_of(task.service_spec)) == image)


@pytest.mark.parametrize(
    ("before", "changed", "options"),
    [
        (with_data(web="web"), with_data(web="crash"), {}),
        (with_data(web="web"), with_data(web={"image": "web", **BROKEN}), {}),
        (with_data(), with_data({"image": "db", **BROKEN}), {}),
        (with_data(web="web"), with_data(web="migrating"), {"images": {"web": "migrating"}}),
        (project(web="web"), project(web="migrating"), {}),
    ],
    ids=["exit", "setting", "setting with data", "built image", "no data"],
)
def test_other_failures_are_rolled_back_at_once(before, changed, options):
    @checked
    async def run(shop):
        await shop.deploy(before)
        verdict, seconds = await timed(shop, shop.deploy(changed, **options))
        assert verdict.failures[0].rolled_back
        assert seconds < 30

    run()


@pytest.mark.parametrize(
    ("labels", "timeout"), [({"shoal.update.deadline": "100s"}, 0), ({}, 100)]
)
def test_limit_of_the_user_rolls_back_when_it_expires(labels, timeout):
    @checked
    async def run(shop):
        await shop.deploy(with_data(web="web"))
        document = with_data(web={"image": "migrating", "deploy": {"labels": labels}})
        verdict, seconds = await timed(shop, shop.deploy(document, timeout=timeout))
        assert verdict.failures[0].rolled_back
        assert verdict.failures[0].message == "its health check fails"
        assert 100 <= seconds < 140

    run()


@pytest.mark.parametrize(
    "config", [{"failure_action": "rollback"}, {"failure_action": "pause"}, {}]
)
def test_no_failure_action_ends_a_first_start(config):
    async def deploy(shop, image):
        deploy = {"update_config": {"order": "start-first", **config}}
        text = json.dumps(with_data(web={"image": image, "deploy": deploy}))
        with tempfile.TemporaryDirectory() as folder:
            await asyncio.to_thread(Path(folder, "compose.yaml").write_text, text)
            options = ProjectOptions(directory=Path(folder), environment={}, name=APP)
            loaded = load_project(options)
        return await shop.deploy(loaded.document, written=loaded.written)

    @checked
    async def run(shop):
        await deploy(shop, "web")
        verdict = await deploy(shop, "migrating")
        assert (verdict.failures[0].rolled_back, shop.killed) == (False, [])

    run()


@pytest.mark.parametrize("cause", MIGRATION_SIGNS)
def test_built_image_is_protected_while_its_node_sees_signs(cause):
    async def report(shop, task, error):
        await shop.report(task, TaskStatus(state=TaskState.STARTING, err=error))
        await asyncio.sleep(1)

    @checked
    async def run(shop):
        await shop.deploy(with_data(web="web"))
        command = shop.start(shop.deploy(with_data(web="hung"), images={"web": "hung"}))
        await asyncio.sleep(5)
        task = task_of_image(shop, "web", "hung")
        [address, *_] = shop.service("db").endpoint.virtual_ips
        assert address.addr.split("/")[0] in assignment_of(shop, task).migration_watch.servers
        assert not is_protected(shop, task)
        assert not shop.memory.all_keyed(Migrations)

        await report(shop, task, cause(detail="it has written to /data").text)
        assert "web is not ready" in (await command).summary
        await asyncio.sleep(LONG)
        assert (shop.images()["web"], shop.memory.task(task.id).wanted) == ("hung", True)
        assert [entry.task for entry in shop.memory.keyed(Migrations, APP).begun] == [task.id]

        await report(shop, task, Why.OTHER_ADDRESS("80", "only 127.0.0.1:80").text)
        assert not shop.memory.all_keyed(Migrations)
        await asyncio.sleep(60)
        assert shop.images()["web"] == "web"

    run()


@checked
async def test_health_check_with_time_left_keeps_the_command_waiting(shop):
    command = shop.start(shop.deploy(with_data("hung")))
    await asyncio.sleep(100)
    await become_ready(shop, "db")
    assert (await command).succeeded


@checked
async def test_first_start_lasts_through_a_correction_a_stop_and_a_successor(shop):
    await shop.deploy(with_data("crash"))
    await shop.deploy(with_data("migrating"), images={"db": "migrating"})
    first = task_of(shop, "db")
    await stop(shop)
    verdict = await start(shop)
    assert "db is not ready after 10 minutes" in verdict.summary
    assert task_of(shop, "db").id != first.id
    assert (shop.killed, shop.images()) == ([], {"db": "migrating"})


@checked
async def test_service_without_replicas_has_its_first_start_when_it_is_scaled(shop):
    document = with_data({"image": "migrating", "deploy": {"replicas": 0}})
    assert (await shop.deploy(document)).succeeded
    await asyncio.sleep(LONG)
    verdict = await scale(shop, db=1)
    assert verdict.failures[0].message.startswith("not ready after 10 minutes")
    assert not shop.killed


@checked
async def test_new_volume_is_a_first_start(shop):
    await shop.deploy(with_data())
    await shop.deploy(with_data({"image": "db", "volumes": [volume("other")], **BROKEN}))
    assert task_of(shop, "db").status.err == SLOW_START


@checked
async def test_volume_of_the_image_counts_once_its_node_has_reported_it(shop):
    command = shop.start(shop.deploy(project(db="hung")))
    await asyncio.sleep(5)
    task = task_of(shop, "db")
    assert not is_protected(shop, task)
    shop.woken.clear()
    key = AnonymousVolumes.id_for(task.service_id)
    record = AnonymousVolumes(id=key, node_id=task.node_id, hostname="m1", names={"/db": "a"})
    await shop.manager.write(put(shop.memory, record))
    assert (is_protected(shop, task), shop.woken) == (True, {task.node_id})
    await become_ready(shop, "db")
    assert (await command).succeeded


@checked
async def test_restored_data_gets_a_first_start(shop):
    await shop.deploy(with_data(web="web"))
    restore = AppRestore(
        id=AppRestore.id_for(APP),
        app=APP,
        from_app=APP,
        run="1",
        state=RestoreState.RUNNING,
        volumes=(),
    )
    await shop.manager.write(put(shop.memory, restore))
    await asyncio.sleep(0.01)
    assert set(shop.memory.keyed(FirstStarts, APP).services) == {"shop_db", "shop_web"}
    stored = shop.memory.keyed(AppRestore, APP)
    await shop.manager.write(put(shop.memory, replace(stored, state=RestoreState.DONE)))
    await asyncio.sleep(10)
    assert not shop.memory.all_keyed(FirstStarts)


@checked
async def test_removed_volume_gets_a_first_start(shop):
    async def report(*names):
        record = NodeVolumes(id=NodeVolumes.id_for(node), report=VolumeReport(local=names))
        await shop.manager.write(put(shop.memory, record))
        await asyncio.sleep(10)

    await shop.deploy(with_data(web="web"))
    node = task_of(shop, "db").node_id
    await report("shop_data")
    await stop(shop)
    assert not shop.memory.all_keyed(FirstStarts)
    await report()
    await report("shop_data")  # the next task creates it again
    shop.start_fault = lambda _: TaskStatus(state=TaskState.STARTING, err=SLOW_START)
    assert "are not ready after" in (await start(shop)).summary
    assert all(is_protected(shop, task_of(shop, name)) for name in ("db", "web"))


@checked
async def test_update_by_a_user_takes_over_but_a_schedule_waits(shop):
    await shop.deploy(with_data({"image": "db"}, web=after("web", "db")))
    shop.moved = {"db": "migrating", "web": "new"}
    assert not (await update(shop)).succeeded
    task, old_web = task_of(shop, "db"), shop.running("web")
    with pytest.raises(Conflict, match="is being deployed"):
        await update_intent(
            shop.manager.operations, shop.answer, APP, UpdateRequest(), is_scheduled=True
        )
    assert "not ready" in (await update(shop)).summary  # a repetition only waits again
    assert (task_of(shop, "db").id, shop.running("web")) == (task.id, old_web)
    shop.moved["db"] = "fixed"
    verdict, seconds = await timed(shop, update(shop))
    assert (verdict.succeeded, shop.killed) == (True, [])
    assert seconds < 30


@checked
async def test_sidecar_of_a_migrating_task_is_not_rolled_back(shop):
    def document(image, sidecar):
        return with_data(image, proxy={"image": sidecar, "network_mode": "service:db"})

    await shop.deploy(document("db", "proxy"))
    of_others = shop.start_fault
    waits = Why.WAITS_FOR_OWNER("shop_db", inner=Why.OTHER("it is not healthy yet")).text
    shop.start_fault = lambda task: (
        TaskStatus(state=TaskState.STARTING, err=waits)
        if task.service_spec.name == "shop_proxy"
        else of_others(task)
    )
    await shop.deploy(document("migrating", "proxy2"))
    await asyncio.sleep(LONG)
    assert shop.images() == {"db": "migrating", "proxy": "proxy2"}


@with_canaries
async def test_migrating_canary_runs_on_and_its_output_is_shown_once(cluster):
    shop = cluster.shop
    with_health_checks(shop)
    shop._deployer._ask_agent = cluster._answer
    await shop.deploy(with_data(web=routed("web")))
    verdict = await shop.deploy(with_data(web=routed("migrating")))
    assert "web is not ready" in verdict.summary
    assert shop.notices.count(f"web | {LOG_LINE}") == 1
    assert (shop.killed, cluster.canary().has_ended) == ([], False)
    assert "half migrated" in problems(shop)["canary/shop_web"].reason
