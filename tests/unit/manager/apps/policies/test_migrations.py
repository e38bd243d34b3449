"""A start that may be migrating data is stored, is not ended unasked, and runs alone."""

import asyncio

import pytest
from msgspec.structs import replace

from manager.apps.commands.data_acceptance import accept_data
from manager.apps.plan.container_data import restart_risks
from manager.apps.plan.risk_confirmation import UnconfirmedRisks
from manager.apps.services.drain_risks import drain_risks
from manager.apps.services.service_risks import migration_risks
from manager.orchestration.services.first_start_records import restoring
from manager.reboots.plan import reboot_plan
from manager.state.app_policies.begun_migrations import forbids_rollback
from manager.state.keyed_changes import put
from manager.store.draft import Draft
from manager.store.tables import tables_of
from shoal.model.api.problems import INTERRUPTED
from shoal.model.apps.first_starts import Migrations
from shoal.model.apps.members.label import CLUSTER_LABEL
from shoal.model.backups.restore_checks import RestoreCheck
from shoal.model.backups.volume_backups import AppRestore, RestoredVolume, RestoreState
from shoal.model.changes import Update
from shoal.model.defaults import image_of
from shoal.model.errors import NotFound
from shoal.model.objects import ContainerStatus, TaskStatus
from shoal.model.states import TaskState
from shoal.model.volumes.locations import NodeVolumes, VolumeReport
from tests.unit.manager.apps.app_cluster import APP, content_of, project
from tests.unit.manager.apps.placed_apps import volume
from tests.unit.manager.apps.policies.test_first_starts import (
    LONG,
    checked,
    problems,
    short_patience,  # noqa: F401 - it applies to these tests too
    with_data,
)
from tests.unit.manager.apps.rollout.test_stored_rollouts import changing_leaders
from tests.unit.manager.apps.test_stop_and_start import restart, scale, start, stop
from tests.unit.manager.apps.test_updates import contents, update

RISK = "may be importing or migrating data, and ending its task"
INIT_SCRIPT = "/docker-entrypoint-initdb.d/import.sql"
RUNNING = TaskStatus(state=TaskState.RUNNING)


def web(image, replicas=1, **deploy):
    return {"image": image, "deploy": {"replicas": replicas, **deploy}}


def tasks(shop, name, image, state=TaskState.STARTING):
    return [
        task
        for task in shop.memory.tasks_of_service(shop.service(name).id)
        if content_of(image_of(task.service_spec)) == image and task.status.state is state
    ]


def interrupted(shop):
    found = problems(shop).items()
    return {key.removeprefix(INTERRUPTED): p for key, p in found if key.startswith(INTERRUPTED)}


def node_of(shop, name):
    """Return the node that has had the service's newest task."""
    tasks = shop.memory.tasks_of_service(shop.service(name).id)
    return shop.memory.node([task.node_id for task in tasks if task.node_id][-1])


async def begin(shop, document):
    command = shop.start(shop.deploy(document))
    await asyncio.sleep(15)
    return command


async def set_availability(shop, availability):
    node = node_of(shop, "db")
    spec = replace(node.spec, availability=availability)
    await shop.manager.write(Update(replace(node, spec=spec)))
    await asyncio.sleep(5)


async def report_volumes(shop, *names):
    node = node_of(shop, "db")
    record = NodeVolumes(id=NodeVolumes.id_for(node.id), report=VolumeReport(local=names))
    await shop.manager.write(put(shop.memory, record))
    await asyncio.sleep(1)


async def interrupt_import(shop):
    """Restart a database during its import. The next task is ready at once."""
    command = await begin(shop, with_data("migrating"))
    await report_volumes(shop, "shop_data")
    shop.start_fault = lambda _: RUNNING
    assert (await restart(shop)).succeeded
    await command


# -- rollbacks ----


@checked
async def test_drained_migration_waits_for_its_node_beyond_all_limits(shop):
    await shop.deploy(with_data())
    command = await begin(shop, with_data("migrating"))
    await set_availability(shop, "drain")
    assert "an admin must run `shoal node activate" in shop.notices
    assert "keeps waiting for a node" in (await command).failures[0].outcome
    async with changing_leaders(shop, 500):
        await asyncio.sleep(LONG)
        await set_availability(shop, "active")
        await asyncio.sleep(15)
        [task] = tasks(shop, "db", "migrating")
        await shop.report(task, RUNNING)
        await asyncio.sleep(60)
    assert (shop.images(), shop.versions()[2]) == ({"db": "migrating"}, "deployed")
    assert set(interrupted(shop)) == {"shop_db"}


@checked
async def test_rollback_by_a_user_takes_over_from_the_wait_for_a_node(shop):
    await shop.deploy(with_data())
    await begin(shop, with_data("migrating"))
    await set_availability(shop, "drain")
    await shop.rollback()
    await set_availability(shop, "active")
    assert tasks(shop, "db", "db", TaskState.RUNNING)
    await asyncio.sleep(60)
    assert (await shop.deploy(with_data("modern"))).failures[0].rolled_back


@checked
async def test_update_by_a_user_takes_over_from_the_wait_for_a_node(shop):
    await shop.deploy(with_data())
    shop.moved = {"db": "migrating"}
    shop.start(update(shop))
    await asyncio.sleep(15)
    await set_availability(shop, "drain")
    shop.moved = {"db": "fixed"}
    await update(shop)
    assert contents(shop, "db") == ["fixed"]
    await set_availability(shop, "active")


@checked
async def test_accepting_the_data_ends_the_notice_and_starts_no_rollback(shop):
    await shop.deploy(with_data())
    await begin(shop, with_data("migrating"))
    await set_availability(shop, "drain")
    assert await accept_data(shop.manager.operations, APP, []) == ("db",)
    await asyncio.sleep(60)
    assert (shop.images(), interrupted(shop)) == ({"db": "migrating"}, {})
    shop.start_fault = lambda _: RUNNING
    await set_availability(shop, "active")
    await asyncio.sleep(15)
    assert not shop.memory.all_keyed(Migrations)


@pytest.mark.parametrize(
    ("labels", "timeout"), [({"shoal.update.deadline": "100s"}, 0), ({}, 100)]
)
def test_limit_of_the_user_also_ends_the_wait_for_a_node(labels, timeout):
    @checked
    async def run(shop):
        await shop.deploy(with_data())
        document = with_data({"image": "migrating", "deploy": {"labels": labels}})
        shop.start(shop.deploy(document, timeout=timeout))
        await asyncio.sleep(15)
        await set_availability(shop, "drain")
        await asyncio.sleep(60)
        assert shop.images() == {"db": "migrating"}
        await asyncio.sleep(80)
        assert shop.images() == {"db": "db"}

    run()


@pytest.mark.parametrize(("image", "rolls_back"), [("modern", False), ("crash", True)])
def test_correction_of_an_interrupted_migration_is_rolled_back_only_if_it_exits(
    image, rolls_back
):
    @checked
    async def run(shop):
        await shop.deploy(with_data(web="web"))
        await begin(shop, with_data(web="migrating"))
        [failure] = (await shop.deploy(with_data(web=image))).failures
        assert failure.rolled_back is rolls_back
        assert ("the data may be half migrated" in failure.outcome) is not rolls_back

    run()


# -- warnings before a command ----


@checked
async def test_each_command_that_ends_a_migrating_task_says_so_first(shop):
    await shop.deploy(with_data(web="web"))
    await begin(shop, with_data(web="migrating"))
    view, node, now = shop.memory, node_of(shop, "web"), shop.manager.clock.now()
    ids, services = shop.manager.operations.ids, view.services_of_app(APP)
    with pytest.raises(UnconfirmedRisks, match=RISK):
        await scale(shop, confirmed=(), web=0)
    with pytest.raises(UnconfirmedRisks, match=RISK):
        await shop.rollback(confirmed=())
    for messages in (
        await shop.risks(with_data(web={"image": "migrating", "environment": {"A": "1"}})),
        await shop.risks(with_data(), remove_orphans=True),
        [risk.message for risk in await restart_risks(view, services, shop.answer)],
        [risk.message for risk in drain_risks(view, node)],
        [
            r.message
            for r in reboot_plan(tables_of(view.objects()), [node], None, now, ids).risks
        ],
        (await shop.remover.plan()).warnings,
    ):
        assert [m.partition(":")[0] for m in messages if RISK in m] == ["service web"]


@checked
async def test_command_that_ends_the_database_of_a_migrating_task_says_so_first(shop):
    await shop.deploy(with_data(web="web"))
    await begin(shop, with_data(web="migrating"))
    view, changed = shop.memory, {"image": "db", "environment": {"A": "1"}}
    for messages in (
        await shop.risks(with_data(changed, web="migrating")),
        [risk.message for risk in await restart_risks(view, [shop.service("db")], shop.answer)],
        [
            risk.message
            for risk in migration_risks(view, tasks(shop, "db", "db", RUNNING.state))
        ],
    ):
        assert [m.partition(":")[0] for m in messages if RISK in m] == ["service web"]


@checked
async def test_command_that_leaves_the_migrating_task_alone_asks_nothing(shop):
    await shop.deploy(with_data(web=web("web", 2), cache="cache"))
    await begin(shop, document := with_data(web=web("migrating", 2), cache="cache"))
    [task] = tasks(shop, "web", "migrating")
    document["services"]["worker"] = {"image": "worker"}
    assert not await shop.risks(document)
    assert not await restart_risks(shop.memory, [shop.service("cache")], shop.answer)
    await scale(shop, confirmed=(), web=1)
    assert shop.memory.task(task.id).wanted


@checked
async def test_stateless_app_gets_no_question_and_no_notice(shop):
    await begin(shop, project(web="hung"))
    assert not await shop.risks(project(web="web"))
    assert (await shop.deploy(project(web="web"))).succeeded
    assert not shop.memory.all_keyed(Migrations)


@checked
async def test_replicas_after_one_that_was_ready_get_no_question_and_no_notice(shop):
    await shop.deploy(with_data(web=web("web", 3)))
    await begin(shop, with_data(web=web("slow", 3)))
    await asyncio.sleep(30)
    assert tasks(shop, "web", "slow")
    assert not await restart_risks(shop.memory, [shop.service("web")], shop.answer)
    await stop(shop)
    assert not shop.memory.all_keyed(Migrations)


# -- the notice afterwards ----


@checked
async def test_interrupted_import_is_known_until_its_data_is_accepted(shop):
    await interrupt_import(shop)
    operations, advice = shop.manager.operations, "`shoal volume rm shop_data`, which deletes"
    assert advice in shop.notices
    await stop(shop)
    await start(shop)
    assert (await shop.deploy(with_data("other"))).succeeded
    assert "the first start of shop_db was interrupted" in shop.notices
    assert advice in interrupted(shop)["shop_db"].reason
    with pytest.raises(NotFound, match="no service 'typo'"):
        await accept_data(operations, APP, ["typo"])
    assert await accept_data(operations, APP, ["db"]) == ("db",)
    assert await accept_data(operations, APP, []) == ()
    await asyncio.sleep(1)
    assert not shop.memory.all_keyed(Migrations)


@checked
async def test_command_names_an_interruption_once(shop):
    await shop.deploy(with_data())
    await begin(shop, with_data("migrating"))
    shop.start_fault = lambda _: None
    await shop.deploy(with_data("slow"))
    assert shop.notices.count("the first start of shop_db was interrupted") == 1


@checked
async def test_notice_outlives_the_app_and_ends_with_its_volume(shop):
    await interrupt_import(shop)
    await shop.remover.remove()
    assert not interrupted(shop)
    await shop.deploy(with_data())
    assert interrupted(shop)
    await stop(shop)
    await report_volumes(shop)
    assert not shop.memory.all_keyed(Migrations)


async def restore_app(shop, volume, *, is_done=True, is_partial=False, failed=""):
    names = dict.fromkeys(("repository", "name", "copy", "volume", "snapshot"), volume)
    restored = RestoredVolume(
        **names,
        taken_at=shop.manager.clock.now(),
        method="files",
        node_id="n",
        hostname="m1",
        is_done=is_done,
    )
    restore = AppRestore(
        id=AppRestore.id_for(APP),
        app=APP,
        from_app=APP,
        run=volume,
        state=RestoreState.FAILED if failed else RestoreState.DONE,
        volumes=(restored, *[replace(restored, volume=failed, is_done=False)] * bool(failed)),
    )
    check = RestoreCheck(id=RestoreCheck.id_for(APP), run=volume, is_partial=is_partial)
    await shop.manager.write(put(shop.memory, restore), put(shop.memory, check))
    await asyncio.sleep(1)


@pytest.mark.parametrize(
    ("volume", "is_done", "stays"),
    [("shop_data", True, False), ("shop_data", False, True), ("shop_other", True, True)],
)
def test_notice_ends_when_a_restore_has_replaced_the_data(volume, is_done, stays):
    @checked
    async def run(shop):
        await interrupt_import(shop)
        await restore_app(shop, volume, is_done=is_done)
        assert bool(interrupted(shop)) is stays

    run()


@checked
async def test_restore_of_single_volumes_ends_the_notice_with_the_last_one(shop):
    files = {"image": "files", "volumes": [volume("other")]}
    await shop.deploy(with_data(web="web", files=files))
    await begin(shop, with_data(web="migrating", files=files))
    await stop(shop)
    for name, stays in (("shop_other", True), ("shop_data", False)):
        await shop.manager.write(*restoring(shop.memory, [name], shop.manager.clock.now()))
        assert bool(interrupted(shop)) is stays


@pytest.mark.parametrize("is_partial", [True, False])
def test_app_restore_of_chosen_volumes_ends_the_notice_with_the_last_one(is_partial):
    @checked
    async def run(shop):
        files = {"image": "files", "volumes": [volume("other")]}
        await shop.deploy(with_data(web="web", files=files))
        await begin(shop, with_data(web="migrating", files=files))
        await stop(shop)
        await restore_app(shop, "shop_other", is_partial=is_partial)
        assert bool(interrupted(shop)) is is_partial
        await restore_app(shop, "shop_data", is_partial=is_partial)
        assert not interrupted(shop)

    run()


@checked
async def test_notice_stays_if_a_restore_fails_before_the_other_volume(shop):
    files = {"image": "files", "volumes": [volume("other")]}
    await shop.deploy(with_data(web="web", files=files))
    await begin(shop, with_data(web="migrating", files=files))
    await stop(shop)
    await restore_app(shop, "shop_other", failed="shop_data")
    assert interrupted(shop)
    await restore_app(shop, "shop_data")
    assert not interrupted(shop)


@checked
async def test_stopped_task_that_reports_running_still_forbids_a_rollback(shop):
    await shop.deploy(with_data(web="web"))
    await begin(shop, with_data(web="migrating"))
    (task,) = tasks(shop, "web", "migrating")
    await stop(shop)
    view = Draft(shop.memory)
    view.apply([Update(replace(shop.memory.task(task.id), status=RUNNING))])
    assert forbids_rollback(view, shop.service("web"))


@pytest.mark.parametrize(("code", "is_interrupted"), [(1, False), (137, True)])
def test_exit_is_rolled_back_and_only_a_kill_leaves_a_notice(code, is_interrupted):
    @checked
    async def run(shop):
        await shop.deploy(with_data())
        command = await begin(shop, with_data("migrating"))
        [task] = tasks(shop, "db", "migrating")
        container, error = (
            ContainerStatus(pid=7, exit_code=code),
            f"task: non-zero exit ({code})",
        )
        await shop.report(
            task, TaskStatus(state=TaskState.FAILED, err=error, container=container)
        )
        assert (await command).failures[0].rolled_back
        assert bool(interrupted(shop)) is is_interrupted

    run()


@pytest.mark.parametrize(
    ("target", "is_corrected", "is_interrupted"),
    [(INIT_SCRIPT, False, True), (INIT_SCRIPT, True, False), ("/etc/db.conf", False, False)],
    ids=["skipped script", "correction", "no script"],
)
def test_database_that_is_ready_after_an_exit_has_skipped_its_init_scripts(
    target, is_corrected, is_interrupted
):
    def document(**more):
        db = {"image": "hung", "configs": [{"source": "file", "target": target}], **more}
        return with_data(db) | {"configs": {"file": {"content": "SELECT 1"}}}

    @checked
    async def run(shop):
        command = await begin(shop, document())
        [task] = tasks(shop, "db", "hung")
        shop.start_fault = lambda _: RUNNING
        await shop.report(
            task, TaskStatus(state=TaskState.FAILED, err="task: non-zero exit (3)")
        )
        if is_corrected:
            command = shop.deploy(document(environment={"PASSWORD": "1"}))
        assert (await command).succeeded
        assert ("init scripts run only once" in shop.notices) is is_interrupted
        assert bool(shop.memory.all_keyed(Migrations)) is is_interrupted

    run()


# -- one migration at a time ----


@checked
async def test_crashed_old_replica_is_restarted_with_the_old_release(shop):
    await shop.deploy(with_data(web=web("web", 2)))
    await begin(shop, with_data(web=web("migrating", 2)))
    old = tasks(shop, "web", "web", TaskState.RUNNING)[1]
    await shop.report(old, TaskStatus(state=TaskState.FAILED, err="task: non-zero exit (1)"))
    await asyncio.sleep(15)
    [task] = tasks(shop, "web", "migrating")
    assert len(tasks(shop, "web", "web", TaskState.RUNNING)) == 2
    shop.start_fault = lambda _: RUNNING
    await shop.report(task, RUNNING)
    await asyncio.sleep(60)
    assert len(tasks(shop, "web", "migrating", TaskState.RUNNING)) == 2
    assert shop.versions()[2] == "deployed"


@checked
async def test_added_replicas_start_when_the_migration_has_ended(shop):
    await shop.deploy(with_data(web="web"))
    await begin(shop, with_data(web=web("migrating", 3)))
    await asyncio.sleep(LONG)
    [task] = tasks(shop, "web", "migrating")
    shop.start_fault = lambda _: None
    await shop.report(task, RUNNING)
    await asyncio.sleep(60)
    assert len(tasks(shop, "web", "migrating", TaskState.RUNNING)) == 3
    assert shop.versions()[2] == "deployed"


@pytest.mark.parametrize(
    ("before", "deploy"),
    [
        ({}, {}),
        ({"web": "web"}, {"labels": {CLUSTER_LABEL: "peers"}}),
        ({"web": web("web", 3)}, {"update_config": {"parallelism": 0}}),
    ],
    ids=["first start", "members", "parallelism"],
)
def test_some_replicas_still_start_together(before, deploy):
    @checked
    async def run(shop):
        await shop.deploy(with_data(**before))
        await begin(shop, with_data(web=web("migrating", 3, **deploy)))
        assert len(tasks(shop, "web", "migrating")) == 3

    run()
