"""Published ports decide on which node an app's task runs."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest
from msgspec.structs import replace

from manager.apps.api_views.app import app_status
from manager.apps.plan.address_survey import AddressFinder, survey_addresses
from shoal.common.engine_http.callers import acting_as, caller_is_limited
from shoal.model.access.audit import Caller, CallerKind
from shoal.model.apps.port_addresses import AddressState, PortAddresses
from shoal.model.changes import Create, Delete, Update
from shoal.model.errors import InvalidArgument
from shoal.model.nodes.public_addresses import NodeAddresses
from shoal.model.states import NodeState
from tests.controllers import run_controller
from tests.unit.manager.apps.app_cluster import APP, AppCluster, simulated
from tests.unit.manager.apps.placed_apps import (
    ALL,
    app,
    bind,
    hosts,
    node_named,
    service,
    set_availability,
    volume,
    waiting,
)

LAN, VPN = "192.168.7.2", "fd7a::2"
MESH = [{"published": "2525", "target": 25}]
HOST_MODE = [{"published": "2525", "target": 25, "mode": "host"}]


def on(*addresses: str) -> list[dict[str, Any]]:
    return [
        {"host_ip": address, "published": str(1514 + n), "target": 514}
        for n, address in enumerate(addresses)
    ]


def give(shop: AppCluster, address: str, *owners: str, bindable: bool = False) -> None:
    for host in ALL:
        shop.node_files.addresses[host].pop(address, None)
        if host in owners or bindable:
            state = AddressState.OWN if host in owners else AddressState.BINDABLE
            shop.node_files.addresses[host][address] = state


def tried(shop: AppCluster, name: str) -> set[str]:
    """Return the nodes that any task of the service was sent to."""
    tasks = shop.memory.tasks_of_service(shop.service(name).id)
    return {shop.memory.node(task.node_id).hostname for task in tasks if task.node_id}


def shown(shop: AppCluster) -> set[str]:
    """Return the nodes whose addresses the status gives for the first service's ports."""
    ports = app_status(shop.memory, APP, node_named(shop, "m1").id).services[0].ports
    return {port.removesuffix(":2525/tcp") for port in ports}


async def refusal(shop: AppCluster, document: dict[str, Any]) -> str:
    with pytest.raises(InvalidArgument) as raised:
        await shop.deploy(document)
    return str(raised.value)


async def set_state(shop: AppCluster, hostname: str, state: NodeState) -> None:
    await shop.manager.write(Update(replace(node_named(shop, hostname), state=state)))
    await asyncio.sleep(60)


@asynccontextmanager
async def finder(shop: AppCluster) -> AsyncIterator[None]:
    def build(context):
        return AddressFinder(shop.memory, context.commit, shop.answer).reconcile

    async with asyncio.TaskGroup() as group:
        running = group.create_task(
            run_controller("port addresses", shop.manager.kv, shop.memory, build)
        )
        yield
        running.cancel()


@simulated
async def test_task_and_volume_go_to_the_node_with_the_address(shop: AppCluster) -> None:
    give(shop, LAN, "m2")
    give(shop, VPN, "m1")

    def document(image: str) -> dict[str, Any]:
        return app(
            log=service(volume("v"), ports=on(LAN), image=image),
            reader=service(volume("v")),
            dns=service(ports=on(VPN), image=image),
        )

    assert (await shop.deploy(document("app"))).succeeded
    assert f"service log: the IP address {LAN} is on m2; the service runs there" in shop.notices
    assert (await shop.deploy(document("app:2"))).succeeded
    assert not (await shop.deploy(document("crash"))).succeeded
    assert (await shop.rollback(1)).succeeded
    assert [tried(shop, name) for name in ("log", "reader", "dns")] == [{"m2"}, {"m2"}, {"m1"}]


@simulated
async def test_nodes_are_asked_as_shoal_for_a_deployer(shop: AppCluster) -> None:
    give(shop, LAN, "m2")

    async def ask(*request):
        return (403, b"") if caller_is_limited() else await shop.answer(*request)

    with acting_as(Caller(kind=CallerKind.PERSON, name="ci", role="deployer")):
        survey = await survey_addresses(shop.memory, ask, [LAN])
    assert survey[LAN][node_named(shop, "m2").id] is AddressState.OWN


@simulated
async def test_task_waits_for_the_drained_node_with_its_address(shop: AppCluster) -> None:
    give(shop, LAN, "m2")
    await shop.deploy(app(log=service(ports=on(LAN))))
    await set_availability(shop, "m2", "drain")
    assert f"2 of 3: node does not have the IP address {LAN}" in waiting(shop, "log")
    await set_availability(shop, "m2", "active")
    assert (len(shop.running("log")), tried(shop, "log")) == (1, {"m2"})


@simulated
async def test_address_that_cannot_be_used_is_refused_before_a_stop(shop: AppCluster) -> None:
    give(shop, LAN, "m2")
    give(shop, VPN, "m1")
    shop.node_files.put("/srv/log", "w1")
    await shop.deploy(app(log=service(volume("v"), on="w1")))
    before = shop.running("log")
    for changed, said in (
        (service(ports=on("192.168.7.9")), "no node has the IP address 192.168.7.9"),
        (service(ports=on(LAN, VPN)), f"({LAN} is on m2; {VPN} is on m1)"),
        (service(ports=on(LAN), on="w1"), f"{LAN}, which is on m2, but its constraints"),
        (service(volume("v"), ports=on(LAN)), "`shoal volume move shop_v --to m2`"),
        (service(bind("/srv/log"), ports=on(LAN)), "its host path /srv/log is on w1"),
    ):
        assert said in await refusal(shop, app(log=changed))
    assert shop.running("log") == before


@simulated
async def test_unchanged_or_idle_service_is_not_refused(shop: AppCluster) -> None:
    give(shop, LAN, "m2")
    document = app(
        log=service(ports=on(LAN)), idle=service(ports=on(VPN), deploy={"replicas": 0})
    )
    await shop.deploy(document)
    before = shop.running("log")
    give(shop, LAN)
    assert (await shop.deploy(document)).succeeded
    assert f"warning: service log: no node has the IP address {LAN}" in shop.notices
    assert shop.running("log") == before


@simulated
async def test_address_may_be_on_a_node_that_cannot_be_asked(shop: AppCluster) -> None:
    give(shop, LAN, "m2")
    shop.node_files.silent.add("m2")
    assert (await shop.deploy(app(log=service(volume("v"), ports=on(LAN))))).succeeded
    assert "m2 could not be checked" in shop.notices
    assert tried(shop, "log") == {"m2"}


@simulated
async def test_nonlocal_address_prefers_its_owner_and_fails_over(shop: AppCluster) -> None:
    give(shop, LAN, "m2", bindable=True)
    for image in ("app", "app:2"):
        assert (await shop.deploy(app(log=service(ports=on(LAN), image=image)))).succeeded
    assert tried(shop, "log") == {"m2"}
    await set_availability(shop, "m2", "drain")
    assert len(shop.running("log")) == 1
    await set_availability(shop, "m2", "active")
    give(shop, LAN, bindable=True)
    assert (
        await shop.deploy(app(log=service(ports=on(LAN), deploy={"replicas": 3})))
    ).succeeded


@simulated
async def test_task_follows_a_floating_address(shop: AppCluster) -> None:
    give(shop, LAN, "m2")
    async with finder(shop):
        await shop.deploy(app(log=service(ports=on(LAN))))
        await set_state(shop, "m2", NodeState.DOWN)
        give(shop, LAN, "w1")
        await asyncio.sleep(10)
        assert "w1" in hosts(shop, "log")
        assert tried(shop, "log") == {"m2", "w1"}


@simulated
async def test_service_waits_for_an_address_that_its_app_adds(shop: AppCluster) -> None:
    document = app(
        log=service(volume("v"), ports=on(LAN)),
        keepalived=service(network_mode="host", cap_add=["NET_ADMIN"]),
    )
    async with finder(shop):
        asyncio.get_running_loop().call_later(5, give, shop, LAN, "m2")
        assert (await shop.deploy(document)).succeeded
    assert tried(shop, "log") == {"m2"}


@simulated
async def test_leader_finds_the_addresses_of_an_earlier_versions_app(shop: AppCluster) -> None:
    give(shop, LAN, "m2")
    await shop.deploy(app(log=service(ports=on(LAN))))
    before, stored = shop.running("log"), shop.memory.keyed(PortAddresses, APP)
    await shop.manager.write(Delete(stored))
    async with finder(shop):
        await asyncio.sleep(10)
    assert shop.memory.keyed(PortAddresses, APP).states == stored.states
    assert shop.running("log") == before


@simulated
async def test_replicas_without_the_address_get_a_warning(shop: AppCluster) -> None:
    give(shop, LAN, "m2")
    await shop.deploy(app(log=service(ports=on(LAN), deploy={"replicas": 2})))
    assert "warning: service log: its tasks cannot run on m1" in shop.notices


@simulated
async def test_single_replica_with_ports_keeps_its_node(shop: AppCluster) -> None:
    for name, ports in {"mesh": MESH, "host": [HOST_MODE[0] | {"published": "26"}]}.items():
        for image in ("draining", "app", "app:2", "crash", "app:3"):
            await shop.deploy(app(**{name: service(ports=ports, image=image)}))
            if image == "draining":
                first = hosts(shop, name)
            assert hosts(shop, name) == first
        assert (await shop.deploy(app(**{name: service(volume(name), ports=ports)}))).succeeded
        assert tried(shop, name) == first


@simulated
async def test_single_replica_leaves_its_node_when_it_must(shop: AppCluster) -> None:
    await shop.deploy(app(mail=service(ports=HOST_MODE)))
    (first,) = hosts(shop, "mail")
    await set_availability(shop, first, "drain")
    (second,) = hosts(shop, "mail")
    await set_availability(shop, first, "active")
    await shop.deploy(app(mail=service(ports=HOST_MODE, image="app:2")))
    assert hosts(shop, "mail") == {second} != {first}
    assert (await shop.deploy(app(mail=service(ports=HOST_MODE, on=first)))).succeeded
    await shop.deploy(app(mail=service(ports=HOST_MODE)))
    await set_state(shop, first, NodeState.DOWN)
    assert hosts(shop, "mail") - {first}


@simulated
async def test_start_first_update_moves_if_its_node_has_no_room(shop: AppCluster) -> None:
    for image in ("app", "app:2"):
        assert (
            await shop.deploy(app(mail=service(ports=MESH, cpus=1.5, image=image)))
        ).succeeded
    assert len(tried(shop, "mail")) == 2


@simulated
async def test_status_shows_the_nodes_that_see_clients(shop: AppCluster) -> None:
    for node in list(shop.memory.nodes()):
        key, name = NodeAddresses.id_for(node.id), node.hostname
        record = NodeAddresses(id=key, node_id=node.id, public=(name,), contact=name)
        await shop.manager.write(Create(record))
    await shop.deploy(app(mail=service(ports=MESH, on="w1")))
    assert "sees its clients' IP addresses only at its own node" in shop.notices
    assert shown(shop) == {"w1"}
    await shop.deploy(app(mail=service(ports=MESH, on="w1", deploy={"replicas": 2})))
    assert shown(shop) == {"m1"}
    local = {"replicas": 2, "labels": {"shoal.ingress.local-only": "true"}}
    await shop.deploy(app(mail=service(ports=MESH, on="w1", deploy=local)))
    assert shown(shop) == {"w1"}


@simulated
async def test_every_deploy_warns_of_failing_spf_checks_until_clients_keep_their_address(
    shop: AppCluster,
) -> None:
    for _ in range(2):
        await shop.deploy(app(mail=service(ports=MESH)))
        assert "warning: service mail: on port 2525, a client" in shop.notices
        assert "SPF checks" in shop.notices
    local = {"labels": {"shoal.ingress.local-only": "true"}}
    for fixed in (service(ports=MESH, deploy=local), service(ports=HOST_MODE)):
        await shop.deploy(app(mail=fixed))
        assert "SPF checks" not in shop.notices
