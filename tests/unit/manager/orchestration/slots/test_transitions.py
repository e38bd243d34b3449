"""Keeping a slot running: restarts, moves, start-first pairs, and delayed tasks."""

from collections.abc import Sequence
from datetime import timedelta

import pytest
from msgspec.structs import replace

from manager.orchestration.slots import held_tasks, transitions
from manager.orchestration.tasks.new_tasks import TaskMaker
from manager.orchestration.tasks.slots import SlotKey, by_slot, is_finished
from shoal.model.changes import NOTHING, Decision
from shoal.model.ids import ServiceID, TaskID
from shoal.model.objects import JobStatus, Node, Service, Task
from shoal.model.spec.service import (
    Global,
    ReplicatedJob,
    ServiceMode,
    ServiceSpec,
    UpdateConfig,
)
from shoal.model.spec.task import RestartPolicy
from shoal.model.states import NodeState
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
    tables,
    updated,
)

START_FIRST = UpdateConfig(parallelism=1, order="start-first")


def policy(
    condition: str = "any", delay: float = 5, attempts: int = 0, window: float = 0
) -> RestartPolicy:
    return RestartPolicy(
        condition=condition,
        delay=int(delay * SECOND),
        max_attempts=attempts,
        window=int(window * SECOND),
    )


def serviced(restart: RestartPolicy | None = None, **more: object) -> Service:
    return make_service(spec=make_spec(restart=restart, **more))  # type: ignore[arg-type]


def heal(
    service: Service, given: Sequence[Task], *nodes: Node, slot_key: SlotKey = (1, "")
) -> Decision:
    """Return the decision for a slot at 100 s. All tasks but `old` have the service's spec."""
    tasks = [
        replace(task, service_spec=service.spec) if task.spec_version else task
        for task in given
    ]
    view = tables(service, *tasks, *(nodes or (make_node("n1"), make_node("n2"))))
    slot = by_slot(tasks)[slot_key]
    make = TaskMaker(view, service, at(100), Ids())
    return Decision(groups=tuple(transitions.advance(make, slot)))


def old(task: Task) -> Task:
    """Return the task with an earlier spec of the service."""
    return replace(task, service_spec=make_spec(image="old"), spec_version=0)


def desires(decision: Decision) -> dict[str, S]:
    return {name: task.desired_state for name, task in updated(decision).items()}


# -- task exits --------------------------------------------------------------------------------


def test_healthy_slot_needs_no_change() -> None:
    assert heal(serviced(), [make_task()]) == NOTHING
    assert heal(serviced(), [make_task(node=None, state=S.PENDING)]) == NOTHING


def test_failed_task_is_replaced_after_restart_delay() -> None:
    dead = make_task(state=S.FAILED, err="exit code 3")
    decision = heal(serviced(policy(delay=7)), [dead])
    assert desires(decision) == {"t1": S.SHUTDOWN}
    (new,) = created(decision)
    assert (new.slot, new.desired_state, new.start_after) == (1, S.READY, at(107))
    assert new.replaces == "t1"
    assert new.node_id is None
    assert new.reason == "replaces task t1, which is failed: exit code 3"
    assert len(decision.groups) == 1, "the old and the new task of a slot are one"


def test_replacement_starts_immediately_without_delay() -> None:
    (new,) = created(heal(serviced(policy(delay=0)), [make_task(state=S.COMPLETE)]))
    assert (new.desired_state, new.start_after) == (S.RUNNING, None)
    assert new.reason == "replaces task t1, which is complete"


def test_failed_task_on_drained_node_is_replaced_without_delay() -> None:
    decision = heal(
        serviced(policy(delay=7)),
        [make_task(state=S.FAILED)],
        make_node("n1", availability="drain"),
    )
    (new,) = created(decision)
    assert (new.desired_state, new.start_after) == (S.RUNNING, None)


@pytest.mark.parametrize(
    ("condition", "state", "followed"),
    [
        ("any", S.COMPLETE, True),
        ("any", S.FAILED, True),
        ("on-failure", S.COMPLETE, False),
        ("on-failure", S.FAILED, True),
        ("on-failure", S.REJECTED, True),
        ("none", S.FAILED, False),
        ("none", S.COMPLETE, False),
    ],
)
def test_restart_condition_decides_whether_task_is_replaced(
    condition: str, state: S, followed: bool
) -> None:
    decision = heal(serviced(policy(condition)), [make_task(state=state)])
    assert bool(created(decision)) is followed
    assert desires(decision) == {"t1": S.SHUTDOWN}


def ended(count: int, service: Service, every: float = 10) -> list[Task]:
    """Return one slot's successively failed tasks; the last is still wanted."""
    tasks = [
        make_task(
            f"t{n}",
            service,
            state=S.FAILED,
            created=n * every,
            since=n * every + 1,
            desired_state=S.SHUTDOWN,
        )
        for n in range(count)
    ]
    return [*tasks[:-1], replace(tasks[-1], desired_state=S.RUNNING)]


@pytest.mark.parametrize(("ends", "followed"), [(1, True), (3, True), (4, False), (5, False)])
def test_max_attempts_counts_restarts_of_the_slot(ends: int, followed: bool) -> None:
    service = serviced(policy(attempts=3))
    assert bool(created(heal(service, ended(ends, service)))) is followed


def test_attempts_before_the_window_do_not_count() -> None:
    service = serviced(policy(attempts=2, window=15))
    assert created(heal(service, ended(6, service)))
    narrow = serviced(policy(attempts=2, window=25))
    assert not created(heal(narrow, ended(6, narrow)))


def test_attempts_exclude_other_versions_and_stopped_tasks() -> None:
    service = serviced(policy(attempts=1))
    tasks = ended(2, service)
    assert not created(heal(service, tasks))
    other = [replace(tasks[0], spec_version=0), tasks[1]]
    assert created(heal(service, other))
    stopped = replace(tasks[0], status=replace(tasks[0].status, state=S.SHUTDOWN))
    assert created(heal(service, [stopped, tasks[1]]))


# -- lost and drained nodes --------------------------------------------------------------------


@pytest.mark.parametrize(
    ("nodes", "why"),
    [
        ([make_node("n1", state=NodeState.DOWN, left=True)], "node host-n1 is down"),
        ([make_node("n1", state=NodeState.DOWN, availability="drain")], "node host-n1 is down"),
        ([make_node("n1", availability="drain")], "node host-n1 is drained"),
        ([make_node("n2")], "node n1 was removed"),
    ],
)
@pytest.mark.parametrize("condition", ["any", "on-failure", "none"])
def test_task_moves_off_lost_node_regardless_of_restart_policy(
    nodes: list[Node], why: str, condition: str
) -> None:
    """The policy applies to tasks that exit; this one lost its node."""
    decision = heal(serviced(policy(condition, delay=30)), [make_task()], *nodes)
    assert desires(decision) == {"t1": S.SHUTDOWN}
    (new,) = created(decision)
    assert new.start_after is None
    assert new.reason == f"replaces task t1: {why}"
    assert updated(decision)["t1"].reason == why


def test_orphaned_task_is_replaced_immediately() -> None:
    orphan = make_task(state=S.ORPHANED, err="its node was removed")
    (new,) = created(heal(serviced(policy("none", delay=30)), [orphan], make_node("n2")))
    assert (new.desired_state, new.start_after) == (S.RUNNING, None)
    assert new.reason == "replaces task t1: node n1 was removed"


def test_replacement_waits_for_task_on_drained_but_not_down_node() -> None:
    drained = heal(serviced(), [make_task()], make_node("n1", availability="drain"))
    assert created(drained)[0].desired_state is S.READY
    lost = heal(serviced(), [make_task()], make_node("n1", state=NodeState.DOWN))
    assert created(lost)[0].desired_state is S.RUNNING
    waiting = make_task(
        state=S.ASSIGNED, node="n1", desired_state=S.READY, replaces=TaskID("t0")
    )
    before = make_task("t0", desired_state=S.SHUTDOWN, node="n2")
    again = heal(
        serviced(), [before, waiting], make_node("n1", state=NodeState.DOWN), make_node("n2")
    )
    (new,) = created(again)
    assert new.replaces == "t0", "what the one before waited for still runs"
    assert new.desired_state is S.READY


def test_unaccepted_task_moves_before_lost_node_is_marked_down() -> None:
    lost = make_node("n1", session=False, lost_since=at(0))
    waits = make_task(state=S.ASSIGNED, node="n1")
    (new,) = created(heal(serviced(), [waits], lost))
    assert new.desired_state is S.RUNNING, "nobody is left who could stop the old one"
    assert new.reason.endswith("node host-n1 lost its session before it took the task")
    taken = make_task(state=S.PREPARING, node="n1")
    assert heal(serviced(), [taken], lost) == NOTHING
    assert heal(serviced(), [waits], make_node("n1")) == NOTHING


def test_replacement_waits_for_running_task_not_lost_predecessor() -> None:
    lost = make_task("t0", desired_state=S.SHUTDOWN, node="n3")
    runs = make_task(node="n1", replaces=TaskID("t0"))
    drained = make_node("n1", availability="drain")
    (new,) = created(
        heal(serviced(), [lost, runs], drained, make_node("n3", state=NodeState.DOWN))
    )
    assert new.replaces == "t1"
    assert new.desired_state is S.READY


def test_reason_uses_node_id_if_node_has_no_description() -> None:
    node = make_node("n1", availability="drain", description=None)
    assert updated(heal(serviced(), [make_task()], node))["t1"].reason == "node n1 is drained"


def test_global_task_on_drained_node_is_not_replaced() -> None:
    service = serviced(mode=ServiceMode(global_=Global()))
    task = make_task(service=service, slot=0)
    decision = heal(service, [task], make_node("n1", availability="drain"), slot_key=(0, "n1"))
    assert not created(decision)
    assert desires(decision) == {"t1": S.SHUTDOWN}


# -- start-first: the old one serves until the new one does ------------------------------------

DRAINED = (make_node("n1", availability="drain"), make_node("n2"))


def test_drained_task_serves_until_its_replacement_runs() -> None:
    service = serviced(update=START_FIRST)
    old = make_task()
    decision = heal(service, [old], *DRAINED)
    assert desires(decision) == {}
    (new,) = created(decision)
    assert (new.replaces, new.desired_state) == ("t1", S.RUNNING)
    starting = make_task(
        "t2", service, node="n2", state=S.STARTING, created=1, replaces=TaskID("t1")
    )
    assert heal(service, [old, starting], *DRAINED) == NOTHING
    running = replace(starting, status=replace(old.status))
    assert desires(heal(service, [old, running], *DRAINED)) == {"t1": S.SHUTDOWN}


def test_with_both_nodes_drained_the_serving_task_is_kept() -> None:
    service = serviced(update=START_FIRST)
    drained = [make_node(n, availability="drain") for n in ("n1", "n2")]
    starting = make_task("t2", node="n2", state=S.STARTING, created=1, replaces=TaskID("t1"))
    decision = heal(service, [make_task(), starting], *drained)
    assert desires(decision) == {"t2": S.SHUTDOWN}
    (new,) = created(decision)
    assert (new.replaces, new.start_after) == ("t1", None)


def test_drained_task_that_does_not_run_is_not_kept() -> None:
    service = serviced(update=START_FIRST)
    starting = heal(service, [make_task(state=S.STARTING)], *DRAINED)
    assert desires(starting) == {"t1": S.SHUTDOWN}


def test_failed_replacement_of_drained_task_follows_restart_policy() -> None:
    """Otherwise it would be replaced as fast as a container can fail."""
    service = serviced(policy(delay=7, attempts=2), update=START_FIRST)
    old = make_task()
    dead = make_task(
        "t2", service, node="n2", state=S.FAILED, created=1, replaces=TaskID("t1"), since=2
    )
    decision = heal(service, [old, dead], *DRAINED)
    assert desires(decision) == {"t2": S.SHUTDOWN}
    (new,) = created(decision)
    assert (new.replaces, new.start_after) == ("t1", at(107))
    earlier = [
        replace(dead, id=TaskID(f"d{n}"), desired_state=S.SHUTDOWN, created_at=at(0.1 * n))
        for n in (1, 2)
    ]
    spent = heal(service, [old, *earlier, dead], *DRAINED)
    assert desires(spent) == {"t2": S.SHUTDOWN}
    assert not created(spent), "attempts are used up: the old one serves on"
    rest = replace(dead, desired_state=S.SHUTDOWN)
    assert heal(service, [old, *earlier, rest], *DRAINED) == NOTHING


def test_rejected_replacement_is_not_retried_before_its_delay() -> None:
    """With a drained node and a missing image, tasks must not be replaced without a pause."""
    service = serviced(policy(delay=7), update=START_FIRST)
    dead = make_task("t2", service, node="n2", state=S.REJECTED, created=99)
    waits = replace(dead, desired_state=S.READY, replaces=TaskID("t1"), start_after=at(107))
    assert heal(service, [make_task(), waits], *DRAINED) == NOTHING
    down = make_node("n1", state=NodeState.DOWN, availability="drain")
    lost = heal(service, [make_task(), waits], down)
    assert created(lost), "nothing serves: somewhere it may be had"


def test_failed_start_first_replacement_is_retried_and_old_task_kept() -> None:
    service = serviced(policy(delay=7), update=START_FIRST)
    first = old(make_task())
    dead = make_task("t2", service, state=S.FAILED, created=1, replaces=TaskID("t1"))
    decision = heal(service, [first, dead])
    assert desires(decision) == {"t2": S.SHUTDOWN}
    (new,) = created(decision)
    assert (new.replaces, new.start_after) == ("t1", at(107))
    never = serviced(policy("none"), update=START_FIRST)
    dead = make_task("t2", never, state=S.FAILED, created=1, replaces=TaskID("t1"))
    assert not created(heal(never, [first, dead]))


def test_failed_task_beside_up_to_date_task_is_not_replaced() -> None:
    """The task was about to be replaced, and then the service's spec was reverted."""
    service = serviced(update=START_FIRST)
    for dead in (make_task("t2", state=S.FAILED, created=1), make_task("t2", state=S.ORPHANED)):
        for variant in (dead, old(dead)):
            decision = heal(service, [make_task(), replace(variant, replaces=TaskID("t1"))])
            assert desires(decision) == {"t2": S.SHUTDOWN}
            assert not created(decision)


def test_failed_task_beside_two_live_tasks_is_not_replaced() -> None:
    service = serviced(update=START_FIRST)
    first = old(make_task())
    dead = make_task("t2", service, state=S.FAILED, created=1, replaces=TaskID("t1"))
    rival = make_task("t3", service, state=S.STARTING, created=2, replaces=TaskID("t1"))
    decision = heal(service, [first, dead, rival])
    assert desires(decision) == {"t2": S.SHUTDOWN}
    assert not created(decision)


def test_of_two_starting_tasks_the_newer_up_to_date_one_is_kept() -> None:
    older = make_task("t1", state=S.STARTING)
    newer = make_task("t2", state=S.STARTING, created=1)
    assert desires(heal(serviced(), [older, newer])) == {"t1": S.SHUTDOWN}
    assert desires(heal(serviced(), [older, old(newer)])) == {"t2": S.SHUTDOWN}


def test_serving_task_is_never_stopped_for_a_starting_one() -> None:
    starting = make_task("t2", state=S.STARTING, created=1)
    assert heal(serviced(), [old(make_task()), starting]) == NOTHING
    assert desires(heal(serviced(), [make_task(), starting])) == {"t2": S.SHUTDOWN}
    assert desires(heal(serviced(), [old(make_task()), old(starting)])) == {"t2": S.SHUTDOWN}


def test_of_two_serving_tasks_the_up_to_date_one_is_kept() -> None:
    first, second = make_task("t1"), make_task("t2", created=1)
    for stays, goes in ((first, old(second)), (second, old(first)), (first, second)):
        decision = heal(serviced(), [stays, goes])
        assert desires(decision) == {goes.id: S.SHUTDOWN}
        assert updated(decision)[goes.id].reason == f"replaced by task {stays.id}"


def test_rolled_back_version_does_not_affect_restarts() -> None:
    service = serviced(policy(delay=7))
    died = make_task("t1", state=S.FAILED)
    tried = old(make_task("t2", state=S.FAILED, created=1, replaces=TaskID("t1")))
    (new,) = created(heal(service, [died, tried]))
    assert new.reason.startswith("replaces task t1")
    done = make_task("t1", serviced(policy("none")), state=S.COMPLETE, since=50)
    assert is_finished(tables(), [done, tried]), "the one that served last may not be restarted"


# -- held tasks --------------------------------------------------------------------------------


def start(*objects: Task | Node | Service, now: float = 10) -> Decision:
    return held_tasks.start_held_tasks(
        tables(make_service(), *objects), ServiceID("s1"), at(now), Ids()
    )


def held(**more: object) -> Task:
    fields: dict[str, object] = {"desired_state": S.READY, "state": S.READY, **more}
    return make_task("t2", created=5, **fields)  # type: ignore[arg-type]


def test_a_held_task_starts_once_its_delay_is_over() -> None:
    task = held(start_after=at(12))
    assert start(task) == Decision(wake_at=at(12))
    assert desires(start(task, now=12)) == {"t2": S.RUNNING}
    assert start(make_task()) == NOTHING


def test_task_rejected_during_delay_is_replaced_after_the_delay() -> None:
    """A missing image must not be pulled in a tight loop."""
    task = held(start_after=at(112), state=S.REJECTED)
    assert (
        heal(
            serviced(policy(delay=7)),
            [make_task(state=S.FAILED, desired_state=S.SHUTDOWN), task],
        )
        == NOTHING
    )
    assert start(task) == Decision(wake_at=at(112))
    beside = replace(old(task), replaces=TaskID("t1"))
    assert desires(heal(serviced(), [make_task(), beside])) == {"t2": S.SHUTDOWN}, "taken back"
    due = replace(task, desired_state=S.RUNNING)
    (new,) = created(heal(serviced(policy(delay=7)), [due]))
    assert new.start_after == at(107)


def test_held_task_waits_for_predecessor_up_to_a_timeout() -> None:
    node = make_node("n1")
    before = make_task("t1", desired_state=S.SHUTDOWN)
    task = held(replaces=TaskID("t1"))
    assert start(node, before, task).wake_at == at(5 + 60)
    assert desires(start(node, before, task, now=65)) == {"t2": S.RUNNING}
    over = replace(before, status=replace(before.status, state=S.SHUTDOWN))
    assert desires(start(node, over, task)) == {"t2": S.RUNNING}
    lost = make_node("n1", state=NodeState.DOWN)
    assert desires(start(lost, before, task)) == {"t2": S.RUNNING}
    assert desires(start(before, task)) == {"t2": S.RUNNING}
    assert desires(start(node, task)) == {"t2": S.RUNNING}
    assert start(node, before, replace(task, start_after=at(99))).wake_at == at(99)


def test_held_task_waits_for_predecessor_stop_grace_period() -> None:
    """Two databases on one volume are worse than a delay."""
    slow = make_service(spec=make_spec(stop_grace_period=180 * SECOND))
    before = make_task("t1", slow, desired_state=S.SHUTDOWN)
    task = held(replaces=TaskID("t1"))
    assert desires(start(make_node("n1"), before, task, now=5 + 180 + 90 + 44)) == {}
    late = start(make_node("n1"), before, task, now=5 + 180 + 90 + 45)
    assert desires(late) == {"t2": S.RUNNING}


def test_decider_wakes_for_earliest_held_task() -> None:
    first, second = held(start_after=at(20)), held(start_after=at(15))
    decision = start(first, replace(second, id=TaskID("t3")))
    assert decision == Decision(wake_at=at(15))
    mixed = start(first, replace(second, id=TaskID("t3")), now=15)
    assert (desires(mixed), mixed.wake_at) == ({"t3": S.RUNNING}, at(20))


def test_held_job_task_gets_desired_state_complete() -> None:
    assert desires(start(held(job_iteration=0))) == {"t2": S.COMPLETE}


def test_new_job_task_belongs_to_current_iteration() -> None:
    spec: ServiceSpec = make_spec(mode=ServiceMode(replicated_job=ReplicatedJob()))
    service = make_service(spec=spec, job_status=JobStatus(iteration=3))
    view = tables(service)
    make = TaskMaker(view, service, at(0), Ids())
    new = make.create((1, ""))
    assert new.object.job_iteration == 3  # type: ignore[union-attr]
    assert new.object.desired_state is S.COMPLETE  # type: ignore[union-attr]
    first = TaskMaker(view, replace(service, job_status=None), at(0), Ids()).create((1, ""))
    assert first.object.job_iteration == 0  # type: ignore[union-attr]
    late = make.create((1, ""), delay=timedelta(seconds=1))
    assert late.object.desired_state is S.READY  # type: ignore[union-attr]
