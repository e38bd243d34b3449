"""The task of a single-task service is known by its virtual IP, on real overlay networks."""

import asyncio
import contextlib
import random
import socket
from collections.abc import AsyncIterator, Iterator

import pytest
from msgspec.structs import replace

from agent.network.desired_state import Attachment, Endpoint
from agent.network.dns.container_dns import ContainerDns
from agent.network.dns.service_discovery import DnsServiceDiscovery, OptionalDescriptorKeeper
from agent.network.host_network import HostNetwork
from agent.network.nftables import own_address_rules
from shoal.model.assignment import NetworkService, Subnet
from shoal.model.ids import NetworkID, ServiceID
from tests.integration.network.lab import (
    LOCAL,
    ask,
    connect,
    gateway_network,
    in_host,
    inside,
    leftovers,
    namespace,
    running,
    serving,
    within,
)
from tests.integration.network.managers import Managers
from tests.integration.network.test_agent_restart_dns import resolve
from tests.polling import until

pytestmark = [pytest.mark.root, pytest.mark.usefixtures("lab")]

RED = NetworkID("red")
VIPS = {"db": ("10.50.1.1", "fd50::101"), "web": ("10.50.1.2", "fd50::102")}
DB, WEB = VIPS["db"][0], VIPS["web"][0]
PORT = 7946


class App(Managers):
    """The single-task services `db` and `web`; a task's name starts with its service's."""

    def __init__(self, hosts: dict[str, HostNetwork]) -> None:
        super().__init__(hosts)
        for name, addresses in VIPS.items():
            self.services[f"red/{name}"] = NetworkService(
                network_id=RED,
                service_id=ServiceID(name),
                name=name,
                virtual_ips=addresses,
                app="shop",
                is_single=True,
            )

    async def start(
        self, task: str, host: str, number: int, slot: int = 1, *, is_serving: bool = True
    ) -> Endpoint:
        self.place(task, "red", host, number)
        await self.set_task(
            task, service_id=task.partition(".")[0], slot=slot, serving=is_serving
        )
        attachments = [self.attachment(task, "red"), Attachment(network="mesh")]
        return await self._hosts[host].attach(task, attachments)

    async def set_task(self, task: str, **fields: object) -> None:
        self.endpoints[f"red/{task}"] = replace(self.endpoints[f"red/{task}"], **fields)
        await self.assign()

    async def set_service(self, name: str, **fields: object) -> None:
        self.services[f"red/{name}"] = replace(self.services[f"red/{name}"], **fields)
        await self.assign()


@pytest.fixture
async def app() -> AsyncIterator[App]:
    async with contextlib.AsyncExitStack() as stack:
        hosts = {}
        for host in "ab":
            dns = ContainerDns(OptionalDescriptorKeeper(None), {}, random.Random(1), tuple)
            discovery = DnsServiceDiscovery(dns)
            hosts[host] = HostNetwork(
                prefix=f"t{host}",
                local_subnet=LOCAL,
                namespace=namespace(host),
                service_discovery=discovery,
            )
            await hosts[host].start()
            await hosts[host].set_gateway_network(gateway_network(host))
            stack.push_async_callback(hosts[host].destroy)
            stack.push_async_callback(dns.stop)
            await stack.enter_async_context(running(discovery))
        yield App(hosts)
    assert leftovers("a") + leftovers("b") == ""


@contextlib.contextmanager
def bound(task: Endpoint, address: str) -> Iterator[socket.socket]:
    with inside(task.netns_path, lambda: socket.socket(type=socket.SOCK_DGRAM)) as made:
        made.bind((address, PORT))
        made.settimeout(3)
        yield made


def sender_seen(sender: socket.socket, address: str, receiver: socket.socket) -> object:
    sender.sendto(b"gossip", (address, PORT))
    return receiver.recvfrom(16)[1]


async def source_seen(client: Endpoint, address: str) -> str:
    return (await ask(client.netns_path, address, 80))[1]


@pytest.mark.parametrize("host", ["a", "b"])
async def test_connections_come_from_the_address_of_the_name(app: App, host: str) -> None:
    db, web = await app.start("db.1", "a", 10), await app.start("web.1", host, 11)
    for task in (db, web):
        for name in ("db", "tasks.db"):
            assert await resolve(task.netns_path, name) == [DB]
    assert db.own_addresses == VIPS["db"]
    listed = within(db.netns_path, "ip", "-o", "-4", "address", "show", "eth0")
    assert [line.split()[3] for line in listed.splitlines()] == [f"{DB}/16"]
    async with serving(db.netns_path, "db"):
        for version in (0, 1):
            assert await source_seen(web, VIPS["db"][version]) == VIPS["web"][version]
            assert await source_seen(db, VIPS["db"][version]) == VIPS["db"][version]
        assert await source_seen(web, "10.50.0.10") == WEB


async def test_datagrams_keep_address_and_port_after_the_loss_of_a_node(app: App) -> None:
    db, web = await app.start("db.1", "b", 10), await app.start("web.1", "a", 11)
    with bound(web, WEB) as peer, bound(db, DB) as old:
        assert sender_seen(old, WEB, peer) == (DB, PORT)
        assert sender_seen(peer, DB, old) == (WEB, PORT)
        await app.set_task("db.1", serving=False)  # it keeps running
        assert sender_seen(old, WEB, peer) == (DB, PORT)
        with bound(await app.start("db.2", "a", 12), DB) as new:
            assert sender_seen(new, WEB, peer) == (DB, PORT)
            assert sender_seen(peer, DB, new) == (WEB, PORT)
            assert sender_seen(old, WEB, peer) == ("10.50.0.10", PORT)


async def test_datagram_to_a_closed_port_is_refused(app: App) -> None:
    await app.start("db.1", "b", 10)
    with bound(await app.start("web.1", "a", 11), WEB) as client:
        client.connect((DB, PORT))
        client.send(b"anyone?")
        with pytest.raises(ConnectionRefusedError):
            client.recv(16)


async def test_connection_is_refused_without_a_task_and_held_during_an_update(app: App) -> None:
    web = await app.start("web.1", "a", 11)
    with pytest.raises(ConnectionRefusedError):
        await source_seen(web, DB)
    await app.set_service("db", holding=True)
    async with asyncio.TaskGroup() as group:
        held = group.create_task(ask(web.netns_path, DB, 80, within=20))
        db = await app.start("db.1", "b", 10, is_serving=False)
        async with serving(db.netns_path, "db"):
            assert not held.done()
            await app.set_task("db.1", serving=True)
            assert await held == ("db", WEB)


async def test_scaled_service_balances_its_address_and_keeps_connections(app: App) -> None:
    first, web = await app.start("db.1", "a", 10), await app.start("web.1", "b", 11)
    async with serving(first.netns_path, "first"), serving(web.netns_path, "web"):
        outgoing = await connect(first.netns_path, WEB, 80)
        await app.set_service("db", is_single=False)
        second = await app.start("db.2", "b", 12, slot=2)
        async with serving(second.netns_path, "second"):
            answers = {(await ask(web.netns_path, DB, 80))[0] for _ in range(30)}
            assert answers == {"first", "second"}
            tasks = sorted(await resolve(web.netns_path, "tasks.db"))
            assert [(await ask(web.netns_path, a, 80))[0] for a in tasks] == ["first", "second"]
            assert [await source_seen(task, WEB) for task in (first, second)] == tasks
            assert sorted(await resolve(first.netns_path, "db")) == [tasks[1], DB]
        assert await outgoing.echo()
        await outgoing.close()
        await app.set_task("db.1", serving=False)
        await app.set_service("db", is_single=True)
        assert await source_seen(second, WEB) == DB


async def test_task_restores_its_rules_after_a_flush(app: App) -> None:
    db, web = await app.start("db.1", "a", 10), await app.start("web.1", "b", 11)
    for command in ("flush ruleset", f"flush table inet {own_address_rules.TABLE}"):
        for task in (db, web):
            before = within(task.netns_path, "nft", "list", "ruleset").count("snat ip")
            within(task.netns_path, "nft", command)
            await until(
                lambda path=task.netns_path, count=before: (
                    within(path, "nft", "list", "ruleset").count("snat ip") == count
                )
            )
        async with serving(db.netns_path, "db"):
            assert await source_seen(web, DB) == WEB


async def test_task_can_masquerade_what_it_routes(app: App) -> None:
    db, web = await app.start("db.1", "a", 10), await app.start("web.1", "b", 11)
    tunnel = (
        f"ip link add vpn type veth peer vpn netns {namespace('c')}; ip link set vpn up;"
        " ip address add 10.8.0.1/24 dev vpn; echo 1 >/proc/sys/net/ipv4/ip_forward;"
        " nft 'add table ip vpn; add chain ip vpn out { type nat hook postrouting priority"
        " 100; }; add rule ip vpn out oifname eth0 masquerade'"
    )
    within(web.netns_path, "sh", "-ec", tunnel)
    try:
        client = "ip address add 10.8.0.2/24 dev vpn; ip link set vpn up"
        in_host("c", "sh", "-ec", f"{client}; ip route add 10.50.0.0/16 via 10.8.0.1")
        async with serving(db.netns_path, "db"):
            assert (await ask(namespace("c"), "10.50.0.10", 80))[1] == WEB
    finally:
        in_host("c", "ip", "link", "delete", "vpn")


async def test_virtual_ip_can_be_in_another_subnet_than_the_task(app: App) -> None:
    further = Subnet(subnet="10.51.0.0/24")
    app.networks[RED] = replace(
        app.networks[RED], subnets=(*app.networks[RED].subnets, further)
    )
    await app.set_service("db", virtual_ips=("10.51.0.2",))
    db, web = await app.start("db.1", "a", 10), await app.start("web.1", "b", 11)
    async with serving(db.netns_path, "db"), serving(web.netns_path, "web"):
        assert await source_seen(db, WEB) == "10.51.0.2"
        assert await source_seen(web, "10.51.0.2") == WEB
