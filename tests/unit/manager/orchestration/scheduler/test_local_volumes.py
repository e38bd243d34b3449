"""Tasks stay with their local volumes; all of the leader's deciders take part."""

from typing import Any

import pytest
from msgspec.structs import replace

from manager.orchestration.scheduler.volume_nodes import lost_disk
from manager.state.serving import awaits_successor
from shoal.model.container import DriverConfig, Mount, VolumeOptions
from shoal.model.ids import NodeID
from shoal.model.nodes.plugins import SHARED, VOLUME, Entry
from shoal.model.objects import Task
from shoal.model.shoal_labels import ABANDON_VOLUMES, PIN_VOLUMES, REBALANCE, SHARE_VOLUMES
from shoal.model.spec.service import Global, ServiceMode, UpdateConfig
from shoal.model.spec.task import Placement
from shoal.model.states import NodeState, TaskState
from shoal.model.volumes.local_volumes import local_volumes, volume_warnings
from shoal.model.volumes.locations import NodeVolumes, VolumeClaim, VolumeReport
from tests.builders import (
    make_cluster,
    make_node,
    make_service,
    make_spec,
    make_task,
    with_plugins,
)
from tests.properties.world import World

START_FIRST = UpdateConfig(order="start-first")


def mounts(*names: str) -> tuple[Mount, ...]:
    return tuple(Mount(type="volume", source=name, target=f"/{name}") for name in names)


def on(node: str) -> Placement:
    return Placement(constraints=(f"node.labels.is=={node}",))


class Hosts(World):
    """The nodes n1, n2 and n3."""

    def __init__(self) -> None:
        super().__init__()
        self.put(make_cluster())
        for name in ("n1", "n2", "n3"):
            self.set_node(name)

    def set_node(self, name: str, **more: Any) -> None:
        self.put(make_node(name, labels={"is": name}, **more))

    def reports(self, node: str, **volumes: tuple[str, ...]) -> None:
        self.put(NodeVolumes(id=NodeVolumes.id_for(node), report=VolumeReport(**volumes)))

    def deploy(self, name: str = "db", volumes: str = "data", **more: Any) -> None:
        spec = make_spec(name=name, mounts=mounts(*volumes.split()), **more)
        old = self.tables.service_named(name)
        self.wait(1)
        if old is None:
            self.put(make_service(self.ids.new(), spec))
        else:
            version = old.spec_version + 1
            self.put(replace(old, spec=spec, spec_version=version, update_status=None))

    def remove(self, name: str = "db") -> None:
        service = self.tables.service_named(name)
        assert service is not None
        self.drop(service.id)

    def wanted(self, name: str = "db") -> list[Task]:
        tasks = (t for t in self.tables.tasks() if t.wanted and t.service_spec.name == name)
        placed = (task for task in tasks if not awaits_successor(self.tables, task))
        return sorted(placed, key=lambda task: task.slot)

    def places(self, name: str = "db") -> list[str]:
        """Settle, then return each slot's node or the reason why it is pending."""
        self.wait(1)
        self.settle()
        return [task.node_id or task.status.err for task in self.wanted(name)]


@pytest.fixture
def hosts() -> Hosts:
    """With the service `db`, whose volume `data` is on n2."""
    made = Hosts()
    made.deploy(placement=on("n2"))
    made.settle()
    made.deploy(image="app:2")
    assert made.places() == ["n2"]
    return made


@pytest.mark.parametrize(
    ("change", "why"),
    [
        (
            {"availability": "drain"},
            "drained); to move the data: shoal volume move data --node host-n2 --to NODE",
        ),
        (
            {"state": NodeState.DOWN},
            "down); bring the node back, or restore a backup: shoal volume restore data FILE",
        ),
    ],
)
def test_task_waits_for_the_node_with_its_volume(
    hosts: Hosts, change: dict[str, Any], why: str
) -> None:
    hosts.set_node("n2", **change)
    assert hosts.places()[0] == (
        f"waits for volume data on host-n2 (node is {why}; last resort, to start with an empty"
        " volume and without the data on host-n2:"
        " docker service update --label-add shoal.volumes.abandon=host-n2 db"
    )
    hosts.set_node("n2")
    assert hosts.places() == ["n2"]


def test_abandon_label_lets_task_leave_one_unavailable_node(hosts: Hosts) -> None:
    hosts.deploy(labels={ABANDON_VOLUMES: "other, HOST-n2"})
    assert hosts.places() == ["n2"]
    hosts.reports("n3", local=("data",))  # the operator has copied it there
    hosts.set_node("n2", availability="drain")
    assert hosts.places() == ["n3"]
    hosts.set_node("n2")
    hosts.set_node("n3", availability="drain")
    assert "on host-n3 (node is drained)" in hosts.places()[0]


def test_task_waits_for_removed_node_and_follows_it_on_rejoin(hosts: Hosts) -> None:
    node = hosts.tables.node(NodeID("n2"))
    assert node is not None
    hosts.drop("n2")
    assert "on host-n2 (node was removed)" in hosts.places()[0]
    hosts.put(replace(node, id=NodeID("n4")))
    assert "removed" in hosts.places()[0]
    hosts.reports("n4", local=("data",))
    assert hosts.places() == ["n4"]


def test_new_constraint_does_not_move_task_without_abandon_label(hosts: Hosts) -> None:
    hosts.deploy(placement=on("n1"))
    kept, waiting = hosts.places()
    assert kept == "n2"
    assert "host-n2 (constraint node.labels.is==n1)" in waiting
    hosts.deploy(placement=on("n1"), labels={ABANDON_VOLUMES: "n2"})
    assert hosts.places() == ["n1"]


def test_unpinned_task_moves_off_drained_node(hosts: Hosts) -> None:
    hosts.set_node("n2", availability="drain")
    hosts.settle()
    hosts.deploy(image="app:2", labels={PIN_VOLUMES: "False"})
    assert hosts.places() == ["n1"]


def test_tasks_sharing_a_volume_stay_together_despite_rebalance(hosts: Hosts) -> None:
    hosts.deploy(replicas=3, labels={REBALANCE: "true", SHARE_VOLUMES: "true"})
    hosts.deploy("backup")
    hosts.deploy("new", "other", replicas=2, labels={SHARE_VOLUMES: "true"})
    hosts.deploy("twin", "other")
    assert hosts.places() + hosts.places("backup") == ["n2"] * 4
    assert hosts.places("new") + hosts.places("twin") == ["n1"] * 3


def test_service_constrained_to_another_node_gets_own_volume(hosts: Hosts) -> None:
    hosts.deploy("second", placement=on("n3"))
    assert hosts.places("second") == ["n3"]


@pytest.mark.parametrize(
    ("volume", "placement"),
    [
        ("v-{{.Task.Slot}}", None),
        ("v-{{.Node.Hostname}}", None),
        ("v", None),
        ("v", Placement(max_replicas=1)),
    ],
)
def test_replicas_with_own_volumes_stay_on_their_nodes(
    volume: str, placement: Placement | None
) -> None:
    hosts = Hosts()
    hosts.deploy(volumes=volume, replicas=2, placement=placement)
    assert hosts.places() == ["n1", "n2"]
    hosts.deploy(volumes=volume, replicas=0, placement=placement)
    assert hosts.places() == []
    hosts.set_node("n1", availability="drain")
    hosts.deploy(volumes=volume, replicas=3, placement=placement)
    first, *others = hosts.places()
    assert "on host-n1 (node is drained)" in first
    assert others == ["n2", "n3"]


def test_volumes_of_one_service_are_created_on_one_node() -> None:
    hosts = Hosts()
    for name, volumes in (("one", "a"), ("two", "b"), ("both", "a b")):
        hosts.deploy(name, volumes)
    assert hosts.places("one") == hosts.places("two") == hosts.places("both") == ["n1"]
    hosts.reports("n3", local=("c",))
    hosts.deploy("split", "a c")
    assert (
        "no host has all its volumes (a on host-n1, c on host-n3)" in hosts.places("split")[0]
    )


def test_recreated_service_waits_for_old_task_to_release_volume(hosts: Hosts) -> None:
    [old] = hosts.wanted()
    hosts.remove()
    hosts.deploy()
    hosts.decide()
    assert hosts.wanted()[0].status.err == f"waits for task {old.id} to stop using volume data"
    assert hosts.places() == ["n2"]


def test_claim_is_deleted_when_service_and_volume_are_gone(hosts: Hosts) -> None:
    hosts.reports("n2", local=("data",))
    hosts.remove()
    hosts.settle()
    assert len(hosts.tables.all_keyed(VolumeClaim)) == 1
    hosts.reports("n2")
    hosts.settle()
    assert not hosts.tables.all_keyed(VolumeClaim)


def test_network_volume_does_not_pin_task(hosts: Hosts) -> None:
    hosts.reports("n2", other=("data",))
    hosts.set_node("n2", availability="drain")
    assert hosts.places() == ["n1"]


def test_tasks_from_older_version_keep_their_last_nodes() -> None:
    hosts = Hosts()
    service = make_service(spec=make_spec(name="db", replicas=2, mounts=mounts("data")))
    hosts.put(service)
    ended: dict[str, Any] = {"node": "n1", "desired_state": TaskState.SHUTDOWN}
    hosts.put(make_task("a", service, state=TaskState.FAILED, created=-3, **ended))
    hosts.put(make_task("b", service, node="n3", created=-2))
    hosts.put(make_task("c", service, state=TaskState.REJECTED, created=-1, **ended))
    hosts.put(make_task("d", service, node="n2", slot=2))
    hosts.deploy(replicas=2, image="app:2")
    assert hosts.places() == ["n3", "n2"]


@pytest.mark.parametrize("mode", [None, ServiceMode(global_=Global())])
def test_service_with_local_volume_always_updates_stop_first(mode: ServiceMode | None) -> None:
    hosts = Hosts()
    hosts.deploy(mode=mode)
    before = hosts.places()
    hosts.deploy(mode=mode, image="app:2", update=START_FIRST)
    hosts.decide()
    new = (task for task in hosts.wanted() if task.spec_version == 2)
    assert {task.desired_state for task in new} == {TaskState.READY}
    assert hosts.places() == before
    [warning] = volume_warnings(hosts.wanted()[0].service_spec)
    assert "start-first has no effect" in warning


@pytest.mark.parametrize(
    ("source", "driver", "kind", "is_local"),
    [
        ("v", "local", "ext4", True),
        ("v", "", "none", True),
        *(("v", "local", kind, False) for kind in ("NFS", "cifs", "tmpfs", "fuse.sshfs")),
        ("v", "rexray", "", False),
        ("", "", "", False),
        ("v-{{ .Task.ID }}", "", "", False),
        ("Jobs.Task.Names", "", "", True),
    ],
)
def test_volume_is_local_depending_on_driver_type_and_name(
    source: str, driver: str, kind: str, is_local: bool
) -> None:
    options = VolumeOptions(driver_config=DriverConfig(name=driver, options={"type": kind}))
    mount = Mount(type="volume", source=source, target="/v", volume_options=options)
    assert local_volumes(make_spec(mounts=(mount,))) == ((source,) if is_local else ())


@pytest.mark.parametrize(
    ("driver", "notes", "place"),
    [
        ("disks", (), "waits for volume data on host-n2"),
        ("disks", ((SHARED, "disks:latest"),), "n3"),
        ("rclone/docker-volume-rclone", (), "n3"),
    ],
)
def test_plugin_scope_decides_whether_volume_pins_task(
    driver: str, notes: tuple[Entry, ...], place: str
) -> None:
    hosts, entries = Hosts(), ((VOLUME, f"{driver}:latest"), *notes)
    options = VolumeOptions(driver_config=DriverConfig(name=driver))
    mount = replace(mounts("data")[0], volume_options=options)
    hosts.put(make_service(hosts.ids.new(), make_spec(name="db", mounts=(mount,))))
    assert hosts.places() == [f"no suitable node (3 of 3: missing plugin {driver})"]
    hosts.put(with_plugins(make_node("n2"), *entries))
    assert hosts.places() == ["n2"]
    hosts.put(with_plugins(make_node("n3"), *entries))
    hosts.put(with_plugins(make_node("n2", availability="drain"), *entries))
    assert hosts.places()[0].startswith(place)


def test_volume_that_a_restored_cluster_misses_blames_no_removed_node(hosts: Hosts) -> None:
    (claim,) = hosts.tables.all_keyed(VolumeClaim)
    hosts.reports("n2")
    hosts.put(replace(claim, node_id=lost_disk(claim.node_id)))
    hosts.deploy(image="other")
    hosts.set_node("n2", state=NodeState.DOWN)
    hosts.set_node("n2")
    kept, place = hosts.places()
    assert kept == "n2"
    assert "on host-n2 (the volume is missing there); restore a backup: shoal volume" in place
    assert "bring the node back" not in place
    hosts.drop("n2")
    assert "on host-n2 (node was removed)" in " ".join(hosts.places())
