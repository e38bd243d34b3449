"""Import plans for two Swarm nodes, `a` and `b`, and their Shoal successors."""

from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from shoal.cli.migrate.findings import notes, obstacles
from shoal.cli.migrate.groups import Group, groups_of
from shoal.cli.migrate.inventory import (
    Inventory,
    Node,
    Service,
    Task,
    container_of,
    placement_of,
)
from shoal.cli.migrate.progress import LABEL, NOWHERE, Phase, Progress, started, stopped
from shoal.cli.migrate.rollback import data_constraints, extra_copies, finished_in_shoal
from shoal.cli.migrate.room import node_comparison
from shoal.cli.migrate.survey import Container, Engine, MountPoint, Survey, Volume, successors
from shoal.model.api.volume_transfer import VolumeUse
from shoal.model.defaults import job_schedule
from shoal.model.errors import InvalidArgument, NotFound
from shoal.model.mesh import MeshPeer
from shoal.model.spec.service import (
    EndpointSpec,
    Global,
    PortConfig,
    ReplicatedJob,
    ServiceMode,
    ServiceSpec,
)
from shoal.model.spec.task import RestartPolicy
from shoal.model.volumes.room import DiskRoom, Fit

WEB = PortConfig(protocol="tcp", target_port=80, published_port=30000)


def nodes(*names: str) -> dict[str, Node]:
    return {
        f"id-{name}": msgspec.convert(
            {
                "ID": f"id-{name}",
                "Description": {"Hostname": name},
                "Status": {"State": "ready", "Addr": name},
            },
            Node,
        )
        for name in names
    }


def service(
    name: str, *networks: str, volume: str = "", rule: str = "", size: int = 1
) -> Service:
    mounts = [{"Type": "volume", "Source": volume, "Target": "/data"}] if volume else []
    template = {
        "ContainerSpec": {"Image": "shop", "Mounts": mounts},
        "Networks": [{"Target": network} for network in networks],
        "Placement": {"Constraints": [rule] if rule else []},
    }
    spec = {"Name": name, "TaskTemplate": template, "Mode": {"Replicated": {"Replicas": size}}}
    return msgspec.convert(
        {"ID": name, "Spec": {**spec, "EndpointSpec": {"Mode": "vip"}}}, Service
    )


def task(host: str, slot: int = 1, state: str = "running") -> Task:
    status = {"State": state, "ContainerStatus": {"ContainerID": "c"}}
    fields = {"NodeID": f"id-{host}", "Slot": slot, "DesiredState": state, "Status": status}
    return msgspec.convert({"ID": "t", **fields}, Task)


def survey_of(*services: Service, tasks: tuple[Task, ...] = (task("a"),)) -> Survey:
    swarm = Inventory(
        services={member.name: member for member in services},
        tasks={member.id: list(tasks) for member in services},
        nodes=nodes("a", "b"),
    )
    shoal = Inventory(nodes=nodes("x", "y"))
    engine = Engine(volumes={name: Volume(name=name) for name in ("data", "v1", "v2", "va")})
    return Survey(
        swarm=swarm,
        shoal=shoal,
        engines=dict.fromkeys(swarm.nodes, engine),
        successors=successors(swarm, shoal, {"a": "x", "b": "y"}),
    )


def only_group(survey: Survey) -> Group:
    [group] = groups_of(survey, [])
    return group


def problems(survey: Survey) -> str:
    return "\n".join(obstacles(survey, only_group(survey)))


def after(survey: Survey, *phases: Phase) -> Survey:
    """Return what the next command sees: stopped services without tasks."""
    services = []
    for member, phase in zip(only_group(survey).members, phases, strict=True):
        raw = stopped(msgspec.to_builtins(member.old.spec), member.progress.at(phase))
        services.append(Service(id=member.old.id, spec=msgspec.convert(raw, ServiceSpec)))
    return survey_of(*services, tasks=())


def test_shared_networks_and_volumes_group_services_transitively() -> None:
    survey = survey_of(
        *(service("db", "back", volume="data"), service("proxy", "front")),
        *(service("web", "front", "back"), service("dump", volume="data")),
        *(service("one", "host"), service("two", "host")),
    )
    shop = ["db", "dump", "proxy", "web"]
    assert [group.names for group in groups_of(survey, [])] == [shop, ["one"], ["two"]]
    assert [group.names for group in groups_of(survey, ["dump"])] == [shop]
    with pytest.raises(NotFound, match="no service or stack dunp"):
        groups_of(survey, ["dunp"])


def test_stale_volume_on_a_former_node_is_not_copied() -> None:
    survey = survey_of(
        service("db", volume="data"), tasks=(task("a", 1, "shutdown"), task("b"))
    )
    assert [(v.node, v.new_node) for v in only_group(survey).uncopied] == [("id-b", "id-y")]
    assert not problems(survey)


def test_service_without_tasks_copies_volumes_of_all_former_slots() -> None:
    survey = survey_of(service("db", volume="v{{.Task.Slot}}", size=0), tasks=())
    assert {volume.name for volume in only_group(survey).uncopied} == {"v1", "v2"}


@pytest.mark.parametrize(
    ("rule", "new"),
    [("node.id == id-a", "node.id==id-x"), ("node.hostname!=B", "node.hostname!=y")],
)
def test_constraints_and_volume_names_use_the_new_node(rule: str, new: str) -> None:
    group = only_group(survey_of(service("db", volume="v{{.Node.Hostname}}", rule=rule)))
    assert placement_of(group.members[0].spec).constraints == (new,)
    assert [(volume.name, volume.new_name) for volume in group.uncopied] == [("va", "vx")]


def test_host_of_a_mesh_is_matched_by_an_address_that_only_it_has() -> None:
    swarm, shoal = nodes("203.0.113.1", "192.168.1.5"), nodes("x", "y")
    peers = [
        MeshPeer(address=name, public_key=name, node_id=f"id-{name}", own_addresses=own)
        for name, own in (("x", ("192.168.1.5",)), ("y", ("192.168.1.5", "203.0.113.1")))
    ]
    found = successors(Inventory(nodes=swarm), Inventory(nodes=shoal), {}, peers)
    assert found == {"id-203.0.113.1": shoal["id-y"]}


def test_unknown_target_node_is_rejected() -> None:
    with pytest.raises(InvalidArgument, match="Shoal has no node z, only x"):
        successors(Inventory(nodes=nodes("a")), Inventory(nodes=nodes("x")), {"a": "z"})


def test_nfs_volume_is_remounted_instead_of_copied() -> None:
    options = {"type": "nfs", "device": ":/srv"}
    engine = Engine(volumes={"data": Volume(name="data", options=options)})
    survey = replace(survey_of(service("db", volume="data")), engines={"id-a": engine})
    group = only_group(survey)
    [mount] = msgspec.to_builtins(container_of(group.members[0].spec).mounts)
    assert mount["VolumeOptions"]["DriverConfig"]["Options"] == options
    assert not group.uncopied
    assert "is not copied" in next(notes(survey, group))
    assert "lacks the driver and options of volume data" in "".join(notes(survey, group))


def test_plan_reports_obstacles_that_would_lose_data() -> None:
    db = service("db", volume="data", size=2)
    both = survey_of(db, tasks=(task("a"), task("b", 2)))
    one_host = dict.fromkeys(both.successors, both.successors["id-a"])
    writer = Container(id="cron", state="running", mounts=(MountPoint(name="data"),))
    busy = {"id-a": replace(both.engines["id-a"], containers=[writer])}
    for survey, sentence in (
        (replace(both, successors=one_host), "would be copied to the same node"),
        (replace(both, successors={}), "has no node in Shoal"),
        (replace(both, engines={}), "add --from ssh://root@b"),
        (replace(both, engines=busy), "container cron uses volume data on a"),
        (replace(both, shoal=replace(both.shoal, services={"db": db})), "with that name"),
        (survey_of(service("db", volume="data", rule="node.role==manager")), "does not meet"),
        (
            survey_of(service("db", volume="v{{.Task.Slot}}"), tasks=(task("a", 2),)),
            "no slot 2",
        ),
    ):
        assert sentence in problems(survey)


def test_auto_assigned_swarm_port_is_kept_and_must_be_free() -> None:
    web, open_port = service("web"), EndpointSpec(ports=(WEB,))
    spec = replace(
        web.spec, endpoint_spec=EndpointSpec(ports=(replace(WEB, published_port=0),))
    )
    survey = survey_of(replace(web, spec=spec, endpoint=open_port))
    assert only_group(after(survey, Phase.STOPPED)).members[0].spec.endpoint_spec == open_port
    shoal = replace(survey.shoal, services={"x": replace(service("x"), endpoint=open_port)})
    assert "service x publishes port 30000/tcp" in problems(replace(survey, shoal=shoal))


def test_rerun_copies_volumes_again_only_before_shoal_may_have_written() -> None:
    survey = survey_of(service("db", volume="data", size=3), service("dump", volume="data"))
    first, again = only_group(survey), only_group(after(survey, Phase.STOPPED, Phase.STOPPED))
    assert again.uncopied == first.uncopied != []
    assert [member.spec for member in again.members] == [
        member.spec for member in first.members
    ]
    for phase in (Phase.COPIED, Phase.MOVED, Phase.RETURNING):
        assert not only_group(after(survey, phase, Phase.STOPPED)).uncopied


def test_unfinished_return_to_swarm_marks_data_as_overwritten() -> None:
    progress = Progress().at(Phase.RETURNING).at(Phase.MOVED)
    assert progress.is_overwritten
    assert not progress.at(Phase.STOPPED).is_overwritten


def test_start_undoes_stop_and_keeps_unknown_fields() -> None:
    spec: dict[str, Any] = {
        "Labels": {},
        "Mode": {"Global": {}},
        "TaskTemplate": {"Newer": 1, "Placement": {"Constraints": ["node.role==worker"]}},
        "EndpointSpec": {"Ports": [msgspec.to_builtins(WEB)]},
    }
    progress = Progress(ports=(WEB,))
    halted = stopped(stopped(spec, progress), progress)
    assert halted["TaskTemplate"]["Placement"]["Constraints"] == ["node.role==worker", NOWHERE]
    assert (halted["EndpointSpec"]["Ports"], list(halted["Labels"])) == ([], [LABEL])
    assert started(halted, progress, []) == spec


@pytest.mark.parametrize(("rule", "added"), [("", ["node.id==id-a"]), ("node.hostname==a", [])])
def test_return_to_swarm_constrains_service_to_its_volume_node(
    rule: str, added: list[str]
) -> None:
    survey = after(survey_of(service("db", volume="data", rule=rule)), Phase.MOVED)
    assert data_constraints(survey, only_group(survey).members[0]) == added


def test_per_slot_volumes_are_copied_to_all_swarm_nodes() -> None:
    survey = survey_of(
        service("db", volume="v{{.Task.Slot}}", size=2), tasks=(task("a"), task("b", 2))
    )
    copies = extra_copies(only_group(after(survey, Phase.MOVED)))
    assert [(copy.name, host) for copy, host in copies] == [("v1", "id-b"), ("v2", "id-a")]


def with_job(volume: str, state: str = "complete") -> Survey:
    """Return a database on `a`, and a job that last ran on `b`."""
    job = service("job", volume=volume)
    job = replace(job, spec=replace(job.spec, mode=ServiceMode(replicated_job=ReplicatedJob())))
    survey = survey_of(service("db", volume="data"), job)
    run = replace(task("b", 0, state), desired_state="complete")
    return replace(survey, swarm=replace(survey.swarm, tasks={"db": [task("a")], "job": [run]}))


def test_job_volume_is_copied_unless_a_service_has_the_same_name() -> None:
    for volume, host in (("v1", "id-b"), ("data", "id-a")):
        [group] = groups_of(with_job(volume), ["job"])
        assert [(copy.name, copy.node) for copy in group.uncopied] == [(volume, host)]


@pytest.mark.parametrize("state", ["pending", "running", "complete", "failed"])
def test_unfinished_job_blocks_its_group(state: str) -> None:
    said = "job job has not finished in the Swarm: wait for it, or remove it"
    assert problems(with_job("data", state)) == (said if state.endswith("ing") else "")


def seed(condition: str, size: int = 1, ports: tuple[PortConfig, ...] = ()) -> Service:
    found = service("seed", volume="data", size=size)
    policy = RestartPolicy(condition=condition)
    template = replace(found.spec.task_template, restart_policy=policy)
    endpoint = EndpointSpec(ports=ports)
    return replace(
        found, spec=replace(found.spec, task_template=template, endpoint_spec=endpoint)
    )


def ended(state: str, slot: int = 1) -> Task:
    return replace(task("a", slot, state), desired_state="shutdown")


@pytest.mark.parametrize(
    ("condition", "states", "stays_ended"),
    [
        ("none", ["complete"], True),
        ("none", ["failed"], True),
        ("on-failure", ["failed", "complete"], True),
        ("on-failure", ["complete", "failed"], False),
        ("any", ["complete"], False),
        ("none", [], False),
    ],
)
def test_service_that_the_swarm_leaves_ended_becomes_a_job_that_does_not_run(
    condition: str, states: list[str], *, stays_ended: bool
) -> None:
    [member] = only_group(survey_of(seed(condition), tasks=tuple(map(ended, states)))).members
    assert (job_schedule(member.spec) == "@update") is stays_ended


@pytest.mark.parametrize("state", ["complete", "failed", "shutdown"])
def test_plan_names_an_ended_service_whose_work_is_not_finished(state: str) -> None:
    survey = survey_of(seed("none"), tasks=(ended(state),))
    said = "".join(notes(survey, only_group(survey)))
    assert ("has not completed in the Swarm" in said) is (state != "complete")


def test_plan_names_each_service_that_may_run_a_second_time() -> None:
    for survey in (
        survey_of(seed("none")),
        survey_of(seed("on-failure", 2), tasks=(ended("complete"), task("a", 2))),
        survey_of(seed("none", ports=(WEB,)), tasks=(ended("complete"),)),
    ):
        assert "starts again in Shoal" in "".join(notes(survey, only_group(survey)))
    idle = survey_of(seed("none", 0), tasks=(ended("complete"),))
    assert only_group(idle).members[0].spec.mode.replicated.replicas == 0
    assert not list(notes(idle, only_group(idle)))


@pytest.mark.parametrize(
    ("state", "discard", "finished"),
    [("complete", False, {"seed"}), ("complete", True, set()), ("failed", False, set())],
)
def test_service_that_has_finished_in_shoal_stays_stopped_on_the_way_back(
    state: str, finished: set[str], *, discard: bool
) -> None:
    moved = after(survey_of(seed("none")), Phase.MOVED)
    shoal = replace(
        moved.shoal, services={"seed": seed("none")}, tasks={"seed": [ended(state)]}
    )
    survey = replace(moved, shoal=shoal)
    assert finished_in_shoal(survey, only_group(survey), discard=discard) == finished


def test_plan_names_a_constraint_that_the_stack_file_must_follow() -> None:
    survey = survey_of(service("db", rule="node.hostname==a"))
    assert "node.hostname==a becomes node.hostname==x" in next(
        notes(survey, only_group(survey))
    )


@pytest.mark.parametrize(
    ("sizes", "has_files", "fit"),
    [
        ([40, 50], False, Fit.LIKELY),
        ([60, 50], False, Fit.IMPOSSIBLE),
        ([60, 50], True, Fit.DOUBTFUL),
        ([101, 1], True, Fit.IMPOSSIBLE),
        ([40], False, Fit.UNKNOWN),
    ],
)
def test_volumes_of_a_node_are_compared_with_its_disk_together(
    sizes: list[int], fit: Fit, *, has_files: bool
) -> None:
    survey = survey_of(service("db", volume="v{{.Task.Slot}}", size=0), tasks=())
    copies = [copy for copy in only_group(survey).uncopied if copy.node == "id-a"]
    uses = dict.fromkeys(copies, VolumeUse(has_files=has_files, room=DiskRoom(free=100)))
    assert node_comparison("x", uses, dict(zip(copies, sizes, strict=False))).fit is fit


def test_global_service_that_was_left_finished_does_not_run_at_the_next_import() -> None:
    left = service("seed", rule=NOWHERE)
    left = replace(left, spec=replace(left.spec, mode=ServiceMode(global_=Global())))
    [member] = only_group(survey_of(left, tasks=())).members
    assert job_schedule(member.spec) == "@update"
