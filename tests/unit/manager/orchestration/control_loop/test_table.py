"""Which events wake which decider. `tests/properties` checks that none is missing."""

import pytest
from msgspec.structs import replace

from manager.orchestration.control_loop.service_rules import node_changed, task_changed
from manager.orchestration.control_loop.table import TABLE
from manager.store.tables import Tables
from shoal.model.changes import Event
from shoal.model.objects import Endpoint, Node, NodeSession, ServiceVersion, StoredObject, Task
from shoal.model.spec.service import Global, PortConfig, ServiceMode
from shoal.model.spec.task import Resources
from shoal.model.states import NodeRole, NodeState
from shoal.model.states import TaskState as S
from tests.builders import make_cluster, make_node, make_service, make_spec, make_task, tables

ROWS = {row.name: row for row in TABLE}


def woken(
    event: Event, *objects: StoredObject, view: Tables | None = None
) -> dict[str, list[str]]:
    """Return the keys that an event wakes, by row."""
    there = view if view is not None else tables(*objects)
    found = {row.name: list(row.keys_to_wake(event, there)) for row in TABLE}
    return {name: keys for name, keys in found.items() if keys}


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({"message": "hm"}, False),
        ({"session": NodeSession(manager=make_node("m").id, session="2")}, False),
        ({"state": NodeState.DOWN}, True),
        ({"spec": make_node(availability="drain").spec}, True),
        ({"role": NodeRole.MANAGER}, True),
        ({"description": None}, True),
        ({"subnet": ""}, True),
        ({"addr": ""}, True),
    ],
)
def test_node_changed_is_true_only_for_scheduling_fields(
    changes: dict[str, object], expected: bool
) -> None:
    before = make_node()
    assert node_changed(Event(before=before, after=replace(before, **changes))) is expected
    assert node_changed(Event(after=before))
    assert node_changed(Event(before=before))
    assert not node_changed(Event(after=make_task()))


@pytest.mark.parametrize(
    ("before", "after", "expected"),
    [
        (S.PENDING, S.ASSIGNED, False),
        (S.ASSIGNED, S.STARTING, False),
        (S.STARTING, S.RUNNING, True),
        (S.RUNNING, S.COMPLETE, True),
        (S.PREPARING, S.FAILED, True),
        (S.COMPLETE, S.ORPHANED, False),
    ],
)
def test_task_changed_is_true_when_task_starts_running_or_ends(
    before: S, after: S, expected: bool
) -> None:
    event = Event(before=make_task(state=before), after=make_task(state=after))
    assert task_changed(event) is expected


def test_task_changed_is_true_for_new_desired_state_or_spec() -> None:
    task = make_task()
    assert task_changed(Event(before=task, after=replace(task, desired_state=S.SHUTDOWN)))
    assert task_changed(Event(before=task, after=replace(task, spec_version=2)))
    assert task_changed(Event(after=task))
    assert task_changed(Event(before=task))
    assert not task_changed(Event(after=make_node()))


def test_new_node_wakes_deciders_that_may_wait_for_it() -> None:
    service = make_service("s1", make_spec(mode=ServiceMode(global_=Global())))
    at_rest = make_service("s2", make_spec(name="replicated"))
    node, cluster = replace(make_node(), subnet=""), make_cluster()
    pending = make_task(state=S.PENDING, node=None)
    keys = woken(Event(after=node), service, at_rest, node, pending, cluster)
    assert keys == {
        "new volumes": [""],
        "node health": ["n1"],
        "enforcer": ["n1"],
        "orphans": ["n1"],
        "global": ["s1"],
        "jobs": ["s1"],
        "app rollbacks": ["s1"],
        "update": ["s1"],
        "subnets": [""],
        "schedule": [""],
        "replacements": [""],
        "rebalance": ["s1", "s2"],
    }


def test_node_message_change_wakes_only_health_and_orphans() -> None:
    node = make_node()
    event = Event(before=node, after=replace(node, message="x"))
    assert woken(event, node, make_service()) == {"node health": ["n1"], "orphans": ["n1"]}


def test_removed_node_wakes_the_services_of_its_tasks() -> None:
    keys = woken(Event(before=make_node()), make_service(), make_task())
    assert keys["replicated"] == keys["start"] == keys["reaper"] == ["s1"]


def test_task_wakes_its_service_only_on_relevant_changes() -> None:
    service = make_service()
    new = make_task(state=S.NEW, node=None)
    assert woken(Event(after=new), service, new)["allocate"] == ["s1"]
    dead = Event(before=make_task(), after=make_task(state=S.FAILED))
    keys = woken(dead, service)
    modes = {"replicated", "global", "jobs", "timetable"}
    assert modes | {
        "uptimes",
        "app rollbacks",
        "update",
        "start",
        "rebalance",
        "reaper",
    } == set(keys)
    quiet = Event(before=make_task(state=S.ASSIGNED), after=make_task(state=S.STARTING))
    assert woken(quiet, service) == {}


def test_scheduler_wakes_only_if_tasks_are_pending() -> None:
    pending = make_task("p", state=S.PENDING, node=None)
    dead = Event(before=make_task(), after=make_task(state=S.FAILED))
    assert "schedule" not in woken(dead, make_service())
    assert woken(dead, make_service(), pending)["schedule"] == [""]
    assert woken(Event(after=pending), pending)["schedule"] == [""]


def test_released_ports_wake_waiting_services() -> None:
    port = PortConfig(target_port=80, published_port=80, protocol="tcp")
    waits = make_service("w", make_spec(name="w", ports=(port,)))
    holder = make_service("h", make_spec(name="h"), endpoint=Endpoint(ports=(port,)))
    gone = woken(Event(before=holder), waits)
    assert gone["ports"] == gone["allocate"] == ["h", "w"]
    changed = replace(holder, endpoint=Endpoint())
    assert woken(Event(before=holder, after=changed), waits, changed)["ports"] == ["h", "w"]
    same = replace(holder, spec_version=2)
    assert woken(Event(before=holder, after=same), waits, same)["ports"] == ["h"]


def test_cluster_update_wakes_subnets_and_reaper() -> None:
    cluster = make_cluster()
    keys = woken(Event(before=cluster, after=cluster), make_service(), cluster)
    assert keys == {"subnets": [""], "reaper": ["s1"]}


def test_a_spec_version_wakes_the_reaper() -> None:
    version = ServiceVersion(
        id="s1/1", service_id=make_service().id, number=1, spec=make_spec()
    )
    assert woken(Event(after=version)) == {"reaper": ["s1"]}


def test_new_leader_checks_all_keys() -> None:
    orphan = make_task("t1", make_service("gone"), node="lost")
    view = tables(make_service(), make_node(), orphan)
    keys = {name: list(row.all_keys(view)) for name, row in ROWS.items()}
    assert keys["orphans"] == ["n1", "lost"]
    assert keys["removal"] == keys["reaper"] == ["s1", "gone"]
    assert keys["replicated"] == keys["ports"] == ["s1"]
    assert keys["schedule"] == keys["subnets"] == [""]
    assert keys["node health"] == ["n1"]


def test_event_requires_an_object() -> None:
    with pytest.raises(ValueError, match="needs an object"):
        _ = Event().object
    assert isinstance(Event(before=make_task()).object, Task)
    assert isinstance(Event(before=make_task(), after=make_node()).object, Node)
    assert make_node(resources=Resources()).description is not None


def test_new_leader_reaps_specs_of_previously_removed_service() -> None:
    gone = make_service("gone")
    left = ServiceVersion(id="gone/1", service_id=gone.id, number=1, spec=gone.spec)
    assert list(ROWS["reaper"].all_keys(tables(left))) == ["gone"]
