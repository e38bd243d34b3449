"""The mesh's device and rules, with real WireGuard and nftables."""

import asyncio
import os
import signal
import socket
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from tests.integration.network.lab import (
    ADDRESSES,
    ADDRESSES6,
    ON_BRIDGE,
    ON_GWBRIDGE,
    OUTSIDE,
    connect,
    in_host,
    ingress,
    inside,
    leftovers,
    namespace,
    serving,
    set_bridge_filter,
    within,
)
from tests.integration.network.mesh_lab import (
    INNER,
    PORTS,
    SUBNET,
    MeshHosts,
    answers,
    await_answer,
    running_mesh,
    topology_of,
)
from tests.integration.network.sniffing import packet_socket, sniffing, userspace_programs
from tests.polling import until

pytestmark = [pytest.mark.root, pytest.mark.usefixtures("lab")]

OWN_PORTS = (2377, 2378, 2384, 7946)
OPEN_PORTS = (2376, 2385, 9323)
ROUNDS = 3  # on a busy machine, a datagram can be lost while a path changes


@pytest.fixture
async def mesh(tmp_path: Path) -> AsyncIterator[MeshHosts]:
    async with running_mesh(tmp_path) as hosts, AsyncExitStack() as servers:
        for name in hosts:
            await servers.enter_async_context(serving(namespace(name), name))
        await await_answer(namespace("b"), INNER["c"], 80)
        yield hosts
    in_host("a", "nft", "add table ip filter; delete table ip filter")
    for name in INNER:
        assert leftovers(name) == ""
        assert SUBNET not in in_host(name, "ip", "route")


def capture(host: str, device: str):
    return sniffing(inside(namespace(host), lambda: packet_socket(device)))


def send(path: Path | str, address: str, port: int, text: bytes, source: str = "") -> None:
    with inside(path, lambda: socket.socket(type=socket.SOCK_DGRAM)) as sender:
        sender.bind((source, 0))
        sender.sendto(text, (address, port))


@pytest.mark.slow
async def test_relay_carries_containers_traffic_as_ciphertext(mesh: MeshHosts) -> None:
    in_host("a", "iptables", "-w", "-N", "DOCKER-USER")
    in_host("a", "iptables", "-w", "-A", "FORWARD", "-j", "DOCKER-USER")
    in_host("a", "iptables", "-w", "-P", "FORWARD", "DROP")
    await mesh["a"].network.repair()
    for host in mesh.values():
        await host.connect_containers()
    task = await mesh["c"].network.attach("task", ON_GWBRIDGE)
    await mesh["b"].network.set_ingress([ingress(8080, task)])
    assert "mtu 1310" in within(task.netns_path, "ip", "link")
    async with serving(task.netns_path, "task"):
        await await_answer(namespace(OUTSIDE), ADDRESSES["b"], 8080)
        with (
            capture("a", mesh["a"].device) as on_relay,
            capture("a", "eth0") as on_wire,
            capture("c", mesh["c"].device) as at_target,
        ):
            connection = await connect(namespace(OUTSIDE), ADDRESSES["b"], 8080, 30)
            assert await connection.echo(b"still here" * 5000, within=30)
            await connection.close()
        mesh["c"].run(f"ip link del {mesh['c'].device}")
        await await_answer(namespace(OUTSIDE), ADDRESSES["b"], 8080)
    assert at_target.holds(b"still here")
    assert sum(map(len, on_relay.frames)) > 20_000  # the capture's buffer holds only a part
    assert not on_relay.holds(b"still here")
    assert not on_wire.holds(b"still here")


@pytest.mark.slow
async def test_guards_close_ports_to_outsiders_and_containers(mesh: MeshHosts) -> None:
    set_bridge_filter("b", "1")
    container = (await mesh["b"].network.attach("container", ON_BRIDGE)).netns_path
    outside = namespace(OUTSIDE)
    async with AsyncExitStack() as stack:
        for port in (*OWN_PORTS, *OPEN_PORTS):
            for name in "ab":
                await stack.enter_async_context(serving(namespace(name), name, port))
        for port in OPEN_PORTS:
            await await_answer(outside, ADDRESSES["a"], port)
            await await_answer(container, INNER["a"], port)
        for port in OWN_PORTS:
            await await_answer(namespace("b"), INNER["a"], port)
            await await_answer(namespace("a"), INNER["a"], port)
            ways = [(outside, ADDRESSES["a"]), (outside, ADDRESSES6["a"])]
            ways += [(container, INNER["a"]), (container, INNER["b"])]
            assert [way for way in ways if await answers(*way, port, 0.2)] == []

        with capture("a", mesh["a"].device) as seen:
            for _ in range(ROUNDS):
                for port in (52259, PORTS["a"], 4789):
                    send(container, INNER["a"], port, b"refused")
                send(container, INNER["a"], 5353, b"allowed")
                await await_answer(container, INNER["a"], 80)
        assert (seen.holds(b"allowed"), seen.holds(b"refused")) == (True, False)

        in_host(OUTSIDE, "ip", "route", "add", SUBNET, "via", ADDRESSES["a"])
        stack.callback(in_host, OUTSIDE, "ip", "route", "del", SUBNET)
        assert not await answers(outside, INNER["a"], 80)
        assert not await answers(outside, INNER["b"], 80)

        vxlan = stack.enter_context(
            inside(namespace("a"), lambda: socket.socket(type=socket.SOCK_DGRAM))
        )
        vxlan.bind(("", 4789))
        send(outside, ADDRESSES["a"], 4789, b"outside")
        for _ in range(ROUNDS):
            send(namespace("b"), INNER["a"], 4789, b"inside")
            await await_answer(namespace("b"), INNER["a"], 80)
        async with asyncio.timeout(30):
            assert await asyncio.get_running_loop().sock_recv(vxlan, 100) == b"inside"

        mesh["a"].stop()
        mesh["a"].save(topology_of(mesh["a"], mesh["b"], is_join_port_open=True))
        mesh["a"].start()
        await await_answer(outside, ADDRESSES["a"], 2378)
        assert not await answers(outside, ADDRESSES["a"], 2377)
        shown = f"wg show {mesh['a'].device} peers"
        await until(lambda: mesh["a"].run(shown).split() == [mesh["b"].public_key])


@pytest.mark.slow
async def test_device_outlives_the_agent_and_returns_after_damage(mesh: MeshHosts) -> None:
    a, b = mesh["a"], mesh["b"]
    assert b.files.key_path.stat().st_mode & 0o777 == 0o600
    await until(lambda: len(a.files.load_endpoints()) == 2, seconds=90)
    link = b.run(f"ip -o link show {b.device}")
    b.stop()
    await await_answer(namespace("c"), INNER["b"], 80)
    b.start()

    b.run("nft flush ruleset")
    await until(lambda: "chain leaks" in b.run("nft list ruleset"))
    b.run(f"ip route flush {SUBNET}")
    await until(lambda: b.run("ip route").count(SUBNET) == 2)
    b.run(f"ip address flush {b.device}")
    await until(b.has_address)
    assert b.run(f"ip -o link show {b.device}") == link

    for pid in userspace_programs(a.device):
        os.kill(pid, signal.SIGKILL)
    a.run(f"ip link del {a.device}")
    await await_answer(namespace("a"), INNER["c"], 80)

    b.stop()
    b.run(f"ip route add default via {ADDRESSES[OUTSIDE]}")
    b.run(f"ip link del {b.device}")
    with pytest.raises(OSError, match="No route to host"):
        send(namespace("b"), INNER["a"], 4789, b"in the clear")
    b.run("ip route del default")
    b.start()
    await await_answer(namespace("b"), INNER["c"], 80)
