"""What a node's turn waits for, what the schedule begins, and the problems."""

from datetime import timedelta
from typing import Any

import pytest
from msgspec.structs import replace

from manager.apps.services.member_readiness import Presences
from manager.backup.cluster_restore.report import notes
from manager.backup.cluster_restore.restorer import steps
from manager.backup.take_over import paused_work
from manager.ingress.dns.presence import DnsPresence
from manager.monitoring.problems.reboots import reboot_problems
from manager.reboots import obstacles, requests, schedule, turns
from manager.reboots.plan import reboot_plan
from manager.reboots.status import reboot_state
from manager.store.tables import Tables
from shoal.model.api.reboots import RebootRequest
from shoal.model.api.volume_transfer import VolumeHold
from shoal.model.apps.members.label import CLUSTER_LABEL
from shoal.model.apps.risks import RiskyChange
from shoal.model.backups.take_over import PENDING, PendingTakeOver
from shoal.model.changes import Decision, Group
from shoal.model.errors import FailedPrecondition
from shoal.model.nodes.reboots import (
    QUEUE,
    QueueState,
    RebootPhase,
    RebootSchedule,
    RollingReboot,
    Selection,
)
from shoal.model.objects import EngineDescription, ManagerInfo, NodeDescription, UpdateStatus
from shoal.model.replication.records import Phase, ReplicatedVolume, VolumeRecord
from shoal.model.shutdowns import MachineReport, NodeMachine, NodeShutdown, Stage
from shoal.model.spec.cluster import ClusterSpec, EncryptionConfig
from shoal.model.spec.service import ReplicatedJob, ServiceMode, UpdateConfig
from shoal.model.spec.task import Placement
from shoal.model.stack_labels import APP_LABEL
from shoal.model.states import NodeRole, NodeState, TaskState, UpdateState
from shoal.model.store_health import STORE_DOWN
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

DAY = 86_400


def machine(node: str, boot: str = "old", needed: str = "") -> NodeMachine:
    report = MachineReport(boot_id=boot, reboot_needed=needed, reboot_needed_since=at(0))
    return NodeMachine(id=NodeMachine.id_for(node), report=report)


def cluster(*more) -> Tables:
    manager = make_node("m1", role=NodeRole.MANAGER, manager=ManagerInfo(addr="m1"))
    nodes = [manager, make_node("w1"), make_node("w2")]
    return tables(make_cluster(), *nodes, *(machine(node.id) for node in nodes), *more)


def begin(view: Tables, *names: str, selection: Selection = Selection.NAMED) -> None:
    nodes = requests.chosen_nodes(view, selection, names, "m1")
    view.put(requests.new_queue(view, selection, nodes, "q", at(100)))


def run(view: Tables, seconds: float) -> RollingReboot:
    """Take all steps that are possible at a time."""
    seen = turns.Observed(now=at(seconds), leader="m1", presences=Presences(view))
    while (queue := view.keyed(RollingReboot, QUEUE)).is_running:
        if not (changes := turns.advance(view, queue, seen)):
            break
        settle(view, Decision(groups=(Group(changes),)))
    return queue


def members(*nodes: str) -> list:
    labels = {APP_LABEL: "shop", CLUSTER_LABEL: "db"}
    services = [
        make_service(f"s{n}", make_spec(name=f"shop_db{n}", labels=labels))
        for n in range(len(nodes))
    ]
    return [*services, *(make_task(f"t{n}", s, node=nodes[n]) for n, s in enumerate(services))]


def volume(*current: str) -> ReplicatedVolume:
    record = VolumeRecord(
        name="data",
        uid="u",
        epoch=1,
        phase=Phase.REPLICATED,
        primary="w1",
        copies=("w1", "w2"),
        current=current,
    )
    return ReplicatedVolume(id=ReplicatedVolume.id_for("data"), record=record, incarnation=1)


@pytest.mark.parametrize(
    ("obstacle", "words"),
    [
        (make_node("w3", state=NodeState.DOWN), "node host-w3, which is down"),
        (make_node("w3", session=False), "node host-w3, which does not respond"),
        (make_node("w3", role=NodeRole.MANAGER), "node host-w3 to become a manager"),
        (
            make_node(
                "w3",
                role=NodeRole.MANAGER,
                manager=ManagerInfo(addr="10.9.0.3:2377"),
                description=NodeDescription(engine=EngineDescription(plugins=(STORE_DOWN,))),
            ),
            "the manager on w3, whose etcd does not work",
        ),
        (
            NodeShutdown(id=NodeShutdown.id_for("w2"), boot_id="old"),
            "node host-w2, which is shu",
        ),
        (volume("w1"), "two current copies of volume data"),
        (
            VolumeHold(id="volume-hold/h", volumes=("v",), until=at(DAY)),
            "the transfer of volume v",
        ),
        (
            make_service(
                update_status=UpdateStatus(state=UpdateState.UPDATING, started_at=at(0))
            ),
            "the update of service web",
        ),
    ],
)
def test_turn_shows_what_it_waits_for_and_stops_after_an_hour(obstacle, words: str) -> None:
    view = cluster(obstacle)
    begin(view, "w1")
    queue = run(view, 100)
    assert queue.current.phase is RebootPhase.WAITING
    assert queue.message.startswith(words)
    assert reboot_state(view, "w1") == "reboot queued"
    assert run(view, 100 + 3600).state is QueueState.STOPPED
    (problem,) = reboot_problems(view, at(DAY))
    assert words in problem.reason
    assert problem.actions[0].command == "shoal node reboot host-w1"


def test_turn_begins_once_a_volume_has_two_current_copies() -> None:
    view = cluster(volume("w1", "w2"))
    begin(view, "m1")
    assert run(view, 100).current.phase is RebootPhase.MOVING
    assert reboot_state(view, "m1") == "rebooting"


def test_turn_waits_until_the_previous_member_has_rejoined() -> None:
    view = cluster(*members("w1", "w2", "m1"))
    view.put(make_task("t1", view.service("s1"), node="w2", state=TaskState.STARTING))
    begin(view, "w1")
    assert run(view, 100).message == "shop_db1 to rejoin the other members of db"
    view.put(make_task("t1", view.service("s1"), node="w2", since=110))
    assert run(view, 111).current.phase is RebootPhase.WAITING
    assert run(view, 141).current.phase is RebootPhase.MOVING


def test_node_that_fails_during_the_moves_sends_the_turn_back() -> None:
    view = cluster()
    begin(view, "w1")
    run(view, 100)
    view.put(replace(view.node("w2"), state=NodeState.DOWN, session=None))
    assert run(view, 110).current.phase is RebootPhase.WAITING


def test_turn_ends_when_the_services_that_were_healthy_are_ready_again() -> None:
    web, broken = make_service(), make_service("s2", make_spec(name="broken"))
    view = cluster(web, broken, make_task("t1", web, node="w2"))
    begin(view, "w1")
    assert run(view, 100).message == "the tasks to move to other nodes"
    view.put(replace(view.keyed(NodeShutdown, "w1"), stage=Stage.MOVED))
    assert run(view, 110).current.phase is RebootPhase.REBOOTING
    view.put(machine("w1", "new"))
    view.drop(NodeShutdown.id_for("w1"))
    view.put(make_task("t1", web, node="w2", state=TaskState.STARTING))
    assert run(view, 200).message == "service web to be ready again"
    view.put(make_task("t1", web, node="w2"))
    assert run(view, 210).state is QueueState.FINISHED


def test_queue_that_no_leader_has_continued_in_time_reboots_nothing() -> None:
    view = cluster()
    begin(view, "w1")
    assert run(view, DAY).state is QueueState.STOPPED
    assert not view.all_keyed(NodeShutdown)


def test_order_waits_until_resolvers_have_forgotten_the_node(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cached = DnsPresence(reason="it is cached", cached_until=at(3700))
    monkeypatch.setattr(
        turns, "dns_presence", lambda *given: cached if given[2] < at(3700) else None
    )
    view = cluster()
    begin(view, "w1")
    run(view, 100)
    view.put(replace(view.keyed(NodeShutdown, "w1"), stage=Stage.MOVED))
    for seconds in (110, 3699):
        assert run(view, seconds).message == "visitors to leave host-w1: it is cached"
    assert run(view, 3700).current.phase is RebootPhase.REBOOTING


def test_queue_passes_over_nodes_that_were_removed_or_rebooted_meanwhile() -> None:
    view = cluster(*(machine(node, needed="a kernel") for node in ("m1", "w1", "w2")))
    begin(view, selection=Selection.NEEDED)
    assert reboot_state(view, "w1") == "reboot needed, queued"
    view.drop("w1")
    view.put(machine("w2", "new"))
    view.put(machine("m1"))
    run(view, 100)
    phases = [node.phase for node in run(view, 110).nodes]
    assert phases == [RebootPhase.REMOVED, RebootPhase.DONE, RebootPhase.NOT_NEEDED]


def test_managers_with_autolock_are_refused() -> None:
    locked = ClusterSpec(encryption_config=EncryptionConfig(auto_lock_managers=True))
    view = cluster(make_cluster(spec=locked))
    requests.check_nodes(view, [view.node("w1")])
    with pytest.raises(FailedPrecondition, match="host-m1 would come back locked"):
        requests.check_nodes(view, [view.node("m1")])
    begin(view, "m1")
    assert "host-m1 would come back locked" in run(view, 100).message


def scheduled(view: Tables, seconds: float) -> RollingReboot | None:
    view.put(requests.new_schedule(view, RebootRequest(all=True, cron="0 4 * * *"), at(0)))
    changes: Any = tuple(schedule.due_changes(view, "m1", at(seconds), Ids()))
    assert not changes or changes[0].object.due_at == at(4 * 3600) + timedelta(days=1)
    return changes[1].object if changes[1:] else None


def test_schedule_begins_a_queue_only_within_an_hour_of_its_time() -> None:
    assert scheduled(cluster(), 4 * 3600 - 1) is None
    assert [node.node_id for node in scheduled(cluster(), 4 * 3600).nodes] == ["w1", "w2", "m1"]
    assert scheduled(cluster(), 5 * 3600 + 1) is None
    assert scheduled(cluster(make_cluster(forced_at=at(4 * 3600 + 5))), 4 * 3600 + 9) is None


def test_schedule_goes_on_after_the_clock_is_set_back() -> None:
    view, request = cluster(), RebootRequest(all=True, cron="0 4 * * *")
    view.put(requests.new_schedule(view, request, at(200 * DAY)))
    assert not list(schedule.due_changes(view, "m1", at(200 * DAY - 60), Ids()))
    (change,) = schedule.due_changes(view, "m1", at(60), Ids())
    assert isinstance(change.object, RebootSchedule)
    assert change.object.due_at == at(4 * 3600)


def test_schedule_is_paused_until_the_take_over_and_after_a_stop() -> None:
    view = cluster(PendingTakeOver(id=PendingTakeOver.id_for(PENDING), backup_taken_at=at(0)))
    assert scheduled(view, 4 * 3600) is None
    assert paused_work(view) == ["scheduled reboots"]
    view = cluster()
    begin(view, "w1")
    view.put(replace(view.keyed(RollingReboot, QUEUE), state=QueueState.STOPPED))
    assert scheduled(view, 4 * 3600) is None


def test_restore_pauses_the_schedule_until_it_is_set_again() -> None:
    view, request = cluster(), RebootRequest(nodes=("w1",), cron="0 4 * * *")
    view.put(requests.new_schedule(view, request, at(0)))
    for step in steps(view, {}, (), "m1", ManagerInfo(addr="m1"), 2, at(60)):
        settle(view, Decision(groups=(Group(tuple(step(view))),)))
    assert [record.updated_at for record in view.all_keyed(RebootSchedule)] == [at(60)]
    command = "shoal node reboot host-w1 --schedule '0 4 * * *'"
    (problem,) = reboot_problems(view, at(60))
    assert problem.actions[0].command == command
    assert command in schedule.why_paused(view)
    assert any("scheduled reboots" in note for note in notes(view, view, "m1", {}, {}))
    assert len(list(schedule.due_changes(view, "m1", at(4 * 3600), Ids()))) == 1
    view.put(requests.new_schedule(view, request, at(60)))
    assert not schedule.why_paused(view)


def test_restored_schedule_is_no_problem_of_its_own_before_the_take_over() -> None:
    view = cluster(PendingTakeOver(id=PendingTakeOver.id_for(PENDING), backup_taken_at=at(0)))
    planned = requests.new_schedule(view, RebootRequest(nodes=("w1",), cron="0 4 * * *"), at(0))
    view.put(replace(planned, is_restored=True))
    assert not list(reboot_problems(view, at(60)))  # its command would not resume it


def test_reboot_that_is_needed_for_a_week_is_a_problem() -> None:
    view = cluster(machine("w1", needed="a kernel"))
    assert not list(reboot_problems(view, at(7 * DAY - 1)))
    (problem,) = reboot_problems(view, at(7 * DAY))
    assert (problem.title, problem.severity) == ("Node host-w1 needs a reboot", "warning")


def test_plan_names_the_services_that_stop_or_restart_and_a_lost_majority() -> None:
    pinned = Placement(constraints=("node.id==w1",))
    services = [
        make_service("a", make_spec(name="pinned", placement=pinned)),
        make_service("b", make_spec(name="plain")),
        make_service("c", make_spec(name="smooth", update=UpdateConfig(order="start-first"))),
    ]
    view = cluster(*services, *(make_task(f"t{s.id}", s, node="w1") for s in services))
    w1, m1 = reboot_plan(view, [view.node("w1"), view.node("m1")], "m1", at(100), Ids()).nodes
    assert (w1.stops, w1.restarts, w1.loses_quorum) == (("pinned",), ("plain",), False)
    assert (m1.role, m1.stops, m1.loses_quorum) == ("leader", (), True)


@pytest.mark.parametrize("state", [UpdateState.PAUSED, UpdateState.ROLLBACK_PAUSED])
def test_turn_waits_if_it_would_replace_a_working_task_with_a_failed_version(state) -> None:
    old = make_service()
    failed = make_service(
        spec=make_spec(image="broken"),
        spec_version=old.spec_version + 1,
        update_status=UpdateStatus(state=state, started_at=at(0)),
    )
    view = cluster(failed, make_task("t1", old, node="w1"))
    plan = reboot_plan(view, [view.node("w2"), view.node("w1")], "m1", at(100), Ids())
    assert not plan.waits_for
    assert ["host-w1 waits for a fix of service web" in w for w in plan.warnings] == [True]
    begin(view, "w1")
    assert run(view, 100).message.startswith("a fix of service web, whose update has failed")
    view.put(replace(old, spec_version=old.spec_version + 2))
    assert run(view, 101).current.phase is RebootPhase.MOVING


def test_plan_warns_of_a_running_job_which_does_not_wait_for_the_node() -> None:
    job = make_service(spec=make_spec(mode=ServiceMode(replicated_job=ReplicatedJob())))
    task = make_task("t1", job, node="w1", desired_state=TaskState.COMPLETE, job_iteration=0)
    view = cluster(job, task)
    plan = reboot_plan(view, [view.node("w1")], "m1", at(100), Ids())
    assert plan.warnings == ("the reboot of host-w1 ends the running task of web",)
    assert plan.nodes[0].stops == ()


def slow_worker(minutes: int, **more) -> tuple:
    spec = make_spec(name="worker", stop_grace_period=minutes * 60 * 10**9, **more)
    service = make_service("s1", spec)
    return service, make_task("t1", service, node="w1")


def test_limit_of_the_moves_leaves_out_a_grace_period() -> None:
    service, task = slow_worker(60)
    view = cluster(service, task)
    begin(view, "w1")
    run(view, 100)
    view.put(replace(task, desired_state=TaskState.SHUTDOWN, updated_at=at(100)))
    run(view, 101)
    assert "worker may use the whole stop grace period" in run(view, 3700).message
    assert run(view, 3700).state is QueueState.RUNNING
    assert run(view, 100 + 105 * 60).state is QueueState.STOPPED


def test_limit_of_the_boot_leaves_out_a_grace_period() -> None:
    view = cluster(*slow_worker(20))
    begin(view, "w1")
    run(view, 100)
    view.put(replace(view.keyed(NodeShutdown, "w1"), stage=Stage.MOVED))
    assert run(view, 110).current.phase is RebootPhase.REBOOTING
    view.put(replace(view.node("w1"), session=None, lost_since=at(120)))
    run(view, 121)
    assert run(view, 120 + 34 * 60).state is QueueState.RUNNING
    assert run(view, 120 + 35 * 60).state is QueueState.STOPPED


@pytest.mark.parametrize(
    ("minutes", "constraints", "warns"),
    [(25, ("node.id==w1",), False), (26, ("node.id==w1",), True), (26, (), False)],
)
def test_plan_warns_of_a_grace_period_that_the_shutdown_would_cut(
    minutes: int, constraints: tuple[str, ...], warns: bool
) -> None:
    view = cluster(*slow_worker(minutes, placement=Placement(constraints=constraints)))
    plan = reboot_plan(view, [view.node("w1")], "m1", at(100), Ids())
    assert any("whole stop grace period" in text for text in plan.warnings) is warns


@pytest.mark.parametrize("is_scheduled", [True, False])
def test_only_a_scheduled_reboot_waits_for_a_migration(is_scheduled, monkeypatch) -> None:
    risk = RiskyChange(kind="migration-ended", service="db", message="")
    monkeypatch.setattr(obstacles, "migration_risks", lambda *_: [risk])
    view = cluster()
    begin(view, "w1")
    view.put(replace(view.keyed(RollingReboot, QUEUE), is_scheduled=is_scheduled))
    assert ("db to finish importing" in run(view, 100).message) == is_scheduled
