"""How a restore reconciles a backup with the tasks that nodes run an hour later."""

import pytest
from msgspec.structs import replace

from manager.backup.cluster_restore.node_records import next_incarnation, surviving_managers
from manager.backup.cluster_restore.report import notes
from manager.backup.cluster_restore.restorer import steps
from manager.dispatcher.assignments.builder import DecryptedSecrets, TaskAssignments
from manager.orchestration.scheduler.outdated_copies import outdated_copies
from manager.orchestration.scheduler.volume_nodes import lost_disk
from manager.orchestration.services import job_modes, replicated_mode, rolling_update
from manager.state.view import is_confirmed, is_returning
from manager.store.tables import Tables
from shoal.model.api.volume_transfer import VolumeHold
from shoal.model.assignment import (
    AssignedVolumes,
    Assignments,
    ClaimedVolume,
    ManagerAddress,
    ManagerSet,
    MeshPart,
    OutdatedVolume,
    Stamp,
)
from shoal.model.changes import Decision, Group
from shoal.model.cluster_backups import HostState
from shoal.model.ids import NetworkID, NodeID
from shoal.model.objects import (
    Endpoint,
    ManagerInfo,
    NetworkAttachment,
    Node,
    NodeDescription,
    NodeReport,
    StoredObject,
    Task,
    UserContainer,
    VirtualIP,
)
from shoal.model.replication.records import Phase, ReplicatedVolume, VolumeRecord
from shoal.model.replication.requests import Action, VolumeRequest
from shoal.model.spec.service import Global, ReplicatedJob, ServiceMode, UpdateConfig
from shoal.model.spec.task import Placement
from shoal.model.states import NodeRole, NodeState, TaskState
from shoal.model.volumes.locations import NodeVolumes, VolumeClaim, VolumeReport
from tests.builders import (
    Ids,
    at,
    created,
    make_cluster,
    make_generic,
    make_network,
    make_node,
    make_resources,
    make_service,
    make_spec,
    make_task,
    settle,
    tables,
)
from tests.unit.manager.backup.test_volume_moves import SPEC, cluster, lead

NOW = at(3600)
ME = make_node("m1", role=NodeRole.MANAGER, manager=ManagerInfo())
N1 = make_node("n1", resources=make_resources(generic={"gpu": ("a", "b")}))
LOST = make_node("m3", role=NodeRole.MANAGER, manager=ManagerInfo())


def running(*tasks: Task, node: Node = N1) -> HostState:
    secrets = DecryptedSecrets({}, lambda _: b"")
    sent = (
        TaskAssignments().of(tables(), task, node, secrets, drained=False)[0] for task in tasks
    )
    return HostState(
        stamp=Stamp(incarnation=1, epoch=1, revision=9),
        assignments=Assignments(
            tasks={task.id: task for task in sent}, mesh=MeshPart(subnet=node.subnet)
        ),
        statuses={task.id: task.status for task in tasks},
    )


def restored(*backup: StoredObject, **hosts: HostState) -> Tables:
    objects = (make_cluster(), ME, N1, LOST, *backup)
    states = {ME.id: running(node=ME)} | {NodeID(name): state for name, state in hosts.items()}
    view = tables(*objects)
    survivors = surviving_managers(view, states, {LOST.id})
    for step in steps(tables(*objects), states, survivors, ME.id, ManagerInfo(), 7, NOW):
        settle(view, Decision(groups=(Group(tuple(step(view))),)))
    return view


def wanted(view: Tables) -> list[str]:
    return [task.id for task in view.tasks() if task.wanted]


def test_container_that_restarted_since_the_backup_keeps_its_new_address() -> None:
    network, service = make_network(), make_service()

    def on(address: str) -> tuple[NetworkAttachment, ...]:
        return (NetworkAttachment(network_id=network.id, addresses=(address,)),)

    container = UserContainer(network_id=network.id, container_id="c", container_name="client")
    before = make_task("client", attached=container, networks=on("10.0.0.2/24"))
    before = replace(before, service_id="")
    former_holder = make_task("lost", service, node="m3", networks=on("10.0.0.3/24"))
    now = replace(before, networks=on("10.0.0.3/24"))
    view = restored(network, service, before, former_holder, n1=running(now))
    assert view.task(before.id).networks == now.networks
    assert view.task(former_holder.id) is None


def test_replacement_tasks_are_adopted_without_restart() -> None:
    service = make_service(spec=make_spec(replicas=2, env=("ME={{.Task.Name}}",)))
    before = (make_task("old1", service), make_task("old2", service, slot=2, node="m3"))
    gpu = make_generic("gpu", ("b",))
    now = (
        make_task("new1", service, generic_resources=gpu),
        make_task("new2", service, slot=2),
    )
    view = restored(service, *before, n1=running(*now))
    assert [(task.id, task.generic_resources) for task in view.tasks()] == [
        ("new1", gpu),
        ("new2", ()),
    ]
    for decider in (replicated_mode, rolling_update):
        assert not decider.decide(view, service.id, NOW, Ids()).groups


def test_tasks_of_a_changed_service_follow_its_update_rules() -> None:
    rules = UpdateConfig(parallelism=1, order="start-first")
    service = make_service(spec=make_spec(replicas=3, update=rules))
    later = make_service(spec=make_spec(replicas=3, image="app:2"))
    view = restored(
        service, n1=running(*(make_task(f"t{n}", later, slot=n) for n in (1, 2, 3)))
    )
    assert not replicated_mode.decide(view, service.id, NOW, Ids()).groups
    decision = rolling_update.decide(view, service.id, NOW, Ids())
    assert [task.service_spec for task in created(decision)] == [service.spec]
    assert wanted(settle(view, decision)) == ["new0001", "t1", "t2", "t3"]


def test_replicas_added_after_backup_are_removed_first() -> None:
    old = make_task("old", slot=2)
    assert wanted(restored(make_service(), old, n1=running(make_task("added"), old))) == ["old"]


def test_ip_address_stays_with_the_running_task() -> None:
    network, address = NetworkID("net1"), "10.0.0.5/24"
    attached = (NetworkAttachment(network_id=network, addresses=(address,)),)
    endpoint = Endpoint(virtual_ips=(VirtualIP(network_id=network, addr=address),))
    removed = make_service("s2", make_spec(name="removed"), endpoint=endpoint)
    stale = make_task("stale", removed, node="m3", networks=attached)
    host = running(make_task(networks=attached))
    view = restored(make_network(), make_service(), removed, stale, n1=host)
    assert wanted(view) == ["t1"]
    assert not any(service.endpoint.virtual_ips for service in view.services())


def test_completed_job_is_not_rerun_and_later_run_continues() -> None:
    job = make_service(spec=make_spec(mode=ServiceMode(replicated_job=ReplicatedJob())))
    later = make_task("later", job, job_iteration=0, desired_state=TaskState.COMPLETE)
    done = make_task("done", job, state=TaskState.COMPLETE, job_iteration=0)
    for host, expected in ((running(), []), (running(later), ["later"])):
        view = restored(job, done, n1=host)
        assert wanted(settle(view, job_modes.decide(view, job.id, NOW, Ids()))) == expected


def test_node_joined_after_backup_keeps_subnet_and_tasks() -> None:
    new = make_node("n9", subnet=LOST.subnet)
    view = restored(make_service(), n9=running(make_task(node="n9"), node=new))
    assert [node.id for node in view.nodes() if node.subnet == LOST.subnet] == ["n9"]
    assert [node.id for node in view.nodes() if node.state is not NodeState.READY] == ["m3"]
    assert wanted(view) == ["t1"]


def test_volume_claim_points_to_data_never_to_empty_new_host() -> None:
    claim = VolumeClaim(
        id="volume-claim/db/1.data",
        service="db",
        slot=1,
        volume="data",
        node_id=ME.id,
        hostname="m1",
        task_created_at=at(0),
    )
    has_it = replace(running(node=LOST), volumes=("data",))
    for claimed, host in ((ME.id, lost_disk(ME.id)), (N1.id, LOST.id)):
        view = restored(replace(claim, node_id=claimed), n1=running(), m3=has_it)
        assert [stored.node_id for stored in view.all_keyed(VolumeClaim)] == [host]


def test_incarnation_increases_even_if_clock_goes_back() -> None:
    first = next_incarnation(make_cluster(), {}, at(10))
    assert next_incarnation(make_cluster(), {}, at(11)) > first > 1
    host = replace(running(), stamp=Stamp(incarnation=first, epoch=0, revision=0))
    assert next_incarnation(make_cluster(), {N1.id: host}, at(0)) > first


@pytest.mark.parametrize("mode", [make_spec().mode, ServiceMode(global_=Global())])
@pytest.mark.parametrize(
    ("node", "constraint"),
    [
        (LOST, "node.role==manager"),
        (make_node("n1", labels={"disk": "ssd"}), "node.labels.disk==ssd"),
        (make_node("n9", labels={"disk": "ssd"}), "node.labels.disk==ssd"),
    ],
)
def test_task_survives_role_or_label_lost_in_restore(
    node: Node, constraint: str, mode: ServiceMode
) -> None:
    placement = Placement(constraints=(constraint, "node.id!=m1"))
    service = make_service(spec=make_spec(mode=mode, placement=placement))
    task = make_task("t1", service, node=node.id, slot=int(mode.global_ is None))
    view = restored(service, **{str(node.id): running(task, node=node)})
    without = view.node(node.id)
    assert without is not None
    # Once the operator restores the role or label, the constraint applies again.
    for state, runs in ((without, True), (node, True), (without, False)):
        view.put(state)
        lead(view, 3600)
        assert ("t1" in wanted(view)) is runs


def test_drain_ended_after_backup_is_not_restored() -> None:
    drained = make_node("n1", availability="drain")
    view = restored(make_service(), drained, n1=running(make_task()))
    assert lead(view, 3600) == ["n1"]


def test_volume_copy_in_progress_at_backup_stops_no_task() -> None:
    service = make_service(spec=SPEC)
    hold = VolumeHold(id="volume-hold/h", volumes=("data",), source=N1.id, until=at(3610))
    view = restored(service, hold, n1=running(make_task("t1", service)))
    assert lead(view, 3600) == ["n1"]


def test_restore_replays_no_request_and_names_unconfirmed_replicated_volumes() -> None:
    nodes = (ME.id, N1.id)
    record = VolumeRecord(
        name="data",
        uid="u1",
        epoch=3,
        phase=Phase.REPLICATED,
        primary=ME.id,
        copies=nodes,
        current=nodes,
    )
    volume = ReplicatedVolume(id=ReplicatedVolume.id_for("data"), record=record, incarnation=1)
    request = VolumeRequest(id=VolumeRequest.id_for("data"), action=Action.REMOVE, uid="u1")
    claim = VolumeClaim(
        id=VolumeClaim.id_for("web/1.data"),
        service="web",
        slot=1,
        volume="data",
        node_id=ME.id,
        hostname="m1",
        task_created_at=NOW,
    )
    states = {ME.id: running(node=ME), N1.id: replace(running(), volumes=("data",))}
    view = restored(make_service(), volume, request, claim, **states)
    assert not view.all_keyed(VolumeRequest)
    assert not is_confirmed(view, volume)
    (note,) = (note for note in notes(view, view, ME.id, states, {}) if "data" in note)
    assert "shoal volume promote" in note


def test_service_waits_for_volume_missing_from_its_node() -> None:
    stale = NodeVolumes(id="node-volumes/n1", report=VolumeReport(local=("data",)))
    claims = cluster().all_keyed(VolumeClaim)
    view = restored(make_service(spec=SPEC), stale, *claims, n1=running())
    assert lead(view, 3600) == [None]


def test_outdated_copy_on_backed_up_node_is_not_used() -> None:
    mark = OutdatedVolume(name="data", service=SPEC.name, moved_to="gone")
    view = restored(
        make_service(spec=SPEC),
        *cluster().all_keyed(VolumeClaim),
        n1=replace(running(), outdated_volumes=(mark,)),
    )
    assert lead(view, 3600) == [None]
    assert list(outdated_copies(view)) == [("n1", "data")]


@pytest.mark.parametrize("answers", [True, False])
def test_claim_follows_volume_move_made_after_backup(answers: bool) -> None:
    claimed = AssignedVolumes(claimed=(ClaimedVolume(name="data", service=SPEC.name, slot=1),))
    old = replace(running(), assignments=Assignments(volumes=claimed), volumes=("data",))
    new = replace(
        old,
        stamp=replace(old.stamp, revision=20),
        report=NodeReport(description=NodeDescription(hostname="m3")),
    )
    hosts = {"m3": new, "n1": old} if answers else {"m3": new}
    view = restored(make_service(spec=SPEC), *cluster().all_keyed(VolumeClaim), **hosts)
    assert [claim.node_id for claim in view.all_keyed(VolumeClaim)] == ["m3"]
    assert list(outdated_copies(view)) == [("n1", "data")]


def naming(*managers: str) -> HostState:
    listed = tuple(ManagerAddress(node_id=NodeID(name), address=name) for name in managers)
    return replace(running(), assignments=Assignments(managers=ManagerSet(managers=listed)))


@pytest.mark.parametrize(
    ("lists", "certified", "survivors"),
    [
        pytest.param({"m3": "m3", "n1": "m3"}, "m3", "m3", id="as in the backup"),
        pytest.param({"m3": "m3", "m1": ""}, "m3", "m3", id="the only host left"),
        pytest.param({"m3": "n1", "n1": "n1"}, "n1", "n1", id="promoted since"),
        pytest.param({"m3": "m3", "n1": "m1"}, "m3", "", id="denies its demotion"),
        pytest.param({"n1": "n1", "n2": "n1"}, "", "", id="workers that agree to lie"),
        pytest.param({"n1": "n1"}, "n1", "", id="nobody vouches for it"),
        pytest.param({"n1": "m3"}, "m3", "", id="does not answer"),
    ],
)
def test_node_stays_manager_only_if_independently_confirmed(
    lists: dict[str, str], certified: str, survivors: str
) -> None:
    states = {NodeID(host): naming(*listed.split()) for host, listed in lists.items()}
    found = surviving_managers(tables(ME, N1, LOST), states, {NodeID(certified)})
    assert sorted(found) == survivors.split()


def test_returning_manager_gets_no_worker_only_task() -> None:
    placement = Placement(constraints=("node.role==worker",))
    service = make_service(
        spec=make_spec(mode=ServiceMode(global_=Global()), placement=placement)
    )
    view = restored(service, m3=naming("m3"), n1=naming("m3"))
    assert [node.id for node in view.nodes() if is_returning(node)] == ["m3"]
    assert lead(view, 3600) == ["n1"]
