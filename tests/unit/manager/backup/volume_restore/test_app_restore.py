"""An app is restored in place, on another node, into another app, and on a new cluster."""

import asyncio
from datetime import timedelta

import pytest
from msgspec.structs import replace

from manager.apps.rollout.service_stops import starting, stopping
from manager.backup.cluster_restore.anonymous_volumes import claim_missing
from manager.backup.volumes.status import backup_status
from manager.cluster_objects.services import ServiceUpdate
from manager.orchestration.scheduler.volume_nodes import lost_disk
from shoal.common.engine_http.callers import acting_as
from shoal.model.access.audit import Caller, CallerKind
from shoal.model.api.volume_backups import BackupSource, RestoreRequest
from shoal.model.api.volume_transfer import VolumeHold
from shoal.model.backups.volume_backups import VolumeBackupRecord
from shoal.model.changes import Create, Delete, Update
from shoal.model.errors import Conflict, FailedPrecondition, NotFound, PermissionDenied
from shoal.model.objects import TaskStatus
from shoal.model.states import TaskState
from shoal.model.volumes.locations import (
    AnonymousVolumes,
    NodeVolumes,
    OutdatedCopy,
    VolumeClaim,
)
from tests.simulation.virtual_time import virtual_test
from tests.unit.manager.backup.backed_up_apps import (
    CREDENTIALS,
    DESTINATION,
    HOUR,
    MINUTE,
    NODES,
    app_with,
    backed_up_apps,
    simulated,
)
from tests.unit.manager.backup.volume_restore.test_restore_adoption import running

SOURCE = BackupSource(destination=DESTINATION, credentials=CREDENTIALS)


def deployer(role: str = "deployer"):
    return acting_as(Caller(kind=CallerKind.PERSON, name="ci", role=role))


async def changed_since_backup(apps, project=None) -> None:
    await apps.deploy(project or app_with("db", "files"))
    apps.write(shop_db="rows", shop_files="photos")
    await apps.schedule(cron="@yearly")
    apps.write(shop_db="later rows", shop_files="later photos")


def contents(apps, app: str = "shop") -> list[str]:
    return [apps.content(f"{app}_db"), apps.content(f"{app}_files")]


def has_step(text: str):
    return lambda restore: any(step.startswith(text) for step in restore.steps)


@simulated
async def test_restore_saves_replaced_data_which_only_its_id_brings_back(apps) -> None:
    await changed_since_backup(apps)
    first = await apps.restore()
    assert (first.error, contents(apps)) == ("", ["rows", "photos"])
    assert apps.cluster.running("db")
    await apps.restore(skip_backup=True)
    assert contents(apps) == ["rows", "photos"]
    await apps.restore(backup=first.undo)
    assert contents(apps) == ["later rows", "later photos"]


@simulated
async def test_restore_by_time_takes_no_later_snapshot(apps) -> None:
    before = apps.now()
    await changed_since_backup(apps)
    await apps.back_up()
    newer, older = await apps.call(apps.handlers.list_scheduled)
    assert (newer.reason, len(newer.volumes), len(older.volumes)) == ("manual", 2, 2)
    await apps.restore(at=older.taken_at, volumes=("shop/db",))
    assert contents(apps) == ["rows", "later photos"]
    with pytest.raises(NotFound, match="no backup that old"):
        await apps.restore(at=before)


@simulated
async def test_confirmed_snapshots_win_over_a_newer_backup(apps) -> None:
    await changed_since_backup(apps)
    plan = await apps.call(apps.handlers.plan, RestoreRequest())
    assert "All later changes are lost" in plan.effects[0]
    await apps.back_up()
    await apps.restore(snapshots=tuple(volume.snapshot for volume in plan.volumes))
    assert contents(apps) == ["rows", "photos"]


@simulated
async def test_unreadable_backup_changes_no_volume_and_stops_no_task(apps) -> None:
    await changed_since_backup(apps)
    tasks = apps.cluster.running("db")
    apps.disks.failing.add("shop_files")
    assert (await apps.restore()).error == "input/output error. No volume was changed."
    assert (contents(apps), apps.cluster.running("db")) == (
        ["later rows", "later photos"],
        tasks,
    )


@simulated
async def test_failed_backup_of_present_data_restarts_the_services_unchanged(apps) -> None:
    await changed_since_backup(apps)
    await apps.begin_restore()
    await apps.restored(when=has_step("Backing up"))
    apps.disks.failing.add("shop_files")
    assert "--no-backup" in (await apps.restored()).error
    await asyncio.sleep(15)
    assert contents(apps) == ["later rows", "later photos"]
    assert apps.cluster.running("db")


@pytest.mark.slow
@pytest.mark.parametrize("pause", [5, 60])
@pytest.mark.parametrize("step", ["Reading", "Backing up", "Replacing", "Starting"])
def test_new_leader_finishes_the_restore_and_keeps_the_way_back(step: str, pause: int) -> None:
    @simulated
    async def run(apps) -> None:
        await changed_since_backup(apps)
        await apps.begin_restore()
        await apps.restored(when=has_step(step))
        await asyncio.sleep(1.2 if step == "Replacing" else 0)  # between the two swaps
        await apps.change_leader(pause)
        restore = await apps.restored()
        assert (restore.error, contents(apps)) == ("", ["rows", "photos"])
        await apps.restore(backup=restore.undo)
        assert contents(apps) == ["later rows", "later photos"]

    run()


@simulated
async def test_restored_cluster_does_not_repeat_a_restore_from_its_backup(apps) -> None:
    await changed_since_backup(apps)
    await apps.begin_restore(skip_backup=True)
    await asyncio.sleep(1)
    await apps.manager.write(Update(replace(apps.memory.cluster(), forced_at=apps.now())))
    await apps.change_leader()
    assert "not continued" in (await apps.restored()).error
    assert contents(apps) == ["later rows", "later photos"]


@simulated
async def test_cancelled_restore_releases_the_services(apps) -> None:
    await changed_since_backup(apps)
    await apps.begin_restore()
    with pytest.raises(Conflict, match="--cancel"):
        await apps.begin_restore()
    await apps.restored(when=has_step("Backing up"))
    await asyncio.sleep(15)
    assert apps.problems()["service/shop_db"].title.endswith("its volume is being copied")
    await apps.call(apps.handlers.cancel)
    assert not apps.memory.all_keyed(VolumeHold)
    await asyncio.sleep(MINUTE)
    assert contents(apps) == ["later rows", "later photos"]
    assert apps.cluster.running("db")


async def lose_database_node(apps) -> str:
    project = app_with("db", "files")
    project["services"]["files"] |= app_with("files", on="m1")["services"]["files"]
    project["services"]["db"]["deploy"] = {"placement": {"constraints": ["node.hostname!=m1"]}}
    await changed_since_backup(apps, project)
    await asyncio.sleep(20 * MINUTE)
    await apps.set_up(lost := apps.home("shop_db"), is_up=False)
    await asyncio.sleep(MINUTE)
    return lost


@simulated
async def test_card_of_lost_node_restores_only_its_volumes_for_good(apps) -> None:
    lost = await lose_database_node(apps)
    card = apps.problems()[f"host/{lost}"]
    assert "The last backup of volume shop_db was taken 21 minutes ago" in card.reason
    assert card.actions[1].command == "shoal app restore --app shop --lost"
    assert card.actions[1].request.body == {"Lost": True}
    with pytest.raises(FailedPrecondition, match="on m1: the constraints of service shop_db"):
        await apps.restore(lost=True, node="m1")
    assert not (await apps.restore(lost=True)).error
    await apps.set_up(lost, is_up=True)
    await asyncio.sleep(10 * MINUTE)
    assert apps.home("shop_db") not in (lost, NODES["m1"])
    assert contents(apps) == ["rows", "later photos"]
    assert [copy.node_id for copy in apps.memory.all_keyed(OutdatedCopy)] == [lost]
    assert apps.states() == {"shop_db": "ok", "shop_files": "ok"}
    with pytest.raises(FailedPrecondition, match="no volume of app shop is on a down"):
        await apps.restore(lost=True)


@simulated
async def test_card_of_lost_node_offers_no_restore_for_the_member_of_a_cluster(apps) -> None:
    project = app_with("db", "files")
    for service in project["services"].values():
        service["x-shoal-cluster"] = "kv"
    await changed_since_backup(apps, project)
    lost = next(n for n in map(apps.home, ("shop_db", "shop_files")) if n != NODES["m1"])
    await apps.set_up(lost, is_up=False)
    await asyncio.sleep(MINUTE)
    card = apps.problems()[f"host/{lost}"]
    assert "restore" not in repr(card)
    assert "remove this member" in card.actions[1].label


@simulated
async def test_service_of_removed_node_has_the_restore_as_its_action(apps) -> None:
    await apps.manager.write(Delete(apps.memory.node(await lose_database_node(apps))))
    await asyncio.sleep(MINUTE)
    action, start_empty = apps.problems()["service/shop_db"].actions
    assert "shoal.volumes.abandon" in start_empty.note
    assert action.command == "shoal app restore --app shop --lost"
    assert not (await apps.restore(lost=True)).error
    assert apps.content("shop_db") == "rows"
    assert apps.cluster.running("db")


@simulated
async def test_lost_restores_the_anonymous_volume_that_a_restored_cluster_lacks(apps) -> None:
    await apps.deploy({"services": {"db": {"image": "app"}}})
    service = apps.cluster.service("db")
    (task,) = apps.memory.tasks_of_service(service.id)
    node, name = task.node_id, apps.memory.node(task.node_id).hostname
    identity = AnonymousVolumes.id_for(service.id)
    record = AnonymousVolumes(id=identity, node_id=node, hostname=name, names={"/d": "a1db"})
    await apps.manager.write(Create(record))
    await apps.disks.put(node, "a1db", "rows")
    await apps.schedule(cron="@yearly")
    apps.disks.contents.clear()
    await apps.disks.report(node)
    for change in list(claim_missing(apps.memory, {node: running()}, apps.now())):
        await apps.manager.write(change)
    await apps.cluster.report(task, TaskStatus(state=TaskState.FAILED))
    await asyncio.sleep(5 * MINUTE)
    assert not apps.cluster.running("db")
    problem = apps.problems()["service/shop_db"]
    assert problem.actions[0].command == "shoal app restore --app shop --lost"
    assert f"`shoal.volumes.abandon={name}` to `services.db.deploy.labels`" in repr(problem)
    assert not (await apps.restore(lost=True)).error
    (started,) = apps.cluster.running("db")
    home = apps.memory.task(started).node_id
    assert apps.memory.keyed(AnonymousVolumes, service.id).node_id == home
    assert apps.disks.contents == {(home, "a1db"): "rows"}


@simulated
async def test_node_that_returns_during_the_restore_keeps_its_newer_data(apps) -> None:
    lost = await lose_database_node(apps)
    await apps.begin_restore(lost=True)
    await apps.set_up(lost, is_up=True)
    assert "is back with its own volume" in (await apps.restored()).error
    assert apps.content("shop_db") == "later rows"


@simulated
async def test_replicas_with_own_volumes_each_get_their_own_data(apps) -> None:
    labels = {"shoal.volumes.share": "false"}
    await apps.deploy(app_with("data", deploy={"replicas": 2, "labels": labels}))
    homes = {claim.slot: claim.node_id for claim in apps.memory.all_keyed(VolumeClaim)}
    for slot, node in homes.items():
        apps.disks.contents[node, "shop_data"] = f"shard {slot}"
    await apps.schedule()
    await apps.set_up(homes[2], is_up=False)
    assert not (await apps.restore(lost=True)).error
    claims = apps.memory.all_keyed(VolumeClaim)
    found = {claim.slot: apps.disks.contents[claim.node_id, "shop_data"] for claim in claims}
    assert found == {1: "shard 1", 2: "shard 2"}
    assert homes[2] not in {claim.node_id for claim in claims}


@simulated
async def test_restore_into_other_app_matches_names_or_mounts_and_spares_source(apps) -> None:
    await changed_since_backup(apps)
    project = app_with("db", "files")
    project["volumes"]["files"] = {"name": "elsewhere"}
    await apps.deploy(project, "copy")
    assert not (await apps.restore("copy", from_app="shop")).error
    assert [apps.content("copy_db"), apps.content("elsewhere")] == ["rows", "photos"]
    assert contents(apps) == ["later rows", "later photos"]
    project["volumes"]["files"] = {"name": "shop_files"}
    await apps.deploy(project, "twin")
    with pytest.raises(FailedPrecondition, match="share volume shop_files"):
        await apps.restore("twin", from_app="shop")


@simulated
async def test_deployer_needs_both_apps_and_no_privileged_or_foreign_service(apps) -> None:
    await changed_since_backup(apps)
    await apps.deploy(app_with("db"), "blog")
    for role, app, request, reason in (
        ("deployer of blog", "blog", {"from_app": "shop"}, "rights to both"),
        ("deployer", "shop", {"source": SOURCE}, "naming a storage"),
    ):
        with deployer(role), pytest.raises(PermissionDenied, match=reason):
            await apps.restore(app, **request)
    with deployer():
        assert not (await apps.restore("blog", from_app="shop")).error
        await apps.begin_restore("blog", from_app="shop")
    with pytest.raises(Conflict, match=r"a restore of app blog is running.*--cancel"):
        await apps.deploy(app_with("db", cap_add=["SYS_ADMIN"]), "blog")
    (service,) = apps.memory.services_of_app("blog")  # the Engine API is not refused
    template = service.spec.task_template
    container = replace(template.container_spec, capability_add=("CAP_SYS_ADMIN",))
    spec = replace(service.spec, task_template=replace(template, container_spec=container))
    request = ServiceUpdate(spec=spec, version=service.version)
    await apps.manager.operations.services.update(service.id, request)
    assert "SYS_ADMIN: that needs the role admin" in (await apps.restored("blog")).error
    with deployer(), pytest.raises(PermissionDenied, match="SYS_ADMIN"):
        await apps.restore("blog", from_app="shop")


@simulated
async def test_limited_deployer_cannot_restore_a_volume_that_another_app_mounts(apps) -> None:
    await changed_since_backup(apps)
    await apps.deploy(app_with("files") | {"volumes": {"files": {"name": "shop_files"}}}, "x")
    with pytest.MonkeyPatch.context() as patch, deployer("deployer of shop"):
        patch.setattr("manager.api.backups.volume_backups.NodeVolumes", lambda _: apps.disks)
        await apps.call(apps.handlers.plan, RestoreRequest(volumes=("db",)))
        with pytest.raises(PermissionDenied, match="shop_files is also used outside"):
            await apps.restore()


def on_new_cluster(test):
    """Run a test on a second cluster, with only the storage of a first."""

    async def run() -> None:
        async with backed_up_apps() as old:
            await old.deploy(app_with("db", "files", "logdb"))
            old.write(shop_db="rows", shop_files="photos", shop_logdb="log")
            await old.schedule()
        for repository in old.storage.repositories.values():
            for name, (snapshot, data) in repository.saved.items():
                tags = {**snapshot.tags, "cluster": "lost"}
                repository.saved[name] = replace(snapshot, tags=tags), data
        async with backed_up_apps(old.storage) as apps:
            await test(apps)

    return virtual_test(run)


@on_new_cluster
async def test_first_deploy_starts_with_data_that_was_restored_before_it(apps) -> None:
    with pytest.raises(FailedPrecondition, match="--from"):
        await apps.restore()
    await apps.begin_restore(source=SOURCE)
    await apps.restored(when=lambda restore: restore.state == "waiting")
    await apps.change_leader(5 * MINUTE)
    await asyncio.sleep(MINUTE)
    apps.disks.seconds = 5 * MINUTE  # longer than a deploy waits for a pending task
    project = app_with("db", "files", "logdb")
    project["services"]["logdb"]["depends_on"] = {"db": {"condition": "service_started"}}
    await apps.deploy(project)
    assert [*contents(apps), apps.content("shop_logdb")] == ["rows", "photos", "log"]
    restore = await apps.restored()
    assert (restore.error, restore.sealed) == ("", b"")
    await apps.schedule()
    assert set(apps.states().values()) == {"ok"}


@on_new_cluster
async def test_restore_does_not_outlive_its_app(apps) -> None:
    await apps.begin_restore(source=SOURCE)
    await apps.restored(when=lambda restore: restore.state == "waiting")
    await apps.deploy({"services": {"web": {"image": "app"}}})
    with pytest.raises(Conflict, match="--cancel"):
        await apps.cluster.remover.remove()
    assert apps.cluster.running("web")
    await apps.call(apps.handlers.cancel)
    await apps.cluster.remover.remove()


@on_new_cluster
async def test_schedule_of_new_cluster_does_not_bury_the_old_backups(apps) -> None:
    await apps.deploy(app_with("db", "files"))
    await apps.schedule()
    await asyncio.sleep(2 * HOUR)
    assert set(apps.states().values()) == {"paused"}
    assert not (await apps.restore()).error
    assert contents(apps) == ["rows", "photos"]
    await asyncio.sleep(6 * MINUTE)
    assert set(apps.states().values()) == {"ok"}


@simulated
async def test_status_shows_the_restored_backup_of_a_recreated_app(apps) -> None:
    await changed_since_backup(apps)
    taken = [
        volume.last_at for volume in backup_status(apps.cluster.memory, apps.now()).volumes
    ]
    await apps.cluster.manager.write(
        *map(
            Delete, apps.cluster.memory.all_keyed(VolumeBackupRecord)
        )  # as `rm --volumes` does
    )
    assert not (await apps.restore(skip_backup=True)).error
    volumes = backup_status(apps.cluster.memory, apps.now()).volumes
    assert [(volume.state, volume.last_at) for volume in volumes] == [
        ("ok", at) for at in taken
    ]


@simulated
async def test_card_of_lost_node_offers_the_newer_of_backup_and_moved_copy(apps) -> None:
    lost = await lose_database_node(apps)
    other = next(node for node in apps.memory.nodes() if node.id not in (lost, NODES["m1"]))
    await apps.disks.put(other.id, "shop_db", "rows from before the move")
    await apps.disks.report(other.id)
    for minutes, command in ((5, "shoal volume use shop_db"), (60, "shoal app restore")):
        copy = OutdatedCopy(
            id=OutdatedCopy.id_for(f"{other.id}/shop_db"),
            created_at=apps.now() - timedelta(minutes=minutes),
            volume="shop_db",
            node_id=other.id,
            hostname=other.name,
            service="shop_db",
            moved_to=apps.memory.node(lost).name,
        )
        await apps.manager.write(Create(copy))
        commands = [action.command for action in apps.problems()[f"host/{lost}"].actions]
        assert commands[1].startswith(command)
        assert commands[2].startswith("shoal node add")
        await apps.manager.write(*map(Delete, apps.memory.all_keyed(OutdatedCopy)))


@simulated
async def test_card_of_a_volume_that_is_missing_on_a_ready_node_says_so(apps) -> None:
    await changed_since_backup(apps, app_with("db", "files"))
    (claim,) = apps.memory.all_keyed(VolumeClaim, "shop_db")
    service, now = apps.cluster.service("db"), apps.now()
    await apps.manager.write(*stopping(apps.memory, service, now))
    await asyncio.sleep(MINUTE)
    known = apps.memory.keyed(NodeVolumes, claim.node_id)
    await apps.manager.write(
        Update(replace(known, report=replace(known.report, local=("shop_files",)))),
        Update(replace(claim, node_id=lost_disk(claim.node_id))),
    )
    await apps.manager.write(*starting(apps.memory, apps.cluster.service("db"), apps.now()))
    await asyncio.sleep(5 * MINUTE)
    card = apps.problems()["service/shop_db"]
    assert card.reason.startswith("Its volume is missing on its node. The last backup of")
    assert card.actions[0].command == "shoal app restore --app shop --lost"
