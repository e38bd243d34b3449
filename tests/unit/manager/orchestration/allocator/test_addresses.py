import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from manager.orchestration.allocator import node_subnets, task_addresses, virtual_ips
from manager.orchestration.allocator.addresses import range_of
from manager.store.draft import Draft
from manager.store.tables import Tables
from shoal.model.changes import Update
from shoal.model.ids import NetworkID, NodeID, ServiceID, TaskID
from shoal.model.objects import (
    Network,
    NetworkPool,
    Node,
    NodeDescription,
    Service,
    Task,
    TaskStatus,
)
from shoal.model.spec.network import IPAMConfig
from shoal.model.spec.service import PortConfig
from shoal.model.states import TaskState
from tests.unit.manager.orchestration.allocator.objects import (
    IDS,
    NOW,
    addresses_of,
    allocate_all,
    apply_decision,
    network,
    recompute_network_use,
    service,
    tables,
    task,
)


def ended(view: Tables, name: str) -> None:
    found = view.task(TaskID(name))
    assert found is not None
    status = TaskStatus(state=TaskState.FAILED)
    view.put(msgspec.structs.replace(found, status=status))


def ips(view: Tables, name: str = "web") -> list[str]:
    found = view.service(ServiceID(name))
    assert found is not None
    return [ip.addr for ip in found.endpoint.virtual_ips]


def test_range_excludes_reserved_addresses() -> None:
    span = range_of("10.9.0.0/24", "", frozenset({"10.9.0.1", "10.9.0.7"}))
    assert span.size == 252
    part = range_of("10.9.0.0/16", "10.9.4.0/24", frozenset({"10.9.0.1", "10.9.4.9"}))
    assert part.size == 255
    assert part.prefix == 16
    assert range_of("fd00::/64", "", frozenset({"fd00::1"})).size == 2**64 - 2


def test_addresses_are_unique_and_not_reused_immediately() -> None:
    web = service("web", "a")
    view = tables(network("a", "10.9.0.0/29"), web, task(web, "t1"), task(web, "t2"))
    allocate_all(view)
    assert ips(view) == ["10.9.0.2/29"]
    assert addresses_of(view, "t1") == ["10.9.0.3/29"]
    assert addresses_of(view, "t2") == ["10.9.0.4/29"]
    ended(view, "t1")
    view.put(task(web, "t3"))
    allocate_all(view)
    assert addresses_of(view, "t3") == ["10.9.0.5/29"]
    view.put(task(web, "t4"))
    view.put(task(web, "t5"))
    allocate_all(view)
    assert addresses_of(view, "t4") == ["10.9.0.6/29"]
    assert addresses_of(view, "t5") == ["10.9.0.3/29"], "the search begins again at the start"


def test_exhausted_range_is_reported_until_an_address_is_freed() -> None:
    web = service("web", "a", mode="dnsrr")
    config = IPAMConfig(subnet="10.9.0.0/24", ip_range="10.9.0.8/31")
    view = tables(network("a", config=(config,)), web)
    for name in ("t1", "t2", "t3"):
        view.put(task(web, name))
    allocate_all(view)
    waiting = view.task(TaskID("t3"))
    assert waiting is not None
    sentence = "no free address in network a (10.9.0.8/31): all 2 are in use"
    assert (waiting.status.err, waiting.networks) == (sentence, ())
    assert view.network_use(NetworkID("a")).waiting == {ServiceID("web"): 1}
    assert not task_addresses.decide(view, "web", NOW, IDS).groups, "said once"
    ended(view, "t1")
    allocate_all(view)
    assert addresses_of(view, "t3") == ["10.9.0.8/24"]
    assert view.network_use(NetworkID("a")).waiting == {}


def test_tasks_wait_while_no_virtual_ip_is_available() -> None:
    web, late = service("web", "a"), service("xlate", "a")
    view = tables(network("a", "10.9.0.0/30"), web, late, task(late, "t"))
    allocate_all(view)
    assert ips(view) == ["10.9.0.2/30"]
    waiting = view.task(TaskID("t"))
    assert waiting is not None
    assert waiting.status.err == (
        "no free address in network a (10.9.0.0/30): all 1 are in use"
    )
    assert virtual_ips.lacks_virtual_ip(view, late)


def test_service_gets_ipv4_ipv6_and_ingress_virtual_ips() -> None:
    web = service("web", "a", ports=(PortConfig(target_port=80, published_port=80),))
    view = tables(network("a", enable_ipv6=True), network("in", ingress=True), web)
    allocate_all(view)
    first, four, six = ips(view)
    assert first == "10.128.0.1/9"
    assert four == "10.0.1.2/24"
    assert six.endswith("::2/64")
    plain = service("plain", "a", ports=(PortConfig(target_port=80, publish_mode="host"),))
    view.put(plain)
    allocate_all(view)
    assert len(ips(view, "plain")) == 2


def test_removed_network_is_reported_on_the_task() -> None:
    web = service("web", "nowhere")
    view = allocate_all(tables(web, task(web, "t")))
    waiting = view.task(TaskID("t"))
    assert waiting is not None
    assert waiting.status.err == "network nowhere was removed"


def test_node_subnets_avoid_the_virtual_ip_range() -> None:
    new = Node(id=NodeID("n1"), description=NodeDescription())
    view = tables(new, Node(id=NodeID("n2"), subnet="10.129.1.0/24"))
    apply_decision(view, node_subnets.decide(view, "", NOW, IDS))
    assert [node.subnet for node in view.nodes()] == ["10.129.4.0/22", "10.129.1.0/24"]


def test_node_moves_to_new_ingress_pool_once_it_has_no_tasks() -> None:
    web = service("web")
    old = "10.129.1.0/24"
    view = tables(
        Network(
            id=NetworkID("in"),
            spec=network("in", ingress=True).spec,
            pools=(NetworkPool(subnet="172.30.0.0/16"),),
        ),
        Node(id=NodeID("n1"), subnet=old),
        Node(id=NodeID("n2"), subnet="10.129.2.0/24"),
        web,
        task(web, "t", TaskState.RUNNING, node_id=NodeID("n1")),
    )
    apply_decision(view, node_subnets.decide(view, "", NOW, IDS))
    assert [node.subnet for node in view.nodes()] == [old, "172.30.2.0/24"]
    ended(view, "t")
    apply_decision(view, node_subnets.decide(view, "", NOW, IDS))
    assert [node.subnet for node in view.nodes()] == ["172.30.3.0/24", "172.30.2.0/24"]


STEPS = st.lists(
    st.tuples(
        st.sampled_from(["new", "end", "delete", "service", "leave", "gone", "look"]),
        st.integers(0, 7),
    ),
    max_size=40,
)


@settings(max_examples=150, deadline=None)
@given(STEPS)
def test_addresses_are_never_duplicated_leaked_or_miscounted(
    steps: list[tuple[str, int]],
) -> None:
    view = allocate_all(tables(network("a", "10.9.0.0/28", enable_ipv6=True), network("b")))
    services = [service(f"s{n}", "a", *(["b"] if n % 2 else [])) for n in range(3)]
    for position, (step, number) in enumerate(steps):
        _take(view, services[number % 3], step, f"t{number}", position)
        drafted = _drafted(view)
        allocate_all(view)
        for identity in ("a", "b"):
            use = view.network_use(NetworkID(identity))
            expected = recompute_network_use(view, identity)
            assert use.taken == expected.taken == drafted[identity]
            assert use.waiting == expected.waiting
            assert all(count == 1 for count in use.taken.values())


def _take(view: Tables, one: Service, step: str, name: str, position: int) -> None:
    present, found = view.service(one.id), view.task(TaskID(name))
    if step == "service" and present is None:
        view.put(one)
    elif step == "gone":
        view.drop(one.id)
    elif step == "delete":
        view.drop(name)
    elif step == "end" and found is not None:
        ended(view, name)
    elif present is not None:
        _change(view, present, step, name, position)


def _change(view: Tables, present: Service, step: str, name: str, position: int) -> None:
    if step == "new":
        view.put(task(present, name))
    if step == "leave":
        spec = service(present.spec.name).spec
        view.put(msgspec.structs.replace(present, spec=spec, spec_version=position + 2))


def _drafted(view: Tables) -> dict[str, dict[int, int]]:
    """Return the state of a draft; the tables below must not change."""
    before = {key: dict(view.network_use(NetworkID(key)).taken) for key in "ab"}
    draft = Draft(view)
    for row in (virtual_ips, task_addresses):
        for drafted in list(draft.services()):
            for group in row.decide(draft, drafted.id, NOW, IDS).groups:
                draft.apply(group.changes)
    for key in "ab":
        assert view.network_use(NetworkID(key)).taken == before[key]
    return {key: dict(draft.network_use(NetworkID(key)).taken) for key in "ab"}


@pytest.mark.slow
def test_allocation_handles_five_thousand_tasks_on_one_network() -> None:
    count = 5000
    web = service("web", "a")
    view = tables(network("a", "10.64.0.0/16"), web)
    for number in range(count):
        view.put(task(web, f"t{number:05}"))
    allocate_all(view)
    more = service("xmore", "a")
    view.put(more)
    tasks = [task(more, f"u{number}") for number in range(200)]
    draft = Draft(view)
    draft.apply([Update(new_task) for new_task in tasks])
    for row in (virtual_ips, task_addresses):
        for group in row.decide(draft, more.id, NOW, IDS).groups:
            draft.apply(group.changes)
    held = draft.network_use(NetworkID("a")).taken
    assert len(held) == count + 202
    assert all(
        isinstance(attached, Task) for attached in draft.tasks_on_network(NetworkID("a"))
    )
