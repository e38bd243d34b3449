"""Three hosts, real kernel: the gateway network and published ports."""

import asyncio
import re
import socket
from pathlib import Path

import msgspec
import pytest

from agent.network.desired_state import Backend, Endpoint, IngressPort, PortBinding
from agent.network.proxy_access import route_through_gateway
from shoal.model.errors import AlreadyExists, FailedPrecondition
from tests.integration.network.lab import (
    ADDRESSES,
    ON_BRIDGE,
    ON_GWBRIDGE,
    OUTSIDE,
    SUBNETS,
    Networks,
    ask,
    connect,
    gateway_network,
    in_host,
    ingress,
    inside,
    listed_rules,
    namespace,
    serving,
    set_bridge_filter,
)

pytestmark = [pytest.mark.root, pytest.mark.usefixtures("lab")]


@pytest.mark.parametrize("filtered", ["0", "1"])
async def test_hosts_reach_tasks_directly_but_tasks_need_published_ports(
    networks: Networks, filtered: str
) -> None:
    for host, host_network in networks.items():
        set_bridge_filter(host, filtered)
        await host_network.repair()
    one = await networks["a"].attach("one", ON_GWBRIDGE)
    two = await networks["b"].attach("two", ON_GWBRIDGE)
    near = await networks["b"].attach("near", ON_GWBRIDGE)
    for host_network in networks.values():
        await host_network.set_ingress([ingress(8080, two)])
    async with serving(two.netns_path, "two"):
        for address in (two.default_interface.ipv4, two.default_interface.ipv6):
            for host in SUBNETS:
                assert (await ask(namespace(host), address, 80))[0] == "two"
            for client in (one, near):
                with pytest.raises((TimeoutError, OSError)):
                    await ask(client.netns_path, address, 80, within=0.5)
        for client, host in ((one, "a"), (near, "b"), (two, "b")):
            assert (await ask(client.netns_path, ADDRESSES[host], 8080))[0] == "two"


@pytest.mark.parametrize("filtered", ["0", "1"])
async def test_the_ingress_proxy_reaches_routed_ports_only(
    networks: Networks, filtered: str
) -> None:
    for host, host_network in networks.items():
        set_bridge_filter(host, filtered)
        await host_network.repair()
    proxy = await networks["a"].attach("proxy", ON_GWBRIDGE)
    other = await networks["a"].attach("other", ON_GWBRIDGE)
    for client in (proxy, other):
        await asyncio.to_thread(route_through_gateway, client.netns_path, client.first)
    for host in ("a", "b"):
        task = await networks[host].attach("task", ON_GWBRIDGE)
        address = task.first.ipv4
        await networks["a"].set_proxy_access("proxy", frozenset({(address, 80)}))
        async with serving(task.netns_path, "web"), serving(task.netns_path, "admin", 81):
            for client, port in ((proxy, 81), (other, 80)):
                with pytest.raises((TimeoutError, OSError)):
                    await ask(client.netns_path, address, port, within=0.2)
            for _ in range(3):
                assert (await ask(proxy.netns_path, address, 80))[0] == "web"
    assert f"{proxy.first.ipv4} . " in listed_rules("a")
    await networks["a"].detach("proxy")
    assert f"{proxy.first.ipv4} . " not in listed_rules("a")


async def test_routing_mesh_port_is_reachable_on_every_host(networks: Networks) -> None:
    one = await networks["a"].attach("one", ON_GWBRIDGE)
    two = await networks["b"].attach("two", ON_GWBRIDGE)
    person = await networks["c"].attach("person", ON_BRIDGE)
    for host_network in networks.values():
        await host_network.set_ingress([ingress(8080, one, two)])
    async with serving(one.netns_path, "one"), serving(two.netns_path, "two"):
        for host, expected in (("a", {"one"}), ("b", {"two"}), ("c", {"one", "two"})):
            address = ADDRESSES[host]
            pairs: list[tuple[Path | str, str]] = [
                (namespace(OUTSIDE), address),
                (namespace(host), address),
                (namespace(host), "127.0.0.1"),
                (one.netns_path, address),
                (person.netns_path, address),
            ]
            for client, target in pairs:
                answers = [await ask(client, target, 8080) for _ in range(20)]
                assert {server for server, _ in answers} == expected, (host, target)


async def test_client_address_is_kept_for_local_tasks_only(networks: Networks) -> None:
    one = await networks["a"].attach("one", ON_GWBRIDGE)
    for host_network in networks.values():
        await host_network.set_ingress([ingress(8080, one)])
    async with serving(one.netns_path, "one"):
        assert await ask(namespace(OUTSIDE), ADDRESSES["a"], 8080) == (
            "one",
            ADDRESSES[OUTSIDE],
        )
        _, forwarded = await ask(namespace(OUTSIDE), ADDRESSES["b"], 8080)
        assert forwarded.startswith("192.88.99.")


async def test_container_reaches_itself_through_the_routing_mesh(networks: Networks) -> None:
    one = await networks["a"].attach("one", ON_GWBRIDGE)
    await networks["a"].set_ingress([ingress(8080, one)])
    async with serving(one.netns_path, "one"):
        assert await ask(one.netns_path, ADDRESSES["a"], 8080) == ("one", "10.98.1.1")


async def test_removed_backend_keeps_its_connections(networks: Networks) -> None:
    one = await networks["a"].attach("one", ON_GWBRIDGE)
    two = await networks["b"].attach("two", ON_GWBRIDGE)
    await networks["c"].set_ingress([ingress(8080, one)])
    async with serving(one.netns_path, "one"), serving(two.netns_path, "two"):
        old = await connect(namespace(OUTSIDE), ADDRESSES["c"], 8080)
        await networks["c"].set_ingress([ingress(8080, two)])
        assert (await ask(namespace(OUTSIDE), ADDRESSES["c"], 8080))[0] == "two"
        await networks["c"].set_ingress([ingress(8080)])
        assert await old.echo()
        await networks["c"].set_ingress([])
        assert await old.echo()
        await old.close()


async def test_ingress_without_reachable_backend_refuses(networks: Networks) -> None:
    stranger = Backend(address="10.97.0.5", port=80)
    await networks["a"].set_ingress(
        [ingress(8080), IngressPort(published_port=8081, backends=(stranger,))]
    )
    for port in (8080, 8081):
        for client, address in [
            (namespace(OUTSIDE), ADDRESSES["a"]),
            (namespace("a"), "127.0.0.1"),
        ]:
            with pytest.raises(ConnectionRefusedError):
                await ask(client, address, port)


async def test_standalone_container_ports_are_published_until_detach(
    networks: Networks,
) -> None:
    web = await networks["a"].attach(
        "web",
        ON_BRIDGE,
        [
            PortBinding(container_port=80, host_port=8080),
            PortBinding(container_port=80),
            PortBinding(container_port=80, host_port=9090, host_ip="127.0.0.1"),
        ],
    )
    random_port = web.ports[1].host_port
    assert 32768 <= random_port <= 60999
    other = await networks["a"].attach("other", ON_BRIDGE)
    async with serving(web.netns_path, "web"):
        for port in (8080, random_port):
            assert await ask(namespace(OUTSIDE), ADDRESSES["a"], port) == (
                "web",
                ADDRESSES[OUTSIDE],
            )
            assert (await ask(namespace("a"), ADDRESSES["a"], port))[0] == "web"
            assert (await ask(namespace("a"), "127.0.0.1", port))[0] == "web"
            assert (await ask(other.netns_path, ADDRESSES["a"], port))[0] == "web"
            assert (await ask(web.netns_path, ADDRESSES["a"], port))[0] == "web"
        assert (await ask(namespace("a"), "127.0.0.1", 9090))[0] == "web"
        with pytest.raises(ConnectionRefusedError):
            await ask(namespace(OUTSIDE), ADDRESSES["a"], 9090)
        with pytest.raises(TimeoutError):
            await ask_loopback_by_gateway(other, 9090)
        await networks["a"].detach("web")
        with pytest.raises(ConnectionRefusedError):
            await ask(namespace(OUTSIDE), ADDRESSES["a"], 8080)


async def ask_loopback_by_gateway(client: Endpoint, port: int) -> None:
    """Connect from a container to 127.0.0.1, routed through its host."""
    enter = ["nsenter", f"--net={client.netns_path}"]
    for command in (
        ["ip", "link", "set", "lo", "down"],
        ["sysctl", "-qw", "net.ipv4.conf.eth0.route_localnet=1"],
        [
            "ip",
            "route",
            "add",
            "127.0.0.0/8",
            "via",
            client.default_interface.gateway,
            "src",
            client.default_interface.ipv4,
        ],
    ):
        process = await asyncio.create_subprocess_exec(*enter, *command)
        assert await process.wait() == 0, command
    made = inside(client.netns_path, socket.socket)
    with made:
        made.bind((client.default_interface.ipv4, 0))
        async with asyncio.timeout(0.5):
            await asyncio.get_running_loop().sock_connect(made, ("127.0.0.1", port))


async def test_host_mode_port_is_open_only_on_the_host_of_the_task(networks: Networks) -> None:
    task = await networks["a"].attach(
        "task", ON_GWBRIDGE, [PortBinding(container_port=80, host_port=8080)]
    )
    async with serving(task.netns_path, "task"):
        assert (await ask(namespace(OUTSIDE), ADDRESSES["a"], 8080))[0] == "task"
        with pytest.raises(ConnectionRefusedError):
            await ask(namespace(OUTSIDE), ADDRESSES["b"], 8080)


async def test_udp_port_is_published_on_every_host(networks: Networks) -> None:
    one = await networks["a"].attach("one", ON_GWBRIDGE)
    entry = IngressPort(
        protocol="udp",
        published_port=5300,
        backends=(Backend(address=one.default_interface.ipv4, port=53),),
    )
    for host_network in networks.values():
        await host_network.set_ingress([entry])
    server = inside(one.netns_path, lambda: _udp(("0.0.0.0", 53)))
    loop = asyncio.get_running_loop()
    with server:
        for host in SUBNETS:
            with inside(namespace(OUTSIDE), _udp) as client:
                async with asyncio.timeout(20):
                    await loop.sock_sendto(client, b"question", (ADDRESSES[host], 5300))
                    data, sender = await loop.sock_recvfrom(server, 100)
                    assert data == b"question"
                    await loop.sock_sendto(server, b"answer", sender)
                    assert (await loop.sock_recv(client, 100)) == b"answer"


def _udp(bind: tuple[str, int] | None = None) -> socket.socket:
    made = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    if bind:
        made.bind(bind)
    return made


async def test_udp_client_moves_to_the_next_backend(networks: Networks) -> None:
    tasks = [await networks["a"].attach(name, ON_GWBRIDGE) for name in ("one", "two")]
    loop = asyncio.get_running_loop()
    with inside(namespace(OUTSIDE), lambda: _udp(("0.0.0.0", 4444))) as client:
        for task in tasks:
            backend = Backend(address=task.default_interface.ipv4, port=53)
            entry = IngressPort(protocol="udp", published_port=5300, backends=(backend,))
            await networks["a"].set_ingress([entry])
            with inside(task.netns_path, lambda: _udp(("0.0.0.0", 53))) as server:
                async with asyncio.timeout(20):
                    await loop.sock_sendto(client, b"question", (ADDRESSES["a"], 5300))
                    assert await loop.sock_recv(server, 100) == b"question"


async def test_unpublished_port_and_the_other_network_are_closed(networks: Networks) -> None:
    web = await networks["a"].attach("web", ON_BRIDGE)
    task = await networks["a"].attach("task", ON_GWBRIDGE)
    for subnet in ("172.29.0.0/16", "10.98.0.0/16"):
        in_host(OUTSIDE, "ip", "route", "replace", subnet, "via", ADDRESSES["a"])
    async with serving(web.netns_path, "web"), serving(task.netns_path, "task"):
        pairs: list[tuple[Path | str, Endpoint]] = [
            (namespace(OUTSIDE), web),
            (namespace(OUTSIDE), task),
            (web.netns_path, task),
            (task.netns_path, web),
        ]
        for client, target in pairs:
            with pytest.raises(TimeoutError):
                await ask(client, target.default_interface.ipv4, 80, within=0.5)
        assert (await ask(namespace("a"), web.default_interface.ipv4, 80))[0] == "web"


async def test_egress_is_masqueraded(networks: Networks) -> None:
    web = await networks["a"].attach("web", ON_BRIDGE)
    task = await networks["b"].attach("task", ON_GWBRIDGE)
    async with serving(namespace(OUTSIDE), "outside", 7000):
        for client, host in ((web, "a"), (task, "b")):
            answer = await ask(client.netns_path, ADDRESSES[OUTSIDE], 7000)
            assert answer == ("outside", ADDRESSES[host])


async def test_port_conflict_error_names_the_port(networks: Networks) -> None:
    net = networks["a"]
    sentence = re.escape("Bind for 0.0.0.0:8080 failed: port is already allocated")
    binding = PortBinding(container_port=80, host_port=8080)
    async with serving(namespace("a"), "foreign", 8080):
        with pytest.raises(FailedPrecondition, match=sentence):
            await net.attach("web", ON_BRIDGE, [binding])
        await net.set_ingress([ingress(8080)])
        assert len(net.taken_ports) == 1
        # the other process keeps its traffic
        assert (await ask(namespace(OUTSIDE), ADDRESSES["a"], 8080))[0] == "foreign"
    await net.set_ingress([])
    await net.attach("web", ON_BRIDGE, [binding])
    with pytest.raises(FailedPrecondition, match=sentence):
        await net.attach("more", ON_BRIDGE, [binding])
    with pytest.raises(OSError, match="in use"), _udp() as _:
        _listen_on(8080)
    await net.set_ingress([ingress(8080)])
    assert len(net.taken_ports) == 1
    await net.detach("web")
    await net.attach("more", ON_BRIDGE, [PortBinding(container_port=80, host_port=8082)])


def _listen_on(port: int) -> None:
    failures: list[OSError] = []

    def make() -> socket.socket:
        made = socket.socket()
        made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            made.bind(("0.0.0.0", port))
        except OSError as error:
            failures.append(error)
        return made

    inside(namespace("a"), make).close()
    raise failures[0]


async def test_network_none_has_loopback_only(networks: Networks) -> None:
    alone = await networks["a"].attach("alone", ())
    async with serving(alone.netns_path, "alone"):
        assert (await ask(alone.netns_path, "127.0.0.1", 80))[0] == "alone"
        with pytest.raises(OSError, match="unreachable"):
            await ask(alone.netns_path, ADDRESSES["a"], 80)
    with pytest.raises(AlreadyExists):
        await networks["a"].attach("alone", ())


async def test_gateway_network_can_be_removed_and_changed(networks: Networks) -> None:
    net = networks["a"]
    await net.attach("task", ON_GWBRIDGE)
    with pytest.raises(FailedPrecondition, match="task"):
        await net.set_gateway_network(None)
    await net.detach("task")
    await net.set_gateway_network(None)
    assert "ta-x" not in in_host("a", "ip", "-o", "link")
    with pytest.raises(FailedPrecondition, match="no subnet"):
        await net.attach("task", ON_GWBRIDGE)
    moved = msgspec.structs.replace(
        gateway_network("a"), subnet="10.98.77.0/24", vni=4000, udp_port=4790
    )
    await net.set_gateway_network(moved)
    assert (await net.attach("task", ON_GWBRIDGE)).default_interface.ipv4 == "10.98.77.2"


async def test_host_end_of_a_containers_link_gets_no_address(networks: Networks) -> None:
    endpoint = await networks["a"].attach("one", ON_GWBRIDGE)
    async with serving(endpoint.netns_path, "one"):
        assert (await ask(namespace("a"), endpoint.default_interface.ipv6, 80))[0] == "one"
    shown = in_host("a", "ip", "-d", "address", "show", "dev", endpoint.default_interface.link)
    assert "inet" not in shown
