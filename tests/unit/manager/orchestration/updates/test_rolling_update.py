"""Rolling updates and rollbacks, step by step: each setting and each outcome."""

from collections.abc import Callable, Sequence

import pytest
from msgspec.structs import replace

from manager.orchestration.services import rolling_update
from manager.state.slot_marks import is_prepared_first
from manager.store.tables import Tables
from shoal.model.changes import NOTHING
from shoal.model.ids import ServiceID
from shoal.model.objects import (
    Node,
    UpdatedSlot,
    UpdateProgress,
    UpdateStatus,
)
from shoal.model.spec.service import (
    Global,
    PortConfig,
    ReplicatedJob,
    ServiceMode,
    ServiceSpec,
    UpdateConfig,
)
from shoal.model.spec.task import Placement, RestartPolicy
from shoal.model.states import NodeState, UpdateState
from shoal.model.states import TaskState as S
from tests.builders import (
    SECOND,
    Ids,
    at,
    created,
    make_node,
    make_service,
    make_spec,
    make_task,
    settle,
    tables,
)
from tests.unit.manager.orchestration.rollouts import Rollout, config, failed_at, with_image

# -- what an update is -------------------------------------------------------------------------


def test_up_to_date_service_or_job_needs_no_update() -> None:
    service = make_service()
    for objects in ([], [service], [service, make_task("t1", service)]):
        assert rolling_update.decide(tables(*objects), "s1", at(0), Ids()) == NOTHING
    job = make_service(spec=make_spec(mode=ServiceMode(replicated_job=ReplicatedJob())))
    assert rolling_update.decide(tables(job), "s1", at(0), Ids()) == NOTHING


@pytest.mark.parametrize(
    "change",
    [
        lambda spec: replace(spec, labels={"a": "b"}),
        lambda spec: replace(spec, update_config=config(7)),
        lambda spec: replace(spec, mode=make_spec(replicas=3).mode),
    ],
)
def test_change_outside_task_template_replaces_no_task(
    change: Callable[[ServiceSpec], ServiceSpec],
) -> None:
    assert Rollout(change=change).decide(0) == NOTHING


def test_port_or_template_change_replaces_tasks() -> None:
    port = PortConfig(target_port=80)
    changes: Sequence[Callable[[ServiceSpec], ServiceSpec]] = (
        lambda spec: replace(spec, endpoint_spec=make_spec(ports=(port,)).endpoint_spec),
        lambda spec: replace(spec, task_template=replace(spec.task_template, force_update=1)),
        lambda spec: replace(spec, labels={"shoal.run.privileged": "true"}),
    )
    for change in changes:
        assert Rollout(change=change).step(0) == [1]


def constrained(*constraints: str) -> Callable[[ServiceSpec], ServiceSpec]:
    def change(spec: ServiceSpec) -> ServiceSpec:
        placement = Placement(constraints=constraints) if constraints else None
        return replace(spec, task_template=replace(spec.task_template, placement=placement))

    return change


def test_tasks_matching_new_constraints_are_not_replaced() -> None:
    assert Rollout(change=constrained("node.id!=n2")).step(0) == [2]
    assert Rollout(change=constrained("nonsense")).step(0) == [1]
    before = Placement(constraints=("node.id!=n9",))
    assert Rollout(change=constrained(), placement=before).decide(0) == NOTHING
    rollout = Rollout(change=constrained("node.role==worker"))
    rollout.view.drop("n3")
    rollout.view.drop("old1")
    waits = make_task("old1", slot=1, node=None, state=S.PENDING)
    rollout.view.put(waits)
    assert rollout.step(0) == [1], "slot 3's node is gone, slot 1 has none yet"


# -- pace --------------------------------------------------------------------------------------


def test_stop_first_replaces_one_slot_at_a_time_in_order() -> None:
    rollout = Rollout()
    assert rollout.step(0) == [1]
    assert rollout.state() is UpdateState.UPDATING
    assert rollout.wanted(1) == [1, 2], "the old task runs until the new one is prepared"
    new = rollout.new(1)
    assert (new.replaces, new.desired_state, is_prepared_first(new)) == ("old1", S.READY, True)
    assert rollout.step(1) == []
    rollout.run(2, 1)
    assert rollout.step(2) == [2]
    rollout.run(3, 2)
    assert rollout.step(3) == [3]
    rollout.run(4, 3)
    assert rollout.step(4) == []
    assert rollout.state() is UpdateState.UPDATING, "the last slots are still watched"
    assert rollout.decide(4).wake_at == at(7)
    assert rollout.step(8.9) == []
    rollout.step(9)
    assert rollout.state() is UpdateState.COMPLETED
    assert rollout.service.update is None
    status = rollout.service.update_status
    assert status == UpdateStatus(
        state=UpdateState.COMPLETED,
        started_at=at(0),
        completed_at=at(9),
        message="update completed",
    )
    assert rollout.decide(99) == NOTHING


def test_start_first_keeps_old_task_until_new_one_runs() -> None:
    rollout = Rollout(config(order="start-first"))
    assert rollout.step(0) == [1]
    assert rollout.wanted(1) == [1, 2]
    new = rollout.new(1)
    assert (new.replaces, new.desired_state) == ("old1", S.RUNNING)


def test_start_first_stops_non_running_task_immediately() -> None:
    rollout = Rollout(config(order="start-first"))
    rollout.report(1, S.STARTING, 0)
    decision = rollout.decide(0)
    assert [group.unchanged_statuses for group in decision.groups] == [(), ("old1",)], (
        "or it runs by now"
    )
    assert rollout.step(0) == [1], "what does not serve goes first"
    assert rollout.wanted(1) == [2]


@pytest.mark.parametrize(
    ("order", "state"), [("start-first", S.RUNNING), ("stop-first", S.STARTING)]
)
def test_other_replacements_are_not_guarded_by_task_status(order: str, state: S) -> None:
    rollout = Rollout(config(order=order))
    rollout.report(1, state, 0)
    assert {group.unchanged_statuses for group in rollout.decide(0).groups} == {()}


def test_non_running_task_is_updated_first() -> None:
    rollout = Rollout()
    rollout.report(3, S.PREPARING, 0)
    assert rollout.step(0) == [3]


@pytest.mark.parametrize(("parallelism", "slots"), [(1, [1]), (2, [1, 2]), (0, [1, 2, 3])])
def test_parallelism_limits_slots_updated_at_once(parallelism: int, slots: list[int]) -> None:
    assert Rollout(config(parallelism)).step(0) == slots


def test_default_parallelism_is_one() -> None:
    assert Rollout(None).step(0) == [1]


def test_update_delay_starts_when_new_task_runs() -> None:
    rollout = Rollout(config(delay=10))
    rollout.step(0)
    rollout.run(3, 1)
    assert rollout.step(3) == []
    assert rollout.decide(3).wake_at == at(13)
    assert rollout.step(12) == []
    assert rollout.step(13) == [2]


def test_replacement_past_deadline_fails_and_frees_its_slot() -> None:
    rollout = Rollout(
        config(failure_action="continue"), labels={"shoal.update.deadline": "60s"}
    )
    rollout.step(0)
    assert rollout.decide(1).wake_at == at(60)
    assert rollout.step(59) == []
    assert rollout.step(60) == [2]
    progress = rollout.service.update
    assert progress is not None
    assert len(progress.failed) == 1


def test_default_deadline_is_five_minutes_plus_monitor_and_grace() -> None:
    """The monitor period and the old task's stop grace period are added."""
    rollout = Rollout(config(monitor=7))
    rollout.step(0)
    assert rollout.decide(1).wake_at == at(300 + 7 + 15)
    rollout.step(321)
    assert rollout.state() is UpdateState.UPDATING
    rollout.step(322)
    assert rollout.state() is UpdateState.PAUSED
    slow = Rollout(config(monitor=7), stop_grace_period=600 * SECOND)
    slow.step(0)
    assert slow.decide(1).wake_at == at(300 + 7 + 900)


def test_default_deadline_is_extended_while_image_is_pulled() -> None:
    """The node reports progress every minute; the deadline counts from the last report."""
    rollout = Rollout()
    rollout.step(0)
    for now in range(60, 1201, 60):
        rollout.report(1, S.PREPARING, now)
        rollout.step(now + 59)
        assert rollout.state() is UpdateState.UPDATING
    assert rollout.decide(1200).wake_at == at(1200 + 300 + 5 + 15)
    rollout.report(1, S.READY, 1210)
    rollout.step(1529)
    assert rollout.state() is UpdateState.UPDATING
    rollout.step(1530)
    assert rollout.state() is UpdateState.PAUSED
    said = Rollout(labels={"shoal.update.deadline": "60s"})
    said.step(0)
    said.report(1, S.PREPARING, 59)
    said.step(60)
    assert said.state() is UpdateState.PAUSED, "the user's own deadline is meant"


def test_default_deadline_does_not_apply_while_waiting_for_health() -> None:
    """The health check ends that wait, and its start period may be of any length."""
    rollout = Rollout()
    rollout.step(0)
    rollout.report(1, S.STARTING, 5)
    rollout.step(5000)
    assert rollout.state() is UpdateState.UPDATING
    assert rollout.decide(5000).wake_at == at(5030)
    task = rollout.new(1)
    rollout.view.put(replace(task, status=replace(task.status, err="no such network")))
    rollout.step(5030)
    assert rollout.state() is UpdateState.PAUSED
    said = Rollout(labels={"shoal.update.deadline": "60s"})
    said.step(0)
    said.report(1, S.STARTING, 5)
    said.step(60)
    assert said.state() is UpdateState.PAUSED, "the user's own deadline is meant"


def test_slot_stays_busy_if_new_task_moves_before_running() -> None:
    """The slot is down because of the update, whatever starts it again."""
    rollout = Rollout()
    rollout.step(0)
    task = rollout.new(1)
    rollout.view.put(replace(task, desired_state=S.SHUTDOWN))
    moved = replace(task, id=make_task("moved").id, created_at=at(1))
    rollout.view.put(moved)
    assert rollout.step(1) == []
    progress = rollout.service.update
    assert progress is not None
    assert [slot.task for slot in progress.slots] == ["moved"]
    assert progress.failed == ()
    rollout.view.put(replace(moved, status=replace(moved.status, state=S.RUNNING)))
    assert rollout.step(2) == [2]


def test_removed_slot_is_no_longer_monitored() -> None:
    rollout = Rollout()
    rollout.step(0)
    for task in (rollout.view.task("old1"), rollout.new(1)):
        rollout.view.put(replace(task, desired_state=S.REMOVE))
    assert rollout.step(1) == [2]


def test_a_slot_whose_task_was_reaped_keeps_its_delay() -> None:
    rollout = Rollout(config(delay=10))
    rollout.step(0)
    rollout.run(1, 1)
    rollout.step(1)
    rollout.view.drop(rollout.new(1).id)
    assert rollout.step(5) == []
    assert rollout.step(11) == [2]


def test_slot_is_updated_again_if_its_task_was_never_created() -> None:
    """The service's change was written, the slot's was not: the store was unavailable."""
    rollout = Rollout()
    decision = rollout.decide(0)
    settle(rollout.view, replace(decision, groups=decision.groups[:1]))
    assert rollout.step(1) == [1]
    progress = rollout.service.update
    assert progress is not None
    assert len(progress.slots) == 1


# -- restarting an update ----------------------------------------------------------------------


def test_new_spec_supersedes_update_in_progress() -> None:
    rollout = Rollout()
    rollout.step(0)
    service = rollout.service
    third = with_image(service.spec, "app:3")
    rollout.view.put(replace(service, spec=third, spec_version=3, update_status=None))
    assert rollout.step(1) == [1], "its task does not run yet"
    assert rollout.wanted(1) == [1, 3]
    status = rollout.service.update_status
    assert status is not None
    assert status.started_at == at(1)


def test_repeated_update_counts_slots_that_are_already_down() -> None:
    """The tasks stay the same, so slots that the earlier update took down still count."""
    rollout = Rollout()
    rollout.step(0)
    service = rollout.service
    rollout.view.put(replace(service, update_status=None))
    assert rollout.step(1) == []
    assert rollout.state() is UpdateState.UPDATING
    labelled = replace(service.spec, labels={"a": "b"})
    rollout.view.put(replace(service, spec=labelled, spec_version=3, update_status=None))
    assert rollout.step(2) == []
    rollout.run(3, 1)
    assert rollout.step(3) == [2]


def test_superseding_task_still_waits_for_original_task() -> None:
    rollout = Rollout()
    rollout.step(0)
    service = rollout.service
    rollout.view.put(replace(service, spec=with_image(service.spec, "app:3"), spec_version=3))
    rollout.step(1)
    assert rollout.new(1).replaces == "old1"
    assert rollout.new(1).desired_state is S.READY


def test_manual_rollback_uses_rollback_config() -> None:
    rollout = Rollout(config(3), config(2))
    status = UpdateStatus(state=UpdateState.ROLLBACK_STARTED, started_at=at(0), message="asked")
    rollout.view.put(replace(rollout.service, update_status=status))
    assert rollout.step(1) == [1, 2]
    assert rollout.service.update_status == status
    idle = Rollout(change=lambda spec: spec)
    idle.view.put(replace(idle.service, update_status=status))
    idle.step(1)
    assert idle.state() is UpdateState.ROLLBACK_COMPLETED


def test_paused_update_resumes_on_request() -> None:
    rollout = Rollout()
    rollout.step(0)
    failed_at(rollout, 1, 1)
    rollout.view.put(replace(rollout.service, update_status=None))
    assert rollout.step(2) == [2], "slot 1 has its task of this version"
    assert rollout.state() is UpdateState.UPDATING


def test_slot_finished_under_restart_policy_is_updated_too() -> None:
    rollout = Rollout(restart=RestartPolicy(condition="none"), replicas=1)
    task = rollout.new(1)
    over = replace(task.status, state=S.COMPLETE)
    rollout.view.put(replace(task, status=over, desired_state=S.SHUTDOWN))
    assert rollout.step(0) == [1]
    rollout.report(1, S.COMPLETE, 30)
    rollout.view.put(replace(rollout.new(1), desired_state=S.SHUTDOWN))
    rollout.step(30)
    assert rollout.state() is UpdateState.PAUSED


def test_update_skips_removed_and_stopping_slots() -> None:
    rollout = Rollout()
    rollout.view.put(replace(rollout.new(2), desired_state=S.REMOVE))
    rollout.view.put(replace(rollout.new(1), desired_state=S.SHUTDOWN))
    assert rollout.step(0) == [3], "slots 1 and 2 are the mode's to fill"


def test_a_dead_task_is_replaced_without_waiting() -> None:
    rollout = Rollout(replicas=1)
    rollout.report(1, S.FAILED, 0)
    rollout.view.put(
        make_task("before", slot=1, desired_state=S.SHUTDOWN, created=-1, spec_version=1)
    )
    assert rollout.step(0) == [1]
    assert rollout.new(1).replaces == "before"


# -- global services ---------------------------------------------------------------------------


def everywhere(nodes: Sequence[Node], config_: UpdateConfig, *ports: PortConfig) -> Tables:
    spec = make_spec(mode=ServiceMode(global_=Global()), update=config_, ports=ports)
    old = make_service("s1", spec)
    tasks = [make_task(f"old-{n.id}", old, slot=0, node=n.id) for n in nodes]
    new = replace(old, spec=with_image(spec, "app:2"), spec_version=2)
    return tables(new, *nodes, *tasks)


def test_global_service_is_updated_only_on_available_nodes() -> None:
    nodes = [
        make_node("n1"),
        make_node("n2", availability="pause"),
        make_node("n3", state=NodeState.DOWN),
        make_node("n4"),
    ]
    view = everywhere(nodes, config(0))
    view.drop("n4")
    decision = rolling_update.decide(view, "s1", at(0), Ids())
    assert [(task.node_id, task.slot) for task in created(decision)] == [("n1", 0)]
    assert [task.replaces for task in created(decision)] == ["old-n1"]


def test_global_service_is_not_updated_on_non_matching_nodes() -> None:
    """Otherwise the global mode would stop each task that the update creates, forever."""
    view = everywhere([make_node("n1")], config(0))
    service = view.service(ServiceID("s1"))
    assert service is not None
    for constraints in (("node.labels.zone==a",), ("nonsense",)):
        template = replace(
            service.spec.task_template, placement=Placement(constraints=constraints)
        )
        view.put(replace(service, spec=replace(service.spec, task_template=template)))
        assert created(rolling_update.decide(view, "s1", at(0), Ids())) == []


def test_fixed_host_port_forces_stop_first_on_same_node() -> None:
    host = PortConfig(target_port=80, published_port=8080, publish_mode="host")
    free = PortConfig(target_port=80, publish_mode="host")
    for port, state in ((host, S.READY), (free, S.RUNNING)):
        view = everywhere([make_node("n1")], config(order="start-first"), port)
        decision = rolling_update.decide(view, "s1", at(0), Ids())
        (new,) = created(decision)
        assert (new.desired_state, is_prepared_first(new)) == (state, port is host)


def test_update_progress_is_stored_in_the_service() -> None:
    rollout = Rollout()
    rollout.step(0)
    progress = rollout.service.update
    assert progress == UpdateProgress(
        spec_version=2,
        total=3,
        slots=(UpdatedSlot(task=rollout.new(1).id, begun_at=at(0)),),
    )
