"""What nodes are told about the addresses and names of an app's tasks."""

from typing import Any

from manager.dispatcher.assignments.network_assignments import (
    NetworkAssignment,
    NetworkAssignments,
)
from shoal.model.assignment import NetworkService
from shoal.model.ids import NetworkID
from shoal.model.volumes.locations import AnonymousVolumes
from tests.unit.manager.apps.app_cluster import AppCluster, project, simulated


def stop_first(**deploy: object) -> dict[str, Any]:
    return {"image": "db", "deploy": {"update_config": {"order": "stop-first"}, **deploy}}


class Node:
    """Follows the app's network as a dispatcher does."""

    def __init__(self, shop: AppCluster, service: str) -> None:
        self._shop, self._assignments = shop, NetworkAssignments()
        self._network = NetworkID(shop.service(service).spec.task_template.networks[0].target)
        shop.memory.listen(
            lambda events: [self._assignments.note(e, shop.memory) for e in events]
        )

    @property
    def assignment(self) -> NetworkAssignment:
        found = self._assignments.of(self._shop.memory, self._network)
        assert found is not None
        return found

    def service(self, name: str) -> NetworkService:
        return self.assignment.services[f"{self._network}/{self._shop.service(name).id}"]


@simulated
async def test_only_one_stop_first_replica_is_single(shop: AppCluster) -> None:
    services = {
        "db": stop_first() | {"hostname": "pg"},
        "zero": stop_first(replicas=0),
        "pair": stop_first(replicas=2),
        "everywhere": stop_first(mode="global"),
        "direct": stop_first(endpoint_mode="dnsrr"),
        "web": "web",
    }
    await shop.deploy(project(**services))
    node = Node(shop, "db")
    assert [name for name in services if node.service(name).is_single] == ["db", "zero"]
    assert node.service("db").hostname == "pg"


@simulated
async def test_scaling_changes_the_names_and_keeps_the_task(shop: AppCluster) -> None:
    await shop.deploy(project(db=stop_first()))
    node, first = Node(shop, "db"), shop.running("db")
    single = node.service("db")
    assert "shop-db-1" in single.aliases
    await shop.deploy(project(db=stop_first(replicas=3)))
    scaled = node.service("db")
    assert (scaled.is_single, scaled.container_prefix) == (False, "shop-db-")
    assert "shop-db-1" not in scaled.aliases
    assert first < shop.running("db")
    await shop.deploy(project(db=stop_first(replicas=1)))
    assert node.service("db") == single


@simulated
async def test_anonymous_volume_makes_a_service_single(shop: AppCluster) -> None:
    await shop.deploy(project(db="db"))
    node = Node(shop, "db")
    assert (node.service("db").is_single, node.service("db").adopts_volumes) == (False, True)
    (task,) = shop.memory.tasks_of_service(shop.service("db").id)
    identity = AnonymousVolumes.id_for(task.service_id)
    await shop.manager.create(
        AnonymousVolumes(id=identity, node_id=task.node_id, hostname="", names={"/data": "f00"})
    )
    assert (node.service("db").is_single, node.service("db").adopts_volumes) == (True, False)


@simulated
async def test_host_name_has_its_slot_and_domain(shop: AppCluster) -> None:
    names = {"hostname": "rabbit-{{.Task.Slot}}", "domainname": "example.org"}
    await shop.deploy(project(db=stop_first(replicas=2) | names))
    found = {task.hostname for task in Node(shop, "db").assignment.endpoints.values()}
    assert found == {"rabbit-1.example.org", "rabbit-2.example.org"}


@simulated
async def test_members_are_named_while_one_of_them_holds_connections(shop: AppCluster) -> None:
    def members(release: str) -> dict[str, Any]:
        member = stop_first() | {"x-shoal-cluster": "db", "environment": {"RELEASE": release}}
        return project(db1=member, db2=member, web="web")

    await shop.deploy(members("1"))
    node, seen = Node(shop, "db1"), set()
    shop.memory.listen(
        lambda _: seen.add((node.service("db1").holding, node.service("db1").members))
    )
    await shop.deploy(members("2"))
    assert seen == {(False, ()), (True, ("shop_db1", "shop_db2"))}
