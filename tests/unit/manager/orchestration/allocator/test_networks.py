import msgspec
import pytest

from manager.orchestration.allocator import networks, vni
from manager.orchestration.allocator.pools import first_free, pool_of_nodes, span_of
from manager.store.tables import Tables
from shoal.model.formats.addresses import network_of
from shoal.model.ids import NetworkID, NodeID, TaskID
from shoal.model.objects import Network, NetworkPool, Node, NodeDescription
from shoal.model.spec.network import VXLAN_IDS, IPAMConfig
from tests.unit.manager.orchestration.allocator.objects import (
    addresses_of,
    allocate_all,
    cluster,
    network,
    service,
    tables,
    task,
)


def found(view: Tables, name: str) -> Network:
    one = view.network(NetworkID(name))
    assert one is not None
    return one


def why(view: Tables, name: str) -> str | None:
    return networks.why_unallocated(view, view.network(NetworkID(name)), name)


def test_automatic_subnets_do_not_overlap() -> None:
    view = tables(
        network("a"),
        network("b"),
        network("c", "10.0.2.128/25"),
        Node(id=NodeID("n"), addr="10.0.0.7", data_path_addr="not an address"),
    )
    allocate_all(view)
    subnets = [found(view, name).pools[0].subnet for name in "abc"]
    assert subnets == ["10.0.1.0/24", "10.0.3.0/24", "10.0.2.128/25"]
    assert len({found(view, name).vni for name in "abc"}) == 3


def test_automatic_subnets_avoid_the_node_pool() -> None:
    view = Tables()
    view.put(cluster(default_addr_pool=("10.127.255.0/24", "10.128.0.0/9"), subnet_size=24))
    view.put(network("a"))
    view.put(network("b"))
    allocate_all(view)
    assert found(view, "a").pools[0].subnet == "10.127.255.0/24"
    assert not found(view, "b").allocated
    assert why(view, "b") == (
        "network b: no free /24 subnet in 10.127.255.0/24, 10.128.0.0/9: all are in use"
    )


def routing(name: str, *routes: str) -> Node:
    """Return a node whose host reaches these subnets by its own routes."""
    return Node(id=NodeID(name), routes=routes, description=NodeDescription())


def test_automatic_subnets_avoid_all_host_routes() -> None:
    lan, vpn = routing("n1", "10.0.1.0/24", "fd00::/9"), routing("n2", "10.0.2.0/23")
    view = allocate_all(tables(lan, vpn, network("a", enable_ipv6=True)))
    four, six = (network_of(pool.subnet) for pool in found(view, "a").pools)
    assert str(four) == "10.0.4.0/24"
    assert not six.overlaps(network_of("fd00::/9"))


def test_only_widest_routes_are_overlapped_if_everything_is_routed() -> None:
    host = routing("n1", "10.0.0.0/9", "10.128.0.0/9", "10.0.0.0/15", "10.2.0.0/24")
    view = allocate_all(tables(host, network("a")))
    assert found(view, "a").pools[0].subnet == "10.2.1.0/24"


def test_explicit_subnet_may_overlap_host_routes_and_unused_node_pool() -> None:
    view = tables(routing("n1", "10.9.0.0/16"), network("in", ingress=True))
    allocate_all(view)
    for name, subnet in (("a", "10.9.7.0/24"), ("b", "10.155.7.0/24")):
        view.put(network(name, subnet))
        allocate_all(view)
        assert found(view, name).pools[0].subnet == subnet
    view.put(network("c", "10.128.5.0/24"))
    allocate_all(view)
    assert why(view, "c") == (
        "network c: subnet 10.128.5.0/24 overlaps with 10.128.0.0/16 of network in"
    )


@pytest.mark.parametrize(
    ("avoided", "expected"),
    [
        ([], "10.64.0.0/11"),
        (["10.77.1.0/24"], "10.32.0.0/11"),
        (["10.0.0.0/8"], "10.64.0.0/11"),
        (["10.0.0.0/8", "10.77.1.0/24", "fd00::/64"], "10.32.0.0/11"),
    ],
)
def test_new_cluster_node_pool_avoids_subnets_in_use(avoided: list[str], expected: str) -> None:
    assert pool_of_nodes(avoided) == expected


def test_subnets_come_from_custom_address_pool() -> None:
    view = Tables()
    view.put(cluster(default_addr_pool=("172.20.0.0/16", "172.30.0.0/28"), subnet_size=20))
    for number in range(17):
        view.put(network(f"n{number:02}"))
    allocate_all(view)
    subnets = [allocated.pools[0].subnet for allocated in view.networks() if allocated.pools]
    assert subnets[:2] == ["172.20.16.0/20", "172.20.32.0/20"]
    assert subnets[15] == "172.20.0.0/20", "Swarm has `ingress` there, so it comes last"
    assert len(set(subnets)) == 16


def test_dual_stack_network_defaults_to_unique_local_prefix() -> None:
    view = allocate_all(tables(network("a", enable_ipv6=True), network("b", enable_ipv6=True)))
    six = [found(view, name).pools[1] for name in "ab"]
    assert all(pool.subnet.startswith("fd") and pool.subnet.endswith("/64") for pool in six)
    assert six[0].subnet != six[1].subnet
    assert six[0].gateway == six[0].subnet.removesuffix("/64") + "1"


def test_a_network_of_two_subnets_fills_the_first_one_first() -> None:
    web = service("web", "a")
    config = (IPAMConfig(subnet="10.9.0.0/29"), IPAMConfig(subnet="10.8.0.0/29"))
    view = tables(network("a", config=config), web, *(task(web, f"t{n}") for n in range(10)))
    allocate_all(view)
    assert [pool.subnet for pool in found(view, "a").pools] == ["10.9.0.0/29", "10.8.0.0/29"]
    given = [addresses_of(view, f"t{n}") for n in range(10)]
    assert given[3:5] == [["10.9.0.6/29"], ["10.8.0.2/29"]], "the first has the virtual IP too"
    assert given[9] == []
    waiting = view.task(TaskID("t9"))
    assert waiting is not None
    assert waiting.status.err == (
        "no free address in network a (10.9.0.0/29, 10.8.0.0/29): all 10 are in use"
    )


def test_gateway_is_the_first_address_that_is_not_reserved() -> None:
    config = IPAMConfig(
        subnet="10.9.0.0/24", auxiliary_addresses={"a": "10.9.0.1", "b": "10.9.0.2"}
    )
    view = allocate_all(tables(network("a", config=(config,))))
    assert found(view, "a").pools[0].gateway == "10.9.0.3"


def test_duplicate_vxlan_id_is_reported() -> None:
    view = allocate_all(
        tables(
            network("a", options={VXLAN_IDS: "5000"}),
            network("b", options={VXLAN_IDS: "5000"}),
        )
    )
    assert found(view, "a").vni == 5000
    assert why(view, "b") == "network b: VXLAN identifier 5000 belongs to network a"


def test_overlap_of_concurrently_created_subnets_is_reported() -> None:
    view = allocate_all(tables(network("a", "10.9.0.0/16"), network("b", "10.9.7.0/24")))
    assert found(view, "a").allocated
    assert why(view, "b") == (
        "network b: subnet 10.9.7.0/24 overlaps with 10.9.0.0/16 of network a"
    )


def test_chosen_vnis_are_in_range_and_unique() -> None:
    taken: set[int] = set()
    for number in range(500):
        one = vni.choose(NetworkID(f"n{number}"), taken)
        assert one is not None
        assert vni.FIRST <= one <= vni.LAST
        assert one not in taken
        taken.add(one)
    first = vni.choose(NetworkID("n0"), set())
    assert first is not None
    assert vni.choose(NetworkID("n0"), {first}) == (
        first + 1 if first < vni.LAST else vni.FIRST
    )


def test_removed_network_is_deleted_after_its_last_task() -> None:
    web = service("web", "a")
    view = allocate_all(tables(network("a"), web, task(web, "t")))
    view.put(msgspec.structs.replace(found(view, "a"), pending_delete=True))
    allocate_all(view)
    assert view.network(NetworkID("a")) is not None
    view.drop("web")
    view.drop("t")
    allocate_all(view)
    assert view.network(NetworkID("a")) is None


@pytest.mark.parametrize(
    ("pool", "size", "taken", "expected"),
    [
        ("10.0.0.0/30", 30, [], "10.0.0.0/30"),
        ("10.0.0.0/30", 31, ["10.0.0.1/32"], "10.0.0.2/31"),
        ("10.0.0.0/30", 31, ["10.0.0.0/24"], None),
        ("10.0.0.0/24", 26, ["10.0.0.0/25", "10.0.0.10/32"], "10.0.0.128/26"),
        ("10.0.0.0/24", 26, ["10.0.0.64/26", "9.0.0.0/8"], "10.0.0.0/26"),
        ("10.0.0.0/24", 23, [], None),
        ("255.255.255.0/24", 25, ["255.255.255.0/25"], "255.255.255.128/25"),
        ("255.255.255.0/24", 25, ["255.255.255.128/25", "255.255.255.0/32"], None),
    ],
)
def test_first_free_returns_lowest_unused_subnet(
    pool: str, size: int, taken: list[str], expected: str | None
) -> None:
    spans = [span_of(network_of(subnet)) for subnet in taken]
    assert first_free([pool], size, spans) == expected


def test_ingress_network_uses_the_node_pool() -> None:
    one = network("ingress", ingress=True)
    view = allocate_all(tables(one))
    assert found(view, "ingress").pools == (NetworkPool(subnet="10.128.0.0/9"),)
    assert found(view, "ingress").vni == vni.GATEWAY
