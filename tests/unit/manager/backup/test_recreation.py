"""A cluster that is created from a backup has none of the old nodes, and waits for its data."""

import msgspec
import pytest
from msgspec.structs import replace

from manager.apps.verdict.policy import RECOVERY
from manager.apps.verdict.watcher import Watcher
from manager.backup.cluster_restore import separation
from manager.backup.cluster_restore.new_source import reading_from
from manager.backup.recreation.node_copies import with_snapshots
from manager.backup.recreation.recreation_report import recreation_status
from manager.backup.recreation.recreation_steps import (
    changed_apps,
    giving_labels,
    later_apps,
    plan_lost_data,
    startable,
    starting,
)
from manager.backup.volumes.catalog import Saved
from manager.backup.volumes.storages import Storages
from manager.orchestration.control_loop.table import TABLE
from manager.state.view import is_stopped
from manager.store.encryption import Sealer
from manager.store.tables import Tables
from shoal.common.backup.restic import Snapshot
from shoal.model.api.volume_backups import BackupSource
from shoal.model.apps.lifecycle import ServiceStop
from shoal.model.apps.placement import AppPlacement, PathRule, PathUse
from shoal.model.apps.records import Commit
from shoal.model.apps.versions import AppVersion, VersionState
from shoal.model.backups.passphrases import OldPassphrases
from shoal.model.backups.recreation import RECREATED, Origin, Recreation
from shoal.model.backups.take_over import PENDING, PendingTakeOver
from shoal.model.backups.volume_backups import AppRestore, VolumeSchedule
from shoal.model.changes import Decision, Group
from shoal.model.cluster_backups import (
    SCHEDULED,
    BackupSchedule,
    Credentials,
    Destination,
    ScheduleSpec,
)
from shoal.model.container import Mount
from shoal.model.git.reviews import ReviewApp
from shoal.model.git.sources import GitBranch
from shoal.model.mesh import MeshMember
from shoal.model.objects import JobStatus
from shoal.model.replication.records import Phase, ReplicatedVolume, VolumeRecord
from shoal.model.shoal_labels import ABANDON_VOLUMES, BACKUP_EXCLUDE, JOB_SCHEDULE
from shoal.model.spec.service import Global, ReplicatedJob, ServiceMode
from shoal.model.spec.task import Placement
from shoal.model.stack_labels import APP_LABEL
from shoal.model.states import NodeState, TaskState
from shoal.model.volumes.locations import (
    AnonymousVolumes,
    NodeVolumes,
    VolumeClaim,
    VolumeReport,
)
from tests.builders import (
    Ids,
    at,
    make_cluster,
    make_node,
    make_service,
    make_spec,
    make_task,
    settle,
    tables,
)

NOW, IDS = at(3600), Ids()
ROWS = Mount(type="volume", source="rows", target="/db")
JOB = ServiceMode(replicated_job=ReplicatedJob())


def service(name="db", *mounts, app="shop", labels=(), **more):
    labels = {APP_LABEL: app, **dict(labels)}
    return make_service(name, make_spec(name=name, mounts=mounts, labels=labels, **more))


def apply(view, changes):
    settle(view, Decision(groups=(Group(tuple(changes)),)))


def lead(view, seconds=0):
    for row in TABLE:
        for key in list(row.all_keys(view)):
            settle(view, row.decide(view, key, at(seconds), IDS))


def having(node, *volumes):
    return NodeVolumes(id=NodeVolumes.id_for(node), report=VolumeReport(local=volumes))


def named(identity, hostname):
    node = make_node(identity)
    return replace(node, description=replace(node.description, hostname=hostname))


def recreated(*objects, nodes=("a",), up_to=None) -> Tables:
    """Return the cluster made from these objects on n1 and n2, once `nodes` have joined."""
    old = make_node("n1", labels={"disk": "ssd"}), make_node("n2")
    backup = tables(make_cluster(), *old, *objects)
    lead(backup)
    view = tables(
        *(backup.cluster(), *backup.nodes(), *backup.services(), *backup.tasks()),
        *(o for o in objects if hasattr(o, "table")),
        *backup.all_keyed(VolumeClaim),
    )
    for step in separation.steps(backup, separation.record_of("mark", at(0), up_to, NOW)):
        apply(view, step(view))
    assert not list(view.nodes())
    for index, hostname in enumerate(nodes):
        view.put(named(f"new{index}", hostname))
    return view


def record(view):
    return view.keyed(Recreation, RECREATED)


def placed(view, except_apps=()):
    """Start the held services; return those that have a task on a new node."""
    apply(view, starting(view, record(view), startable(view, record(view), except_apps), NOW))
    for _ in range(3):
        lead(view, 3600)
    tasks = (task for task in view.tasks() if task.wanted and not task.ended)
    return {
        task.service_spec.name for task in tasks if task.node_id and view.node(task.node_id)
    }


def status(view, absent=()):
    """Return the status after a minute in which nothing has changed."""
    watcher = Watcher(view, RECOVERY)

    def judge(service):
        for seconds in (3600, 3610):
            watcher.look(service, at(seconds))
        return watcher.look(service, at(3660))

    return recreation_status(view, "id", record(view), absent, judge, {})


def saved(volume="rows", seconds=0, copy="1", **more):
    fields = {"run": "r", "reason": "", "mount": "", "node": "", "method": "files", "size": 0}
    fields |= {"cluster": make_cluster().id, "is_anonymous": False, **more}
    snapshot = f"{volume}/{copy}@{seconds}"
    return Saved(
        repository=volume, snapshot=snapshot, taken_at=at(seconds), copy=copy, **fields
    )


def plan(view, *backups, app="shop"):
    return plan_lost_data(view, record(view), app, backups)


def test_old_mesh_is_gone_and_the_take_over_is_pending():
    member = MeshMember(id="mesh-member/10.0.0.1", address="10.0.0.1", public_key="k")
    earlier = PendingTakeOver(id="take-over/pending", backup_taken_at=NOW, own_places=("/x",))
    view = recreated(member, earlier)
    assert not view.all_keyed(MeshMember)
    pending = view.keyed(PendingTakeOver, PENDING)
    assert (pending.backup_taken_at, pending.own_places) == (at(0), ())


@pytest.mark.parametrize("state", [TaskState.RUNNING, TaskState.PREPARING])
@pytest.mark.parametrize("labels", [{}, {ABANDON_VOLUMES: "host-n1,n1"}])
def test_database_waits_on_a_host_with_the_old_name(state, labels):
    db = service("db", ROWS, labels=labels)
    view = recreated(db, make_task("t1", db, state=state), nodes=("host-n1",))
    assert placed(view) == set()
    assert status(view).awaited_data == ("shop",)


def test_doubted_backup_is_restored_and_the_last_good_one_is_named():
    db = service("db", ROWS)
    view = recreated(db, make_task("t1", db))
    planned = plan(view, saved(run="good"), saved(seconds=9, doubt="it was in use"))
    assert [volume.taken_at for volume in planned.volumes] == [at(9)]
    assert planned.cautions[0].endswith("`shoal app restore --app shop --backup good`")


def test_anonymous_volume_is_awaited():
    db = service()
    names = {"/db": "0123"}
    kept = AnonymousVolumes(id="anonymous-volumes/db", node_id="n1", hostname="h", names=names)
    view = recreated(db, make_task("t1", db), kept)
    assert placed(view) == set()
    assert [volume.volume for volume in plan(view, saved("db.db")).volumes] == ["0123"]


def test_pinned_host_path_is_not_created_empty_on_a_host_with_the_old_name():
    db = service("db", Mount(type="bind", source="/srv/db", target="/db"))
    rule = PathRule(path="/srv/db", use=PathUse.PINNED, nodes={"n1": "host-n1"}, create=True)
    pins = AppPlacement(
        id="app-placement/shop", app="shop", planned_at=NOW, paths={"db": (rule,)}
    )
    view = recreated(db, make_task("t1", db), pins, nodes=("host-n1",))
    assert placed(view) == set()
    (waiting,) = status(view).services
    assert waiting.is_stuck
    assert "waits for host path /srv/db on old-host-n1" in waiting.reason


GLOBAL = ServiceMode(global_=Global())
SCHEDULE = BackupSchedule(
    id=BackupSchedule.id_for(SCHEDULED),
    spec=ScheduleSpec(cron="@daily", destination=Destination(location="/backups"), keep=3),
    sealed=b"",
    due_at=NOW,
)
COVERING = SCHEDULE, VolumeSchedule(id=VolumeSchedule.id_for(SCHEDULED))
OF_BOTH = saved(copy="@host-n1"), saved(copy="@host-n2")


def with_global_service(*objects, app="shop", **options):
    agent = service("agent", ROWS, app=app, mode=GLOBAL)
    tasks = make_task("t1", agent, slot=0), make_task("t2", agent, slot=0, node="n2")
    reports = having("n1", "rows"), having("n2", "rows")
    return recreated(agent, *tasks, *reports, *objects, **options)


def restore(view, *backups):
    """Plan as the handler does, and store that the restore has succeeded."""
    view.put(with_snapshots(view, record(view), "shop", backups))
    planned = plan(view, *backups)
    done = tuple(replace(volume, is_done=True) for volume in planned.volumes)
    fields = {"app": "shop", "from_app": "shop", "run": "r", "state": "done"}
    view.put(AppRestore(id=AppRestore.id_for("shop"), volumes=done, **fields))
    return {volume.hostname: volume.snapshot for volume in done}, planned.omissions


@pytest.mark.parametrize(("app", "schedule"), [("shop", ()), ("", COVERING)])
def test_global_service_that_no_backup_covers_runs_and_is_named(app, schedule):
    view = with_global_service(*schedule, app=app)
    assert placed(view) == {"agent"}
    assert not status(view).obstacles
    assert any("began empty, as no backup has them: rows" in r for r in status(view).remarks)


def test_global_service_starts_after_each_node_has_its_copy():
    view = with_global_service(*COVERING, nodes=("host-n2", "z", "zz"))
    assert placed(view) == set()
    assert status(view).awaited_data == ("shop",)
    assert restore(view, *OF_BOTH)[0] == {"host-n2": "rows/@host-n2@0", "z": "rows/@host-n1@0"}
    assert placed(view) == {"agent"}
    assert restore(view, *OF_BOTH) == ({}, ())
    assert (status(view).awaited_data, status(view).obstacles) == ((), ())


def test_global_service_runs_on_fewer_nodes_and_the_other_copy_is_an_obstacle():
    view = with_global_service(*COVERING)
    assert restore(view, *OF_BOTH)[0] == {"a": "rows/@host-n1@0"}
    assert placed(view) == {"agent"}
    (obstacle,) = status(view).obstacles
    assert "rows of node host-n2 is only in the backups" in obstacle

    view.put(
        ServiceStop(id="service-stop/agent", spec_version=view.service("agent").spec_version)
    )
    view.put(named("new1", "b"))
    assert restore(view, *OF_BOTH)[0] == {"b": "rows/@host-n2@0"}
    assert not status(view).obstacles


@pytest.mark.parametrize(("schedule", "runs"), [(COVERING, False), ((SCHEDULE,), True)])
def test_global_service_waits_for_a_missing_backup_only_if_one_was_scheduled(schedule, runs):
    view = with_global_service(*schedule, up_to=at(0))
    assert restore(view, saved(copy="@host-n1", seconds=1))[0] == {}
    assert bool(placed(view)) == runs != bool(status(view).obstacles)


def test_global_service_keeps_the_volume_of_a_reused_host():
    view = with_global_service(*COVERING)
    view.put(having("new0", "rows"))
    assert "a already has one" in restore(view, *OF_BOTH)[1][0]
    assert placed(view) == set()


def test_volume_that_a_global_service_shares_with_a_replica_is_restored_for_both():
    db = service("db", ROWS)
    view = with_global_service(db, make_task("t3", db), *COVERING, nodes=("a", "b"))
    assert placed(view) == set()
    assert sorted(restore(view, *OF_BOTH)[0].values()) == [one.snapshot for one in OF_BOTH]


def test_global_service_with_volumes_named_after_nodes_stays_stopped():
    mount = replace(ROWS, source="rows-{{.Node.Hostname}}")
    db = service("db", mount, mode=GLOBAL)
    view = recreated(db, make_task("t1", db, slot=0), having("n1", "rows-host-n1"), *COVERING)
    assert placed(view) == set()
    assert "shoal app start --app shop" in status(view).obstacles[0]


def test_volumes_without_a_schedule_are_named():
    db = service("db", ROWS)
    for objects, is_named in (((SCHEDULE,), True), (COVERING, False)):
        remarks = status(recreated(db, make_task("t1", db), *objects)).remarks
        assert any("schedule --volumes" in remark for remark in remarks) == is_named


@pytest.mark.parametrize(
    ("expires", "advice"),
    [(at(9999), "shoal deploy --review pr"), (None, "after the take-over")],
)
def test_review_app_is_no_obstacle_and_is_named(expires, advice):
    web = service("shop-pr_web", ROWS, app="shop-pr", image=f"shop-pr-web@sha256:{'0' * 64}")
    review = ReviewApp(id="review-app/shop-pr", app="shop", name="pr", expires=expires)
    fields = {"source": "shop", "app": "shop-pr", "branch": "pr", "commit": Commit(id="c")}
    branch = GitBranch(id="git-branch/shop-pr", state="deployed", attempt="a", **fields)
    view = recreated(web, make_task("t1", web), review, *([] if expires else [branch]))
    assert bool(placed(view)) == (expires is None)  # a source deploys no stopped app
    found = status(view)
    assert (found.services, found.obstacles, found.awaited_data) == ((), (), ())
    assert advice in found.remarks[0]
    assert not view.all_keyed(GitBranch)


@pytest.mark.parametrize(("given", "keeps_older"), [("then", True), ("now", False)])
@pytest.mark.parametrize("names_place", [True, False])
def test_replaced_passphrases_are_not_stored(given, keeps_older, names_place):
    sealer = Sealer(b"k" * 32)
    sealed = sealer.seal(msgspec.json.encode(Credentials(passphrase="then")), SCHEDULE.id)
    older = OldPassphrases(id=OldPassphrases.id_for(SCHEDULED), passphrases=())
    view = tables(replace(SCHEDULE, sealed=sealed), older)
    credentials = Credentials(passphrase=given)
    source = BackupSource(destination=SCHEDULE.spec.destination, credentials=credentials)
    origin = Origin(source=source) if names_place else Origin(passphrase=given)
    apply(view, reading_from(view, origin, sealer, NOW))
    assert Storages(view, sealer, None).scheduled() == source
    assert bool(view.all_keyed(OldPassphrases)) == keeps_older


def test_excluded_volume_begins_empty_and_is_named():
    cache = service("cache", ROWS, labels={BACKUP_EXCLUDE: "true"})
    view = recreated(cache, make_task("t1", cache))
    assert placed(view) == {"cache"}
    assert any("backups exclude them: rows" in remark for remark in status(view).remarks)


def test_services_start_after_their_app_has_its_data_unless_a_user_had_stopped_them():
    web, blog, off = service("web"), service("blog", app="blog"), service("off")
    stop = ServiceStop(id="service-stop/off", spec_version=off.spec_version)
    view = recreated(web, blog, off, stop, make_task("t1", web), make_task("t2", blog))
    assert placed(view, except_apps=("shop",)) == {"blog"}
    assert placed(view) == {"blog", "web"}
    view.put(replace(stop, id="service-stop/web", updated_at=NOW))
    apply(view, starting(view, record(view), startable(view, record(view), ()), NOW))
    assert is_stopped(view, view.service("web"))


def test_neither_a_completed_job_nor_a_running_cron_job_is_repeated():
    ran = JobStatus(last_execution=at(0))
    once = replace(service("once", mode=JOB), job_status=ran)
    cron = replace(service("cron", mode=JOB, labels={JOB_SCHEDULE: "@hourly"}), job_status=ran)
    job = {"job_iteration": 0, "desired_state": TaskState.COMPLETE}
    tasks = make_task("t1", once, state=TaskState.COMPLETE, **job), make_task("t2", cron, **job)
    assert placed(recreated(once, cron, *tasks)) == set()


def test_node_gets_the_labels_of_its_namesake_once():
    view = recreated(nodes=("host-n1",))
    apply(view, giving_labels(view, record(view), NOW))
    assert view.node("new0").spec.labels == {"disk": "ssd"}
    view.put(named("new0", "host-n1"))
    apply(view, giving_labels(view, record(view), NOW))
    assert view.node("new0").spec.labels == {}


@pytest.mark.parametrize(
    ("constraint", "remedy"),
    [
        ("node.labels.disk==ssd", "shoal node label NODE disk=ssd"),
        ("node.hostname == host-n1", "--constraint-rm 'node.hostname == host-n1' web"),
    ],
)
def test_unmet_constraint_is_reported_with_its_command(constraint, remedy):
    web = service("web", placement=Placement(constraints=(constraint,)))
    view = recreated(web, make_task("t1", web))
    assert placed(view) == set()
    assert remedy in status(view).services[0].reason


def test_image_without_a_backup_is_an_obstacle_until_its_service_runs():
    digest = "sha256:" + "0" * 64
    web = service("shop_web", image=f"shop-web:latest@{digest}")
    view = recreated(web, make_task("t1", web))
    assert placed(view) == {"shop_web"}
    assert "images of shop: run `shoal deploy`" in status(view, {digest}).obstacles[0]
    (task,) = (task for task in view.tasks() if task.wanted and not task.ended)
    view.put(replace(task, status=replace(task.status, state=TaskState.RUNNING)))
    assert not status(view, {digest}).obstacles


def with_database(**options):
    db = service("db", ROWS)
    return recreated(db, make_task("t1", db), **options)


def test_plan_takes_the_newest_backup_of_this_cluster_up_to_the_time():
    backups = saved(seconds=1), saved(seconds=2), saved(seconds=3, cluster="other")
    assert plan(with_database(), *backups).volumes[0].snapshot == "rows/1@2"
    assert plan(with_database(up_to=at(1)), *backups).volumes[0].snapshot == "rows/1@1"
    assert "give a later --at" in plan(with_database(up_to=at(0)), *backups).omissions[0]
    assert "no backup" in plan(with_database(), backups[2]).omissions[0]


def test_plan_never_replaces_restored_data_even_if_its_new_node_is_down():
    view = with_database(nodes=("a", "b"))
    (claim,) = view.all_keyed(VolumeClaim)
    view.put(replace(claim, node_id="new0", hostname="a"))
    view.put(replace(view.node("new0"), state=NodeState.DOWN, session=None))
    assert not plan(view, saved()).volumes
    assert not status(view).awaited_data


def test_plan_keeps_a_volume_that_a_reused_host_has():
    view = with_database(nodes=("host-n1",))
    view.put(having("new0", "rows"))
    assert placed(view) == set()
    planned = plan(view, saved())
    assert not planned.volumes
    assert "shoal volume use rows --node host-n1" in planned.omissions[0]


def test_plan_restores_the_replicas_for_which_there_are_nodes():
    db = service("db", ROWS, replicas=2)
    view = recreated(db, make_task("t1", db), make_task("t2", db, slot=2, node="n2"))
    planned = plan(view, saved(), saved(copy="2"))
    assert [volume.copy for volume in planned.volumes] == ["1"]
    assert "another replica has its volume" in planned.omissions[0]


def test_volumes_of_two_old_nodes_go_to_two_new_ones():
    db, blog = service("db", ROWS), service("blog", replace(ROWS, source="posts"), app="blog")
    tasks = make_task("t1", db), make_task("t2", blog, node="n2")
    view = recreated(db, blog, *tasks, nodes=("a", "b"))
    plans = plan(view, saved()), plan(view, saved("posts"), app="blog")
    assert [planned.volumes[0].hostname for planned in plans] == ["a", "b"]


def test_replicated_volume_is_restored_plain_and_then_replicated():
    db, both = service("db", ROWS), ("n1", "n2")
    copies = VolumeRecord(
        name="rows",
        uid="u",
        epoch=1,
        phase=Phase.REPLICATED,
        primary="n1",
        copies=both,
        current=both,
    )
    volume = ReplicatedVolume(id="replicated-volume/rows", record=copies, incarnation=1)
    view = recreated(db, make_task("t1", db), volume, nodes=("a", "b"))
    assert placed(view) == set()
    assert plan(view, saved()).volumes
    assert not status(view).to_replicate
    (claim,) = view.all_keyed(VolumeClaim)
    view.put(replace(claim, node_id="new0", hostname="a"))
    assert status(view).to_replicate == ("rows",)


@pytest.mark.parametrize("more", [{"labels": {BACKUP_EXCLUDE: "true"}}, {"replicas": 2}])
def test_anonymous_volume_that_is_not_awaited_is_forgotten(more):
    """Otherwise it becomes an outdated copy on a node that nobody can return to."""
    db, names = service(**more), {"/db": "0123"}
    kept = AnonymousVolumes(id="anonymous-volumes/db", node_id="n1", hostname="h", names=names)
    view = recreated(db, make_task("t1", db), kept)
    assert placed(view) == {"db"}
    assert not view.all_keyed(AnonymousVolumes)


def test_cron_run_between_two_of_its_tasks_does_not_go_on():
    mode = ServiceMode(replicated_job=ReplicatedJob(max_concurrent=1, total_completions=2))
    cron = service("cron", mode=mode, labels={JOB_SCHEDULE: "@hourly"})
    cron = replace(cron, job_status=JobStatus(last_execution=at(0)))
    view = tables(make_cluster(), cron)
    for step in separation.steps(view, separation.record_of("mark", at(0), None, NOW)):
        apply(view, step(view))
    assert view.service("cron").job_status.last_execution is None


@pytest.mark.parametrize("place", ["/backups", "s3://backups"])
def test_paused_schedule_leaves_nothing_to_do(place):
    spec = ScheduleSpec(cron="@daily", destination=Destination(location=place), keep=3)
    identity = BackupSchedule.id_for(SCHEDULED)
    view = recreated(BackupSchedule(id=identity, spec=spec, sealed=b"", due_at=NOW))
    assert not [remark for remark in status(view).remarks if place in remark]


def test_app_that_only_the_place_has_is_named_if_it_is_younger_than_the_backup():
    definitions = [
        Snapshot(id=app, time=at(seconds), tags={"app": app})
        for app, seconds in (("removed", -9), ("shop", 1), ("blog", 1), ("wiki", 9))
    ]
    for up_to, apps in ((None, ("blog", "wiki")), (at(5), ("blog",))):
        view = recreated(service("web"), up_to=up_to)
        assert later_apps(view, record(view), definitions) == apps


@pytest.mark.parametrize(
    ("times", "up_to", "apps"),
    [
        ((-9, 9), None, ("shop",)),
        ((-9, 9), at(5), ()),
        ((-9, -5), None, ()),
        ((9,), None, ("shop",)),  # its first definition may differ too
        ((-9, 4000), None, ()),  # this cluster has stored it
    ],
)
def test_app_that_was_changed_after_the_backup_is_named(times, up_to, apps):
    definitions = [Snapshot(id="", time=at(time), tags={"app": "shop"}) for time in times]
    view = recreated(service("web"), up_to=up_to)
    assert changed_apps(view, record(view), definitions) == apps


def test_deploy_that_the_backup_has_interrupted_is_named_until_the_next():
    def version(number, created_at, state=VersionState.UNFINISHED):
        fields = {"app": "shop", "number": number, "source": "", "state": state}
        identity = AppVersion.id_for(f"shop/{number}")
        return AppVersion(id=identity, created_at=created_at, **fields)

    worked = version(1, at(0), VersionState.DEPLOYED)
    view = recreated(service("web"), worked, version(2, at(0)))
    assert "`shoal rollback shop 1`" in status(view).remarks[0]
    view.put(version(3, at(4000)))
    assert "rollback" not in "".join(status(view).remarks)


def test_service_without_its_data_is_not_told_to_wait_for_the_old_node():
    view = with_database()
    assert placed(view) == set()
    (waiting,) = status(view).services
    assert waiting.is_stuck
    assert "node back" not in waiting.reason
    assert f"{ABANDON_VOLUMES}=old-host-n1 db`" in waiting.reason
