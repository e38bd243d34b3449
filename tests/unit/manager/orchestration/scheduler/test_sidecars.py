"""Sidecars are placed and replaced with their owners; all deciders take part."""

from typing import Any

import pytest
from msgspec.structs import replace

from manager.monitoring.problems.causes import cause_of
from manager.monitoring.problems.facts import TaskOutput
from manager.orchestration.scheduler import schedule
from manager.state.serving import gets_requests
from manager.state.sidecars import joined_tasks
from manager.volumes.moves import new_hold
from shoal.model.api.volume_transfer import HoldRequest
from shoal.model.errors import FailedPrecondition
from shoal.model.ingress.port_readiness import closed_port_message
from shoal.model.objects import Task, TaskStatus
from shoal.model.shoal_labels import REBALANCE
from shoal.model.sidecars import NamespaceOwners
from shoal.model.spec.service import Global, ReplicatedJob, ServiceMode
from shoal.model.spec.task import RestartPolicy
from shoal.model.states import NodeState, TaskState
from shoal.model.stored_causes import Why
from tests.builders import GIB, SECOND, make_resources
from tests.unit.manager.orchestration.scheduler.test_local_volumes import START_FIRST, Hosts, on

GLOBAL = ServiceMode(global_=Global())
NO_RESTART = RestartPolicy(condition="none", delay=600 * SECOND)


class Pairs(Hosts):
    """Services without volumes, unless a test names some."""

    def owner(self, name: str = "vpn", volumes: str = "", **more: Any) -> None:
        self.deploy(name, volumes, **more)

    def sidecar(
        self, name: str = "client", of: str = "vpn", volumes: str = "", **more: Any
    ) -> None:
        labels = {"shoal.run.network": f"service:{of}", **more.pop("labels", {})}
        self.deploy(name, volumes, labels=labels, **more)

    def only(self, name: str) -> Task:
        (task,) = self.wanted(name)
        return task

    def owners(self, name: str = "client") -> list[Task | None]:
        """Settle, then return the owner tasks of the service's tasks, by slot."""
        self.places(name)
        tasks = self.wanted(name)
        assert all(task.status.state is TaskState.RUNNING for task in tasks), self.story()
        return [owner for task in tasks for owner in joined_tasks(self.tables, task).values()]

    def created(self, name: str) -> int:
        return sum(task.service_spec.name == name for task in self.tables.tasks())

    def decide_all(self) -> None:
        while self.decide():
            pass


@pytest.fixture
def pairs() -> Pairs:
    """`client` has joined `vpn`, and its restart policy would allow no second task."""
    made = Pairs()
    made.owner()
    made.sidecar(restart=NO_RESTART)
    assert made.owners() == [made.only("vpn")]
    return made


@pytest.mark.parametrize("cause", ["update", "start-first", "crash", "drain", "down", "move"])
def test_sidecar_is_replaced_once_with_its_owner(pairs: Pairs, cause: str) -> None:
    old = pairs.only("vpn")
    match cause:
        case "update" | "start-first":
            pairs.owner(image="app:2", update=START_FIRST if cause == "start-first" else None)
        case "crash":
            pairs.report(old, TaskState.FAILED)
        case "drain":
            pairs.set_node(old.node_id or "", availability="drain")
        case "down":
            pairs.set_node(old.node_id or "", state=NodeState.DOWN, down_since=pairs.now)
        case _:
            pairs.put(replace(old, moves="to rebalance"))
    assert pairs.owners() == [pairs.only("vpn")]
    assert pairs.only("vpn").id != old.id
    assert pairs.only("client").node_id == pairs.only("vpn").node_id
    assert pairs.created("client") == 2


def test_sidecar_stopped_by_its_agent_is_replaced_without_delay(pairs: Pairs) -> None:
    old = pairs.only("client")
    pairs.report(old, TaskState.SHUTDOWN)
    pairs.decide_all()
    new = pairs.only("client")
    assert new.id != old.id
    assert (new.desired_state, new.status.state) == (TaskState.RUNNING, TaskState.ASSIGNED)


def test_update_or_crash_of_sidecar_leaves_owner_alone(pairs: Pairs) -> None:
    owner = pairs.only("vpn")
    pairs.sidecar(image="app:2", update=START_FIRST)
    pairs.decide_all()
    states = [task.desired_state for task in pairs.wanted("client")]
    assert states == [TaskState.RUNNING, TaskState.READY], "both would listen on the same port"
    assert pairs.owners() == [owner]
    pairs.report(pairs.only("client"), TaskState.FAILED)
    assert pairs.owners() == [owner]


def test_pair_survives_when_its_node_returns_first(pairs: Pairs) -> None:
    owner, client = pairs.only("vpn"), pairs.only("client")
    pairs.set_node(owner.node_id or "", state=NodeState.DOWN, down_since=pairs.now)
    pairs.wait(1)
    pairs.decide_all()
    pairs.set_node(owner.node_id or "")
    assert (pairs.owners(), pairs.only("client")) == ([owner], client)


def test_start_first_owner_serves_until_the_new_sidecar_runs() -> None:
    pairs = Pairs()
    pairs.owner(update=START_FIRST)
    pairs.sidecar(update=START_FIRST)
    (old,) = pairs.owners()
    pairs.owner(image="app:2", update=START_FIRST)
    for _ in range(5):
        pairs.decide_all()
        pairs.obey(lambda task: task.service_spec.name == "vpn")
    assert [task.status.state for task in pairs.wanted("vpn")] == [TaskState.RUNNING] * 2
    assert [task for task in pairs.wanted("vpn") if gets_requests(pairs.tables, task)] == [old]
    assert pairs.owners() == [pairs.only("vpn")] != [old]
    assert gets_requests(pairs.tables, pairs.only("vpn"))


def test_sidecar_moves_when_its_healthy_owner_only_waits_for_a_routed_port() -> None:
    pairs = Pairs()
    pairs.owner(update=START_FIRST)
    pairs.sidecar(labels={"shoal.run.after-healthy": "vpn"})
    (owner,), old = pairs.owners(), pairs.only("client")
    pairs.owner(image="app:2", update=START_FIRST)
    pairs.decide_all()
    (new,) = (task for task in pairs.wanted("vpn") if task != owner)
    for error in ("", closed_port_message(80, Why.NOT_LISTENING, [])):
        pairs.put(replace(new, status=TaskStatus(state=TaskState.STARTING, err=error)))
        pairs.decide_all()
        assert (pairs.only("client") != old) is bool(error)


def test_sidecar_never_runs_beside_its_predecessor_in_one_network() -> None:
    """The owner's new task fails after the sidecar's update has begun start-first for it."""
    pairs = Pairs()
    pairs.owner(update=START_FIRST)
    pairs.sidecar(update=START_FIRST)
    (owner,), old = pairs.owners(), pairs.only("client")
    pairs.owner(image="app:2", update=START_FIRST)
    pairs.sidecar(image="app:2", update=START_FIRST)
    pairs.decide()
    (failed,) = (task for task in pairs.wanted("vpn") if task != owner)
    pairs.report(failed, TaskState.REJECTED)
    (group,) = schedule.decide(pairs.tables, "", pairs.now, pairs.ids).groups
    assert group.reason == f"waits for task {old.id} to stop using the network of vpn"
    pairs.owner(update=START_FIRST)
    assert pairs.owners() == [owner]
    assert pairs.only("client").spec_version == 2


@pytest.mark.parametrize("need", ["constraint", "volume", "memory"])
@pytest.mark.parametrize("owner_runs_first", [False, True])
def test_sidecar_decides_the_node_of_its_owner(need: str, owner_runs_first: bool) -> None:
    pairs = Pairs()
    pairs.reports("n3", local=("downloads",))
    pairs.set_node("n3", resources=make_resources(4, 16 * GIB))
    pairs.owner(reserve=make_resources(0, 3 * GIB))
    if owner_runs_first:
        assert pairs.places("vpn") == ["n1"]
    needs: dict[str, dict[str, Any]] = {
        "constraint": {"placement": on("n3")},
        "volume": {"volumes": "downloads"},
        "memory": {"reserve": make_resources(0, 7 * GIB)},
    }
    pairs.sidecar(**needs[need])
    assert pairs.places("client") == pairs.places("vpn") == ["n3"]
    pairs.owner(image="app:2", reserve=make_resources(0, 3 * GIB))
    assert pairs.owners() == [pairs.only("vpn")]
    assert pairs.created("vpn") == 2 + owner_runs_first


def test_conflicting_placement_is_explained_and_moves_nothing() -> None:
    pairs = Pairs()
    pairs.owner(placement=on("n1"))
    pairs.sidecar(placement=on("n2"))
    elsewhere = "2 of 3: its task of vpn is on another node"
    unmet = "1 of 3: constraint node.labels.is==n2"
    assert pairs.places("client") == [f"no suitable node ({elsewhere}; {unmet})"]
    assert (pairs.places("vpn"), pairs.created("vpn")) == (["n1"], 1)


def test_owner_creates_no_volume_where_its_sidecar_cannot_run() -> None:
    pairs = Pairs()
    pairs.set_node("n3", availability="pause")
    pairs.sidecar(placement=on("n3"))
    pairs.owner(volumes="state")
    assert "service client: constraint" in pairs.places("vpn")[0]
    pairs.set_node("n3")
    assert pairs.places("client") == ["n3"]


def test_sidecar_waits_while_owner_has_no_task(pairs: Pairs) -> None:
    waits = "waits for service vpn, whose namespace it shares"
    pairs.owner(replicas=0)
    assert pairs.places("client") == [f"{waits}: it has no task"]
    pairs.remove("vpn")
    assert pairs.places("client") == [f"{waits}: there is no such service"]
    pairs.owner()
    assert pairs.owners() == [pairs.only("vpn")]
    pairs.remove("client")
    pairs.settle()
    assert not pairs.tables.all_keyed(NamespaceOwners)


def test_replicas_pair_slot_to_slot_when_scaled() -> None:
    pairs = Pairs()
    for owners, sidecars, slots in ((1, 3, [1, 1, 1]), (3, 3, [1, 2, 3]), (2, 3, [1, 2, 1])):
        pairs.owner(replicas=owners)
        pairs.sidecar(replicas=sidecars)
        assert [owner and owner.slot for owner in pairs.owners()] == slots


@pytest.mark.parametrize("mode", [GLOBAL, None])
def test_global_owner_is_joined_on_the_sidecars_node(mode: ServiceMode | None) -> None:
    pairs = Pairs()
    pairs.owner(mode=GLOBAL)
    pairs.sidecar(mode=mode, replicas=3)
    pairs.settle()
    pairs.owner(mode=GLOBAL, image="app:2", update=START_FIRST)
    assert sorted(o.id for o in pairs.owners() if o) == sorted(
        t.id for t in pairs.wanted("vpn")
    )


def test_sidecar_chain_moves_together(pairs: Pairs) -> None:
    pairs.sidecar("probe", of="client", placement=on("n2"))
    assert pairs.owners("probe") == [pairs.only("client")]
    assert pairs.places("vpn") == ["n2"]


def test_two_owners_are_placed_on_one_node(pairs: Pairs) -> None:
    pairs.owner("cache")
    assert pairs.places("cache") != pairs.places("vpn")
    pairs.sidecar(labels={"shoal.run.ipc": "service:cache"})
    assert pairs.owners() == [pairs.only("vpn"), pairs.only("cache")]
    pairs.owner("cache", image="app:2")
    assert pairs.owners() == [pairs.only("vpn"), pairs.only("cache")]
    assert pairs.created("vpn") + pairs.created("cache") == 4


def test_interrupted_job_runs_again_and_completed_one_does_not(pairs: Pairs) -> None:
    pairs.sidecar("job", mode=ServiceMode(replicated_job=ReplicatedJob()), restart=NO_RESTART)
    pairs.decide_all()
    pairs.report(pairs.only("job"), TaskState.RUNNING)
    for image in ("app:2", "app:3"):
        pairs.owner(image=image)
        pairs.decide_all()
        pairs.obey(only=lambda task: task.service_spec.name == "vpn")  # it gets its image
        pairs.decide_all()
        pairs.settle()
        assert (pairs.only("job").status.state, pairs.created("job")) == (TaskState.COMPLETE, 2)


def test_owner_is_not_rebalanced_away_from_its_sidecars() -> None:
    pairs = Pairs()
    pairs.sidecar(replicas=2, placement=on("n1"), labels={REBALANCE: "true"})
    pairs.owner(replicas=2, labels={REBALANCE: "true"})
    assert pairs.places("vpn") == pairs.places("client") == ["n1", "n1"]
    assert pairs.created("vpn") == 2


def test_volumes_of_owner_and_sidecar_move_only_together() -> None:
    pairs = Pairs()
    pairs.owner(volumes="state")
    pairs.sidecar(volumes="downloads")
    assert pairs.places("client") == ["n1"]
    move = HoldRequest(volumes=("downloads",), source="n1", target="n2")
    with pytest.raises(FailedPrecondition, match="also move state"):
        new_hold(pairs.tables, move, "hold", pairs.now)


def test_problem_of_a_waiting_sidecar_names_its_owner(pairs: Pairs) -> None:
    pairs.owner(replicas=0)
    pairs.settle()
    cause = cause_of(pairs.only("client"), TaskOutput(), 0)
    assert cause is not None
    assert cause.summary == "it waits for service vpn"
