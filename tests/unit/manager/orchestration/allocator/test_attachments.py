from typing import Any

import pytest

from manager.orchestration.allocator import attachments
from manager.orchestration.control_loop.table import TABLE
from manager.store.tables import Tables
from shoal.model.changes import Delete, Event
from shoal.model.ids import NetworkID, NodeID, ServiceID, TaskID
from shoal.model.objects import Node, Task, TaskStatus, UserContainer
from shoal.model.spec.network import IPAMConfig
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import NodeState, TaskState
from tests.unit.manager.orchestration.allocator.objects import (
    IDS,
    NOW,
    allocate_all,
    apply_decision,
    network,
    service,
    tables,
    task,
)

N1 = NodeID("n1")


def container(name: str, on: str = "a", *addresses: str, **more: Any) -> Task:
    """Return a standalone container on n1 that requests an address on a network."""
    return Task(
        id=TaskID(name),
        service_id=ServiceID(""),
        spec_version=0,
        service_spec=ServiceSpec(),
        node_id=N1,
        status=TaskStatus(state=TaskState.NEW),
        attached=UserContainer(
            network_id=NetworkID(on),
            container_id=name * 8,
            container_name=name,
            addresses=addresses,
        ),
        **more,
    )


def placed(view: Tables, *names: str) -> list[Task]:
    for name in names:
        apply_decision(view, attachments.decide(view, name, NOW, IDS))
    return [found for name in names if (found := view.task(TaskID(name))) is not None]


def dual(**more: Any) -> Tables:
    subnets = (
        IPAMConfig(subnet="10.5.0.0/24", gateway="10.5.0.1", ip_range="10.5.0.128/25", **more),
        IPAMConfig(subnet="fd05::/64"),
    )
    net = network("a", config=subnets, enable_ipv6=True, attachable=True)
    web = service("web", "a")
    return allocate_all(tables(net, web, task(web, "t1")))


def test_container_is_assigned_with_an_address_of_each_family() -> None:
    view = dual()
    view.put(container("c1"))
    (found,) = placed(view, "c1")
    assert found.status.state is TaskState.ASSIGNED
    (place,) = found.networks
    assert place.addresses == ("10.5.0.130/24", "fd05::4/64")  # after VIP and task
    assert found.node_id == N1
    assert attachments.decide(view, "c1", NOW, IDS).groups == ()


def test_requested_address_may_be_outside_the_ip_range() -> None:
    view = dual()
    view.put(container("c1", "a", "10.5.0.7", "fd05::77"))
    (found,) = placed(view, "c1")
    assert found.networks[0].addresses == ("10.5.0.7/24", "fd05::77/64")


@pytest.mark.parametrize(
    ("address", "sentence"),
    [
        ("10.6.0.7", "address 10.6.0.7 is not in subnet 10.5.0.0/24 of network a"),
        ("10.5.0.1", "address 10.5.0.1 of network a is reserved"),
        ("10.5.0.255", "address 10.5.0.255 of network a is reserved"),
        ("10.5.0.9", "address 10.5.0.9 of network a is reserved"),
        ("10.5.0.128", "address 10.5.0.128 of network a is already in use by service web"),
        ("10.5.0.129", "address 10.5.0.129 of network a is already in use by task web.0.t1"),
    ],
)
def test_unavailable_address_is_rejected_with_the_reason(address: str, sentence: str) -> None:
    view = dual(auxiliary_addresses={"router": "10.5.0.9"})
    view.put(container("c1", "a", address))
    (found,) = placed(view, "c1")
    assert found.status.err.replace("None", "0") == sentence
    assert (found.status.state, found.networks) == (TaskState.NEW, ())


def test_two_containers_never_get_the_same_address() -> None:
    view = dual()
    for name in ("c1", "c2"):
        view.put(container(name, "a", "10.5.0.7"))
    first, second = placed(view, "c1", "c2")
    assert first.networks
    assert second.status.err.endswith("already in use by container c1")


def test_address_of_unconfigured_ip_family_is_rejected() -> None:
    view = allocate_all(tables(network("a", "10.5.0.0/24")))
    view.put(container("c1", "a", "fd05::5"))
    (found,) = placed(view, "c1")
    assert found.status.err == "network a has no IPv6 subnet for address fd05::5"


def test_freed_address_wakes_container_waiting_on_exhausted_network() -> None:
    view = allocate_all(tables(network("a", "10.5.0.0/30")))
    for name in ("c1", "c2"):
        view.put(container(name))
    first, second = placed(view, "c1", "c2")
    assert first.networks
    assert "no free address in network a" in second.status.err
    row = next(row for row in TABLE if row.name == "attachments")
    gone = view.drop("c1")
    assert list(row.keys_to_wake(Event(before=gone, after=None), view)) == ["c1", "c2"]
    (second,) = placed(view, "c2")
    assert second.networks[0].addresses == ("10.5.0.2/30",)


def test_other_deciders_ignore_standalone_containers() -> None:
    view = dual()
    view.put(Node(id=N1, state=NodeState.DOWN, down_since=NOW.replace(year=2020)))
    view.put(container("c1"))
    placed(view, "c1")
    assert [attached.id for attached in view.attached_tasks()] == ["c1"]
    assert not [pending for pending in view.pending_tasks() if pending.attached]
    assert view.totals(N1).tasks == 0
    for row in TABLE:
        for key in row.all_keys(view):
            for group in row.decide(view, key, NOW, IDS).groups:
                assert "c1" not in [change.object.id for change in group.changes], row.name


def test_removing_a_node_deletes_its_attachments() -> None:
    view = dual()
    view.put(container("c1"))
    placed(view, "c1")
    row = next(row for row in TABLE if row.name == "orphans")
    (group,) = row.decide(view, N1, NOW, IDS).groups
    assert [type(change) for change in group.changes] == [Delete]
