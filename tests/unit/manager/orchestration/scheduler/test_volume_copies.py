"""Claims in assignments, outdated copies, anonymous volumes and remembered host mounts."""

import shlex

import pytest
from msgspec.structs import replace

from manager.backup.volume_restore.replacement_node import restore_target
from manager.dispatcher.assignments.volumes import assigned_volumes
from manager.monitoring.problems.facts import Facts
from manager.monitoring.problems.volumes import left_behind
from manager.orchestration.scheduler.host_mounts import known_host_mounts
from manager.volumes import moves as volume_moves
from shoal.model.api.volume_transfer import HoldRequest
from shoal.model.apps.versions import ENGINE_API, AppVersion
from shoal.model.changes import Delete
from shoal.model.ids import NodeID
from shoal.model.objects import NodeDescription
from shoal.model.shoal_labels import ABANDON_VOLUMES, PIN_VOLUMES
from shoal.model.spec.service import Global, ServiceMode
from shoal.model.stack_labels import APP_LABEL
from shoal.model.states import NodeState, TaskState
from shoal.model.volumes.locations import NodeVolumeDetails, TaskVolumes, VolumeDetails
from tests.unit.manager.orchestration.scheduler.test_local_volumes import START_FIRST, Hosts, on

APP = {APP_LABEL: "shop"}


class Cluster(Hosts):
    def claimed(self) -> dict[str, list[str]]:
        self.settle()
        found = assigned_volumes(self.tables).items()
        return {
            node: [v.name for v in volumes.claimed]
            for node, volumes in found
            if volumes.claimed
        }

    def outdated(self) -> dict[str, list[str]]:
        self.settle()
        found = assigned_volumes(self.tables).items()
        return {
            node: [v.name for v in volumes.outdated]
            for node, volumes in found
            if volumes.outdated
        }

    def transfer(self, volume: str, source: str, target: str) -> None:
        request = HoldRequest(volumes=(volume,), source=source, target=target)
        hold = volume_moves.new_hold(self.tables, request, "h", self.now)
        self.put(hold)
        for change in volume_moves.finish(self.tables, hold, self.now).changes:
            self.drop(change.object.id) if isinstance(change, Delete) else self.put(
                change.object
            )

    def details(self, node: str, details: VolumeDetails) -> None:
        self.put(NodeVolumeDetails(id=NodeVolumeDetails.id_for(node), details=details))

    def task_has(self, **names: str) -> None:
        """Report the anonymous volumes of the one task, by their paths without the slash."""
        self.settle()
        (task,) = self.wanted()
        assert task.node_id is not None
        paths = {f"/{path}": name for path, name in names.items()}
        self.details(
            task.node_id, VolumeDetails(tasks=(TaskVolumes(task_id=task.id, names=paths),))
        )
        self.settle()

    def deployed_by(self, source: str) -> None:
        service = self.tables.service_named("db")
        assert service is not None
        self.put(
            AppVersion(
                id=AppVersion.id_for("shop/1"),
                app="shop",
                number=1,
                source=source,
                services={"db": service.spec},
            )
        )


@pytest.fixture
def named() -> Cluster:
    """With the service `db`, whose volume `data` is on n2."""
    cluster = Cluster()
    cluster.deploy(placement=on("n2"))
    cluster.settle()
    cluster.deploy(image="app:2")
    cluster.reports("n2", local=("data",))
    assert cluster.places() == ["n2"]
    return cluster


@pytest.fixture
def anonymous() -> Cluster:
    """With the service `db` of an app, whose task has the anonymous volume `a1` on n2."""
    cluster = Cluster()
    cluster.deploy(volumes="", labels=APP, placement=on("n2"))
    cluster.deployed_by("shoal deploy")
    cluster.task_has(db="a1")
    cluster.deploy(volumes="", labels=APP, update=START_FIRST)
    assert cluster.places() == ["n2"]
    return cluster


def test_volume_is_claimed_until_service_is_removed_or_unmounts_it(named: Cluster) -> None:
    named.deploy(replicas=0)
    assert named.claimed() == {"n2": ["data"]}
    named.deploy(replicas=0, labels={PIN_VOLUMES: "false"})
    assert named.claimed() == {}
    named.deploy(replicas=0, volumes="other", placement=on("n3"))
    assert named.claimed() == {"n3": ["other"]}
    named.remove()
    assert named.claimed() == {}


@pytest.mark.parametrize("mode", [None, ServiceMode(global_=Global())])
def test_claimed_names_have_placeholders_expanded(mode: ServiceMode | None) -> None:
    cluster = Cluster()
    cluster.deploy(volumes="v-{{.Node.Hostname}}", placement=on("n1"), mode=mode)
    assert cluster.claimed() == {"n1": ["v-host-n1"]}


def test_copy_kept_by_move_is_not_used_until_requested(named: Cluster) -> None:
    named.reports("n3", local=("data",))
    named.transfer("data", "n2", "n3")
    assert named.outdated() == {"n2": ["data"]}
    assert named.claimed() == {"n3": ["data"]}
    named.set_node("n3", state=NodeState.DOWN)
    named.deploy(labels={ABANDON_VOLUMES: "n3"}, placement=on("n2"))
    assert "shoal volume use data --node host-n2;" in named.places()[0]
    named.transfer("data", "", "n2")
    assert named.places() == ["n2"]
    assert named.outdated() == {"n3": ["data"]}


def test_abandoned_copy_is_outdated_only_after_start_elsewhere(named: Cluster) -> None:
    abandon = {ABANDON_VOLUMES: "n2"}
    for node in ("n1", "n2", "n3"):
        named.set_node(node, availability="drain")
    named.deploy(labels=abandon)
    assert named.outdated() == {}
    named.set_node("n2")
    assert named.places() == ["n2"]
    named.set_node("n1")
    named.set_node("n2", availability="drain")
    assert named.places() == ["n1"]
    assert named.outdated() == {"n2": ["data"]}

    named.remove()
    named.set_node("n2")
    named.deploy("new", placement=on("n2"))
    assert "is an outdated copy" in named.places("new")[0]
    named.reports("n2")
    assert named.places("new") == ["n2"]


def test_copy_that_another_service_uses_is_not_outdated(named: Cluster) -> None:
    named.deploy("reader")
    assert named.places("reader") == ["n2"]
    named.deploy(placement=on("n1"), labels={ABANDON_VOLUMES: "n2"})
    assert named.places() == ["n1"]
    assert named.outdated() == {}


def test_suggested_commands_quote_the_hostname(named: Cluster) -> None:
    node, name = named.tables.node(NodeID("n2")), "a'b;$(id)"
    assert node is not None
    spec = replace(node.spec, availability="drain")
    named.put(replace(node, spec=spec, description=NodeDescription(hostname=name)))
    text = named.places()[0]
    move = text.partition("to move the data: ")[2].partition("; last resort")[0]
    assert shlex.split(move) == [
        "shoal",
        "volume",
        "move",
        "data",
        "--node",
        name,
        "--to",
        "NODE",
    ]
    assert shlex.split(text.rpartition(": ")[2])[-2] == f"{ABANDON_VOLUMES}={name}"


def test_volume_can_join_the_other_volumes_of_its_service(named: Cluster) -> None:
    named.reports("n3", local=("more",))
    named.deploy(volumes="data more")
    kept, waiting = named.places()
    assert kept == "n2"
    assert "no host has all its volumes" in waiting
    named.transfer("data", "n2", "n3")
    assert named.places() == ["n3"]


def test_restore_target_suits_the_services_of_a_lost_node(named: Cluster) -> None:
    def target() -> tuple[str, str]:
        found = restore_target(named.tables, "data", NodeID("n1"))
        return found.node_id, found.obstacle

    assert target() == ("", "")
    named.set_node("n2", state=NodeState.DOWN)
    assert target() == ("n1", "")
    named.set_node("n1", availability="drain")
    assert target() == ("n3", "")
    named.drop("n2")
    named.deploy(placement=on("n2"))
    assert "constraints of service db" in target()[1]


def test_task_on_returning_node_is_stopped_after_a_restore(named: Cluster) -> None:
    for node in ("n1", "n3"):
        named.set_node(node, availability="pause")
    named.set_node("n2", state=NodeState.DOWN)
    named.settle()
    named.transfer("data", "", "n1")
    named.set_node("n2")
    assert "on host-n1 (node is paused)" in named.places()[0]


def test_anonymous_volume_stays_through_update_and_scale_to_zero(anonymous: Cluster) -> None:
    anonymous.deploy(volumes="", labels=APP, image="app:3", update=START_FIRST)
    anonymous.decide()
    states = [task.desired_state for task in anonymous.wanted()]
    assert states == [TaskState.RUNNING, TaskState.READY], "the new task is held"
    anonymous.deploy(volumes="", labels=APP, replicas=0)
    assert anonymous.claimed() == {"n2": ["a1"]}
    anonymous.deploy(volumes="", labels=APP)
    assert anonymous.places() == ["n2"]
    assert assigned_volumes(anonymous.tables)[NodeID("n2")].claimed[0].adopted_at == "/db"
    anonymous.remove()
    assert anonymous.claimed() == anonymous.outdated() == {}


def test_several_replicas_adopt_no_anonymous_volume(anonymous: Cluster) -> None:
    anonymous.deploy(volumes="", labels=APP, replicas=3)
    assert sorted(anonymous.places()) == ["n1", "n2", "n3"]
    (claim,) = assigned_volumes(anonymous.tables)[NodeID("n2")].claimed
    assert (claim.name, claim.adopted_at) == ("a1", "")


def test_service_of_docker_stack_keeps_no_anonymous_volume() -> None:
    cluster = Cluster()
    cluster.deploy(volumes="", labels=APP)
    cluster.deployed_by(ENGINE_API)
    cluster.task_has(db="a1")
    assert cluster.claimed() == {}


def test_anonymous_volume_of_lost_node_is_kept_with_a_warning(anonymous: Cluster) -> None:
    anonymous.set_node("n2", state=NodeState.DOWN)
    assert anonymous.places() == ["n1"]
    anonymous.task_has(db="a2")
    assert (anonymous.claimed(), anonymous.outdated()) == ({"n1": ["a2"]}, {"n2": ["a1"]})
    (problem,) = left_behind(anonymous.tables, Facts(now=anonymous.now))
    assert problem.actions[0].command == "shoal volume use a1 --node host-n2"

    anonymous.set_node("n2")
    anonymous.transfer("a1", "", "n2")
    assert anonymous.places() == ["n2"]
    assert (anonymous.claimed(), anonymous.outdated()) == ({"n2": ["a1"]}, {"n1": ["a2"]})


def test_anonymous_volume_is_kept_when_its_path_is_gone(anonymous: Cluster) -> None:
    anonymous.task_has(other="a2")
    assert (anonymous.claimed(), anonymous.outdated()) == ({"n2": ["a2"]}, {"n2": ["a1"]})


def test_host_mount_is_remembered_while_a_service_mounts_it(named: Cluster) -> None:
    named.details("n2", VolumeDetails(host_mounts=("data", "unused")))
    named.settle()
    named.drop("n2")
    named.settle()
    assert known_host_mounts(named.tables) == {"data"}
    named.deploy(volumes="other")
    named.settle()
    assert known_host_mounts(named.tables) == set()
