"""Which tasks of a down node keep their requests, and that every kind of route follows."""

import pytest
from msgspec.structs import replace

from manager.dispatcher.assignments.kept_backends import KeptBackends
from manager.dispatcher.assignments.network_assignments import NetworkAssignments
from manager.state.app_policies.unattended_tasks import keeps_requests
from manager.state.serving import gets_requests
from shoal.model.apps.versions import SHOAL_DEPLOY, AppVersion
from shoal.model.changes import Event
from shoal.model.container import Mount
from shoal.model.objects import NetworkAttachment
from shoal.model.replication.records import Phase, ReplicatedVolume, VolumeRecord
from shoal.model.shutdowns import NodeShutdown
from shoal.model.states import NodeState, TaskState
from tests.builders import (
    at,
    make_cluster,
    make_network,
    make_node,
    make_service,
    make_task,
    tables,
)
from tests.unit.manager.ingress.apps import Apps, labelled
from tests.unit.manager.monitoring.problems.test_diagnosis import problems

DEPLOYED = AppVersion(id=AppVersion.id_for("blog/1"), app="blog", number=1, source=SHOAL_DEPLOY)
DATA = (Mount(type="volume", source="blog_data", target="/data"),)
SERVICE = make_service("blog_web", labelled("blog_web", "blog.test:80", mounts=DATA))
NODE = make_node("n2", state=NodeState.DOWN, lost_since=at(1), answered_at=at(14))
ON_NETWORK = (NetworkAttachment(network_id="net1", addresses=("10.0.1.5/24",)),)
TASK = make_task("old", SERVICE, node="n2", addresses=("10.128.1.2",), networks=ON_NETWORK)
SUCCESSOR = make_task("new", SERVICE, node=None, state=TaskState.PENDING)
SCENE = (make_node("n1"), NODE, DEPLOYED, SERVICE, TASK, SUCCESSOR)
RECORD = VolumeRecord(
    name="blog_data",
    uid="u",
    epoch=1,
    phase=Phase.REPLICATED,
    primary="n2",
    copies=("n1", "n2"),
    current=("n2",),
)
OBSTACLES = {
    "silent host": replace(NODE, answered_at=None),
    "node has left": replace(NODE, left=True),
    "machine shuts down": NodeShutdown(id=NodeShutdown.id_for("n2"), boot_id="b"),
    "unwanted": replace(TASK, desired_state=TaskState.SHUTDOWN),
    "never ready": make_task("old", SERVICE, node="n2", state=TaskState.STARTING),
    "successor has a node": make_task("new", SERVICE, state=TaskState.ASSIGNED),
    "another replica serves": make_task("other", SERVICE, slot=2),
    "docker stack": replace(DEPLOYED, source="docker"),
    "replicated volume": ReplicatedVolume(
        id=ReplicatedVolume.id_for("blog_data"), record=RECORD, incarnation=1
    ),
}


def test_last_task_keeps_its_requests_but_does_not_count_as_healthy():
    view = tables(*SCENE, make_task("other", SERVICE, slot=2, state=TaskState.STARTING))
    assert keeps_requests(view, TASK)
    assert not gets_requests(view, TASK)


@pytest.mark.parametrize("obstacle", OBSTACLES)
def test_task_loses_its_requests_and_the_dispatcher_notices(obstacle):
    view, changed = tables(*SCENE), OBSTACLES[obstacle]
    kept = KeptBackends(view)
    view.put(changed)
    assert not keeps_requests(view, view.task(TASK.id))
    assert [task.id for task in kept.note([Event(before=None, after=changed)])] == [TASK.id]


DB_DATA = (Mount(type="volume", source="blog_db", target="/data"),)
DB = make_service("blog_db", labelled("blog_db", mounts=DB_DATA))
OLD_DB = make_task("old-db", DB, node="n2")


@pytest.mark.parametrize(
    "change",
    [
        make_task("new-db", DB, state=TaskState.ASSIGNED),
        ReplicatedVolume(
            id=ReplicatedVolume.id_for("blog_db"),
            record=replace(RECORD, name="blog_db"),
            incarnation=1,
        ),
    ],
    ids=["successor", "replicated"],
)
def test_task_loses_its_requests_if_it_would_write_to_a_database_that_was_left_behind(change):
    view = tables(*SCENE, DB, OLD_DB)
    assert keeps_requests(view, TASK)
    view.put(change)
    assert not keeps_requests(view, TASK)


def test_task_keeps_its_requests_if_a_neighbor_without_data_has_moved():
    cache = make_service("blog_cache", labelled("blog_cache"))
    tasks = make_task("old-cache", cache, node="n2"), make_task("new-cache", cache)
    assert keeps_requests(tables(*SCENE, cache, *tasks), TASK)


def test_dns_and_virtual_ip_follow_a_change_of_another_task():
    view, networks = tables(*SCENE, make_network()), NetworkAssignments()

    def is_serving() -> bool:
        (endpoint,) = networks.of(view, "net1").endpoints.values()
        return endpoint.serving

    assert is_serving()
    view.put(OBSTACLES["another replica serves"])
    networks.note_backend(TASK)
    assert not is_serving()


def test_ingress_routes_to_the_task_until_its_host_is_silent():
    apps = Apps()
    for stored in SCENE:
        apps.view.put(stored)
    assert "10.128.1.2" in str(apps.table().routing)
    apps.view.put(OBSTACLES["silent host"])
    assert "10.128.1.2" not in str(apps.table().routing)


def test_problem_of_the_node_says_that_the_service_still_gets_requests():
    (problem,) = (p for p in problems(make_cluster(), *SCENE) if p.id == "host/n2")
    assert "Its host responds, but its agent does not" in problem.reason
    assert "blog_web still get requests" in problem.reason
