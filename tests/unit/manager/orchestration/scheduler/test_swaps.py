"""Updates that need each other's room stop their old tasks together, or not at all."""

import random
from collections.abc import Callable
from itertools import permutations
from typing import Any

import pytest
from msgspec.structs import replace

from shoal.model.objects import Task
from shoal.model.replication.requests import Action
from shoal.model.services.endpoint_options import IPV4_ADDRESS
from shoal.model.services.reserved_nodes import ReservedNode
from shoal.model.spec.network import IPAM, IPAMConfig
from shoal.model.spec.service import Global, PortConfig, ServiceMode, UpdateConfig
from shoal.model.spec.task import Mount, NetworkAttachmentConfig, Placement
from shoal.model.states import TaskState
from tests.builders import (
    GIB,
    make_network,
    make_resources,
    make_service,
    make_spec,
)
from tests.unit.manager.orchestration.replication.cluster import Cluster

Needs = dict[str, Any]


class Services(Cluster):
    """Each node has 8 GiB and two named GPUs. The network `net` has five addresses."""

    def __init__(self, nodes: int = 1, **services: Needs) -> None:
        super().__init__(nodes)
        for name in self.agents:
            self.set_node(name, resources=make_resources(generic={"gpu": ("x", "y")}))
        ipam = IPAM(config=(IPAMConfig(subnet="10.9.0.0/29"),))
        self.put(make_network("net", driver="overlay", ipam=ipam))
        for name, needs in services.items():
            self.write(**{name: needs})
            self.run()
        self.old = {name: self.runs(name) for name in services}
        assert all(self.old.values()), self.story()

    def write(self, **services: Needs) -> None:
        """Create or update services at the same moment."""
        for name, needs in services.items():
            more = dict(needs)
            networks = more.pop("networks", ())
            spec = make_spec(name=name, **more)
            spec = replace(spec, task_template=replace(spec.task_template, networks=networks))
            if (old := self.tables.service_named(name)) is None:
                self.put(make_service(name, spec))
            else:
                version = old.spec_version + 1
                self.put(replace(old, spec=spec, spec_version=version, update_status=None))

    def update(self, **services: Needs) -> None:
        self.write(**services)
        self.run()

    def runs(self, name: str) -> list[str]:
        return [task.id for task in self.running(name)]

    def untouched(self) -> set[str]:
        return {name for name, old in self.old.items() if self.runs(name) == old}

    def updated(self) -> set[str]:
        return {
            name
            for name, old in self.old.items()
            if len(self.running(name, version=2)) == len(old)
        }

    def step(self, only: Callable[[Task], bool]) -> None:
        """Settle while only some tasks do what they are told."""
        while self.decide() + self.obey(only):
            pass


def memory(gigabytes: int) -> Needs:
    return {"reserve": make_resources(0, gigabytes * GIB)}


def gpus(count: int) -> Needs:
    return {"reserve": make_resources(0, 0, {"gpu": count})}


def ports(*numbers: int) -> Needs:
    published = [
        PortConfig(target_port=number, published_port=number, publish_mode="host")
        for number in numbers
    ]
    return {"ports": published}


def on(node: str, **more: Any) -> Needs:
    return {"placement": Placement(constraints=(f"node.labels.is=={node}",), **more)}


def volume(name: str) -> Needs:
    return {"mounts": (Mount(type="volume", source=name, target="/data"),)}


def address(number: int = 0) -> Needs:
    options = {IPV4_ADDRESS: f"10.9.0.{number}"} if number else {}
    return {"networks": (NetworkAttachmentConfig(target="net", driver_opts=options),)}


def sidecar(owner: str) -> Needs:
    return {"labels": {"shoal.run.network": f"service:{owner}"}}


GLOBAL = {"mode": ServiceMode(global_=Global())}
NEW_IMAGE = {"image": "app:2"}


@pytest.mark.parametrize(
    ("a", "b", "both"),
    [
        (memory(4), memory(4), memory(6)),
        (gpus(1), gpus(1), gpus(2)),
        (ports(80), ports(81), ports(80, 81)),
        (GLOBAL | memory(4), GLOBAL | memory(4), GLOBAL | memory(6)),
    ],
    ids=["memory", "generic resources", "ports", "global"],
)
def test_no_old_task_stops_if_two_updates_count_on_the_same_room(a, b, both) -> None:
    cluster = Services(a=a, b=b)
    cluster.update(a=both, b=both)
    assert cluster.untouched() == {"a", "b"}


def test_replicas_of_one_service_do_not_count_on_the_same_room() -> None:
    two = {"replicas": 2, "update": UpdateConfig(parallelism=0)}
    cluster = Services(a=two | memory(4))
    cluster.update(a=two | memory(6))
    assert cluster.untouched() == {"a"}


def test_no_replica_stops_for_a_limit_per_node_that_only_one_can_meet() -> None:
    two = {"replicas": 2, "update": UpdateConfig(parallelism=0)}
    cluster = Services(a=two)
    cluster.update(a=two | NEW_IMAGE | on("n1", max_replicas=1))
    assert cluster.untouched() == {"a"}


SWAPS = {
    "memory": (memory(6) | on("n1"), memory(6) | on("n2")),
    "generic resources": (gpus(2) | on("n1"), gpus(2) | on("n2")),
    "ports": (ports(80) | on("n1"), ports(81) | on("n1")),
    "global": (ports(80) | GLOBAL, ports(81) | GLOBAL),
    "volumes": (volume("one") | on("n1"), volume("two") | on("n1")),
    "fixed addresses": (address(2), address(3)),
}


@pytest.mark.parametrize(("a", "b"), SWAPS.values(), ids=SWAPS)
def test_two_services_swap_their_room(a, b) -> None:
    cluster = Services(nodes=2, a=a, b=b)
    cluster.update(a=b, b=a)
    assert cluster.updated() == {"a", "b"}


@pytest.mark.parametrize(("a", "b"), SWAPS.values(), ids=SWAPS)
def test_no_task_stops_for_a_swap_whose_other_half_has_no_node(a, b) -> None:
    cluster = Services(nodes=2, a=a, b=b)
    cluster.update(a=b, b=a | memory(900))
    assert cluster.untouched() == {"a", "b"}


@pytest.mark.parametrize("kind", ["memory", "ports", "fixed addresses"])
def test_first_half_of_a_swap_keeps_its_old_task_until_the_second_begins(kind: str) -> None:
    a, b = SWAPS[kind]
    cluster = Services(nodes=2, a=a, b=b)
    cluster.update(a=b)
    assert cluster.untouched() == {"a", "b"}
    cluster.update(b=a)
    assert cluster.updated() == {"a", "b"}


def test_twenty_services_rotate_their_ports() -> None:
    cluster = Services(**{f"s{n}": ports(80 + n) for n in range(20)})
    cluster.update(**{f"s{n}": ports(80 + (n + 1) % 20) for n in range(20)})
    assert len(cluster.updated()) == 20


@pytest.mark.parametrize("names", list(permutations("abc")), ids="".join)
def test_swap_leaves_out_a_third_update_that_wants_the_same_port(names) -> None:
    left, right, third = names
    cluster = Services(**{left: ports(80), right: ports(81), third: ports(82)})
    cluster.update(
        **dict(sorted({left: ports(81), right: ports(80), third: ports(80)}.items()))
    )
    assert (cluster.updated(), cluster.untouched()) == ({left, right}, {third})


def test_update_that_waits_behind_a_swap_pulls_its_image_first() -> None:
    cluster = Services(a=ports(82), b=ports(80, 90), c=ports(81))
    cluster.write(a=ports(90), b=ports(81), c=ports(80))
    cluster.step(lambda task: task.service_id != "a")
    assert (cluster.updated(), cluster.untouched()) == ({"b", "c"}, {"a"})
    cluster.run()
    assert cluster.updated() == {"a", "b", "c"}


@pytest.mark.parametrize("kind", ["generic resources", "ports"])
def test_new_service_cannot_take_the_room_of_a_swap(kind: str) -> None:
    a, b = SWAPS[kind]
    cluster = Services(nodes=2, x=a, y=b)
    cluster.write(x=b, y=a)
    cluster.step(lambda task: False)
    cluster.update(early=a, earlier=b)  # services are scheduled in the order of their IDs
    assert cluster.updated() == {"x", "y"}


@pytest.mark.parametrize(("a", "b"), SWAPS.values(), ids=SWAPS)
def test_swap_goes_on_without_its_records_as_after_an_older_leader(a, b) -> None:
    cluster = Services(nodes=2, a=a, b=b)
    cluster.write(a=b, b=a)
    cluster.decide()
    records = tuple(cluster.tables.all_keyed(ReservedNode))
    assert len(records) == 2
    for record in records:
        cluster.drop(record.id)
    cluster.run()
    assert cluster.updated() == {"a", "b"}
    assert not cluster.tables.all_keyed(ReservedNode)


def test_waiting_service_cannot_take_the_last_address_from_an_update() -> None:
    cluster = Services(early=address(), x=address())
    cluster.update(early=address() | {"replicas": 3})
    cluster.update(x=address() | NEW_IMAGE)
    assert "x" in cluster.updated()


def test_reserved_room_is_free_again_once_the_update_is_taken_back() -> None:
    cluster = Services(x=ports(80), y=ports(81))
    cluster.write(x=ports(81, 90), y=ports(80))
    cluster.step(lambda task: False)
    cluster.write(x=ports(82), other=ports(90))
    cluster.step(lambda task: task.wanted)
    assert cluster.runs("other")


def test_old_task_is_not_stopped_for_a_full_network_on_which_it_has_no_address() -> None:
    cluster = Services(other=address() | {"replicas": 3}, x={})
    cluster.update(x=address())
    assert "x" in cluster.untouched()


def test_old_task_is_not_stopped_for_its_address_if_the_new_one_has_no_node() -> None:
    cluster = Services(other=address() | {"replicas": 2}, x=address())
    cluster.update(x=address() | on("n9"))
    assert "x" in cluster.untouched()


def test_two_owners_do_not_count_on_the_same_room_for_their_sidecars() -> None:
    first = {"a": on("n1"), "b": on("n2")}
    cluster = Services(3, **first, sa=sidecar("a") | memory(6), sb=sidecar("b") | memory(6))
    cluster.update(a=on("n3"), b=on("n3"))
    assert (cluster.updated(), cluster.untouched()) == ({"a"}, {"b", "sb"})
    assert [task.node_id for task in cluster.running("sa")] == ["n3"]


def test_two_owners_swap_the_nodes_that_their_sidecars_fill() -> None:
    first = {"a": on("n1"), "b": on("n2")}
    cluster = Services(2, **first, sa=sidecar("a") | memory(6), sb=sidecar("b") | memory(6))
    cluster.update(a=on("n2"), b=on("n1"))
    nodes = {t.service_id: t.node_id for name in cluster.old for t in cluster.running(name)}
    assert nodes == {"a": "n2", "sa": "n2", "b": "n1", "sb": "n1"}


def test_old_task_is_not_stopped_while_its_replicated_volume_cannot_follow() -> None:
    cluster = Services(nodes=2)
    cluster.deploy(**memory(4))
    other = cluster.record().secondary
    cluster.update(full=memory(6) | on(other))
    (old,) = cluster.tasks()
    cluster.deploy(**memory(4), **on(other))
    assert cluster.tables.task(old.id).status.state is TaskState.RUNNING
    cluster.remove("full")
    cluster.run()
    assert cluster.place() == other


def test_two_replicated_volumes_do_not_move_for_the_same_room() -> None:
    cluster = Services(nodes=2)
    cluster.update(filler=memory(2) | on("n2"))
    for name in "ab":
        cluster.deploy(name, volumes=name, **memory(4))
        cluster.request(Action.MOVE, name, "n1")
    for name in "ab":
        mounts = cluster.tables.service_named(name).spec.task_template.container_spec.mounts
        cluster.write(**{name: memory(4) | on("n2") | {"mounts": mounts}})
    cluster.run()
    running = (cluster.running(cluster.tables.service_named(name).id) for name in "ab")
    assert sorted(task.node_id for (task,) in running) == ["n1", "n2"]


def fit_together(layout: list[tuple[str, int, int, int]]) -> bool:
    """Each entry is a service's node, memory, port and number of GPUs."""
    taken = [(node, port) for node, _, port, _ in layout if port]
    return len(taken) == len(set(taken)) and all(
        sum(entry[1] for entry in layout if entry[0] == node) <= 8
        and sum(entry[3] for entry in layout if entry[0] == node) <= 2
        for node, *_ in layout
    )


@pytest.mark.seeds(20, full=500, fresh=500)
def test_random_updates_keep_a_task_each_and_all_succeed_if_they_fit(seed: int) -> None:
    rng = random.Random(seed)
    choices = (("n1", "n2", "n3"), (0, 2, 3, 4, 6), (0, 0, 80, 81, 82), (0, 0, 0, 1, 2))

    def services(layout, **more: Any) -> dict[str, Needs]:
        return {
            f"s{number}": on(node)
            | {"reserve": make_resources(0, size * GIB, {"gpu": count} if count else {})}
            | ports(*[port] * bool(port))
            | more
            for number, (node, size, port, count) in enumerate(layout)
        }

    layouts = ([tuple(map(rng.choice, choices)) for _ in range(5)] for _ in range(10_000))
    before = next(filter(fit_together, layouts))
    after = next(filter(fit_together, layouts) if seed % 2 else layouts)
    cluster = Services(3, **services(before))
    cluster.write(**services(after, **NEW_IMAGE))
    for _ in range(12):
        cluster.decide()
        cluster.obey(lambda task: rng.random() < 0.5)
    cluster.run()
    assert all(map(cluster.runs, cluster.old))
    assert cluster.updated() == set(cluster.old) or not fit_together(after)
