"""Encrypted networks on three hosts: confidentiality, failures, repair, key rotation."""

import asyncio
import contextlib
import os
import signal
import socket
import subprocess
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from shutil import which
from typing import Any

import pytest
from msgspec.structs import replace
from structlog.testing import capture_logs

from agent.network.desired_state import Endpoint, Peer
from agent.network.host_network import HostNetwork
from agent.network.tunnel_plan import ROTATE_SECONDS, inner_address
from shoal.model.errors import Unavailable
from tests.integration.network.lab import (
    ADDRESSES,
    LOCAL,
    SUBNETS,
    ask,
    connect,
    gateway_network,
    in_host,
    inside,
    leftovers,
    namespace,
    serving,
)
from tests.integration.network.managers import Managers
from tests.integration.network.sniffing import (
    packet_socket,
    sniffing,
    userspace_programs,
    userspace_sockets,
)
from tests.polling import until
from tests.tools import UNSUPPORTED

pytestmark = [pytest.mark.root, pytest.mark.usefixtures("lab")]

VNI, CLEAR_VNI = 4100, 4097
PREFIX = f"s{os.getpid() % 10000:04d}"
"""All network namespaces of a machine share the `wireguard-go` sockets."""
# Handshakes are 5 s apart and cancel out if both sides start at the same time.
after_handshake = partial(until, seconds=40, pause=0.05)


class ShiftedClock:
    """The system clock plus an offset."""

    def __init__(self) -> None:
        self.ahead = timedelta()

    def now(self) -> datetime:
        return datetime.now(UTC) + self.ahead  # noqa: TID251 - the kernel's handshakes carry it


class Sealed:
    """Three hosts that receive each other's keys, as if from managers."""

    def __init__(self) -> None:
        self.clocks = {host: ShiftedClock() for host in SUBNETS}
        self.hosts: dict[str, HostNetwork] = {}
        self.managers = Managers(self.hosts)
        self.repairing: dict[str, asyncio.Task[None]] = {}
        self._news = asyncio.Event()

    async def open(self, host: str) -> None:
        made = HostNetwork(
            prefix=f"{PREFIX}{host}",
            local_subnet=LOCAL,
            namespace=namespace(host),
            clock=self.clocks[host],
        )
        made.report_changed = self._news.set
        self.hosts[host] = made
        await made.start()
        await self.tell_mesh(host)
        self.repairing[host] = asyncio.create_task(made.run())  # noqa: TID251 - see `rest`

    async def close(self, host: str) -> None:
        await self.rest(host)
        await self.hosts[host].stop()

    async def rest(self, host: str) -> None:
        """Stop the repair loop on this host."""
        self.repairing[host].cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await self.repairing[host]

    async def tell_mesh(self, host: str) -> None:
        told = gateway_network(host)
        peers = tuple(
            Peer(
                node=peer.node,
                underlay=peer.underlay,
                subnet=peer.subnet,
                tunnel=self.hosts[peer.node].tunnel_keys if peer.node in self.hosts else (),
            )
            for peer in told.peers
        )
        await self.hosts[host].set_gateway_network(replace(told, peers=peers))

    async def relay(self) -> None:
        while True:
            await self._news.wait()
            self._news.clear()
            for host in list(self.hosts):
                await self.tell_mesh(host)

    def keys(self, host: str) -> set[str]:
        return {key.public_key for key in self.hosts[host].tunnel_keys}


@pytest.fixture
async def sealed() -> AsyncIterator[Sealed]:
    made = Sealed()
    for host in SUBNETS:
        await made.open(host)
    relaying = asyncio.create_task(made.relay())  # noqa: TID251 - ended below
    yield made
    relaying.cancel()
    for host in SUBNETS:
        await made.rest(host)
        await made.hosts[host].destroy()
        assert leftovers(host) == ""
    assert userspace_sockets(PREFIX) == []
    assert userspace_programs(PREFIX) == set()


def device(host: str, slot: int = 0) -> str:
    return f"{PREFIX}{host}-w{slot}"


async def reaches(client: Endpoint, address: str = "10.50.0.11", within: float = 1) -> bool:
    try:
        await ask(client.netns_path, address, 80, within)
    except OSError, TimeoutError:
        return False
    return True


async def pair(sealed: Sealed) -> tuple[Endpoint, Endpoint]:
    """Start tasks on the encrypted network on two hosts."""
    one = await sealed.managers.run("one", "a", 10, "secret")
    far = await sealed.managers.run("far", "b", 11, "secret")
    return one, far


def fabric() -> Path:
    return namespace("f")


async def test_tasks_reach_each_other_without_plaintext_on_the_link(sealed: Sealed) -> None:
    one, far = await pair(sealed)
    third = await sealed.managers.run("third", "c", 12, "secret")
    red = await sealed.managers.run("red", "a", 20, "red")
    red_far = await sealed.managers.run("red-far", "b", 21, "red")
    async with (
        serving(far.netns_path, "whisper"),
        serving(third.netns_path, "third"),
        serving(red_far.netns_path, "loudly"),
    ):
        await after_handshake(lambda: reaches(one))
        await after_handshake(lambda: reaches(far, "10.50.0.12"))
        with sniffing(inside(fabric(), lambda: packet_socket("fa"))) as seen:
            for address in ("10.50.0.11", "fd50::b"):
                assert (await ask(one.netns_path, address, 80))[0] == "whisper"
            assert (await ask(one.netns_path, "10.50.0.12", 80))[0] == "third"
            assert (await ask(red.netns_path, "10.50.0.21", 80))[0] == "loudly"
        assert seen.udp(51820)
        assert seen.vxlan(VNI) == []
        assert not seen.holds(b"whisper")
        # control: the capture does see unencrypted traffic
        assert seen.vxlan(CLEAR_VNI)
        assert seen.holds(b"loudly")
        assert not await reaches(red, within=0.3)
    assert "mtu 1390" in in_host("a", "ip", "link", "show", f"{PREFIX}a-v001004")
    assert "mtu 1390" in in_task(one, "ip", "link", "show", "eth0")


@pytest.mark.slow
async def test_unresponsive_peer_is_logged_once(sealed: Sealed) -> None:
    def told(logs: Sequence[Mapping[str, Any]], of: str) -> list[str]:
        return [str(entry["address"]) for entry in logs if entry["event"].startswith(of)]

    in_host("b", "nft", "add table inet deaf; add chain inet deaf in { type filter hook input"
            " priority -20; udp dport 51820 drop; }")  # fmt: skip
    try:
        await pair(sealed)
        await after_handshake(lambda: _knows(sealed, "a", "b"))
        with capture_logs() as logs:
            await sealed.hosts["a"].repair()
            assert told(logs, "a host does not answer") == []  # too early to warn
            sealed.clocks["a"].ahead += timedelta(seconds=20)
            for _ in range(2):
                await sealed.hosts["a"].repair()
            assert told(logs, "a host does not answer") == [ADDRESSES["b"]]
    finally:
        in_host("b", "nft", "delete table inet deaf")
    with capture_logs() as logs:
        await after_handshake(lambda: _answers(sealed, lambda: told(logs, "a host answers")))


async def _knows(sealed: Sealed, host: str, other: str) -> bool:
    """Whether the host's tunnel has the other host's key."""
    with contextlib.suppress(subprocess.CalledProcessError):
        shown = in_host(host, "wg", "show", device(host), "peers").split()
        return sealed.keys(other) <= {*shown} and bool(sealed.keys(other))
    return False


async def _answers(sealed: Sealed, told: Callable[[], list[str]]) -> bool:
    await sealed.hosts["a"].repair()
    return told() == [ADDRESSES["b"]]


def in_task(endpoint: Endpoint, *command: str) -> str:
    return in_host("a", "nsenter", f"--net={endpoint.netns_path}", *command)


async def test_unencrypted_packet_is_dropped_on_arrival(sealed: Sealed) -> None:
    one, _ = await pair(sealed)
    red = await sealed.managers.run("red", "a", 20, "red")
    with (
        inside(one.netns_path, _listener) as encrypted,
        inside(red.netns_path, _listener) as clear,
        inside(namespace("c"), lambda: socket.socket(type=socket.SOCK_DGRAM)) as sender,
    ):

        async def arrives_on_the_clear_network() -> bool:
            for packet in (_vxlan(VNI, 10), _vxlan(CLEAR_VNI, 20)):
                sender.sendto(packet, (ADDRESSES["a"], 4789))
            return await _heard(clear) == b"forged"

        # A new bridge port forwards a moment later.
        await after_handshake(arrives_on_the_clear_network)
        assert await _heard(encrypted) == b""


async def test_a_container_cannot_send_into_the_tunnel(sealed: Sealed) -> None:
    one, far = await pair(sealed)
    async with serving(far.netns_path, "far"):
        await after_handshake(lambda: reaches(one))
    inner = inner_address(SUBNETS["b"], 0)
    with (
        inside(far.netns_path, _listener) as listener,
        inside(one.netns_path, lambda: socket.socket(type=socket.SOCK_DGRAM)) as sender,
        inside(namespace("a"), lambda: socket.socket(type=socket.SOCK_DGRAM)) as host,
    ):
        sender.sendto(_vxlan(VNI, 11), (inner, 4789))
        assert await _heard(listener) == b""
        host.sendto(_vxlan(VNI, 11), (inner, 4789))  # what the kernel itself would do
        assert await _heard(listener) == b"forged"


async def test_no_plaintext_is_sent_when_the_tunnel_is_missing(sealed: Sealed) -> None:
    one, far = await pair(sealed)
    async with serving(far.netns_path, "far"):
        await after_handshake(lambda: reaches(one))
        for host in SUBNETS:
            await sealed.rest(host)
        inner = inner_address(SUBNETS["b"], 0)
        in_host("a", "ip", "link", "delete", device("a"))
        in_host("a", "ip", "route", "add", inner, "via", ADDRESSES["b"], "dev", "eth0")
        with sniffing(inside(fabric(), lambda: packet_socket("fa"))) as seen:
            assert not await reaches(one, within=0.5)
        assert seen.vxlan(VNI) == []
        in_host("a", "nft", "flush", "chain", "inet", f"shoal_{PREFIX}a", "sealed_output")
        with sniffing(inside(fabric(), lambda: packet_socket("fa"))) as seen:
            assert not await reaches(one, within=0.5)
        assert seen.vxlan(VNI)  # so the rule was blocking it
        in_host("a", "ip", "route", "del", inner)
        await sealed.hosts["a"].repair()
        await sealed.hosts["a"].repair()
        async with asyncio.timeout(15):
            while not await reaches(one):
                await sealed.hosts["a"].repair()


@pytest.mark.slow
@pytest.mark.parametrize(
    "damage",
    [
        "ip link delete {device}",
        "ip route flush dev {device}",
        "ip address flush dev {device}",
        "ip link set {device} down",
        "kill",
    ],
)
async def test_damage_is_repaired(sealed: Sealed, damage: str) -> None:
    one, far = await pair(sealed)
    before = sealed.keys("a")
    async with serving(far.netns_path, "far"):
        await after_handshake(lambda: reaches(one))
        if damage == "kill":
            programs = userspace_programs(f"{PREFIX}a")
            if not programs:
                pytest.skip(f"{UNSUPPORTED}: the kernel has WireGuard, so no program runs")
            for pid in programs:
                os.kill(pid, signal.SIGKILL)
        else:
            in_host("a", *damage.format(device=device("a")).split())
        await after_handshake(lambda: reaches(one))
    assert sealed.keys("a") == before


@pytest.mark.slow
async def test_connections_outlive_the_agent(sealed: Sealed) -> None:
    one, far = await pair(sealed)
    path = Path(f"/proc/{os.getpid()}/fd") / str(os.open(one.netns_path, os.O_RDONLY))
    async with serving(far.netns_path, "far"):
        await after_handshake(lambda: reaches(one))
        connection = await connect(one.netns_path, "10.50.0.11", 80)
        keys, sockets = sealed.keys("a"), _tunnel_sockets("a")
        await sealed.close("a")
        assert await connection.echo()
        await sealed.open("a")
        await sealed.hosts["a"].set_networks(sealed.managers.assignment("a"))
        await sealed.hosts["a"].adopt([one])
        assert (sealed.keys("a"), _tunnel_sockets("a")) == (keys, sockets)
        assert await connection.echo()
        assert (await ask(path, "10.50.0.11", 80))[0] == "far"
        await connection.close()
    os.close(int(path.name))


async def test_key_rotation_keeps_connections(sealed: Sealed) -> None:
    one, far = await pair(sealed)
    async with serving(far.netns_path, "far"):
        await after_handshake(lambda: reaches(one))
        connection = await connect(one.netns_path, "10.50.0.11", 80)
        old, sockets = sealed.keys("b"), _tunnel_sockets("a")
        sealed.clocks["b"].ahead = timedelta(seconds=ROTATE_SECONDS + 60)
        await sealed.hosts["b"].repair()
        assert sealed.keys("b") - old

        async def changed() -> bool:
            assert await connection.echo()
            return not {*in_host("a", "wg", "show", device("a"), "peers").split()} & old

        await after_handshake(changed)
        assert not sealed.keys("b") & old
        assert _tunnel_sockets("a") == sockets
        assert await connection.echo()
        await after_handshake(lambda: reaches(one))
        await connection.close()


@pytest.mark.slow
async def test_key_rotation_is_postponed_while_the_port_is_in_use(sealed: Sealed) -> None:
    one, far = await pair(sealed)
    async with serving(far.netns_path, "far"):
        await after_handshake(lambda: reaches(one))
        old = sealed.keys("b")
        with inside(namespace("b"), _port_51821):
            sealed.clocks["b"].ahead = timedelta(seconds=ROTATE_SECONDS + 60)
            await sealed.hosts["b"].repair()
            assert sealed.keys("b") == old
            assert await reaches(one)
        await sealed.hosts["b"].repair()
        assert len(sealed.keys("b")) == 2


@pytest.mark.slow
async def test_tunnel_is_removed_with_the_last_container(sealed: Sealed) -> None:
    one, far = await pair(sealed)
    async with serving(far.netns_path, "far"):
        await after_handshake(lambda: reaches(one))
    await sealed.managers.end("one", "a")
    assert sealed.keys("a") == set()
    assert device("a") not in in_host("a", "ip", "link")
    assert userspace_programs(f"{PREFIX}a") == set()
    assert sealed.keys("b")


@pytest.mark.slow
async def test_task_waits_until_the_tunnel_can_be_created(
    sealed: Sealed, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    wg = which("wg")
    assert wg is not None
    in_kernel = _kernel_has_wireguard()
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(
        Unavailable, match=r"network secret is encrypted: .* need the program wg"
    ):
        await sealed.managers.run("one", "a", 10, "secret")
    (tmp_path / "wg").symlink_to(wg)
    if not in_kernel:
        with pytest.raises(Unavailable, match="which this host's kernel lacks"):
            await sealed.managers.run("one", "a", 10, "secret")
        (tmp_path / "wireguard-go").write_text("#!/bin/sh\nexit 1\n")
        (tmp_path / "wireguard-go").chmod(0o755)
        with pytest.raises(Unavailable, match="check that /dev/net/tun exists"):
            await sealed.managers.run("one", "a", 10, "secret")
    monkeypatch.undo()
    with (
        inside(namespace("a"), _port_51820),
        pytest.raises(Unavailable, match="UDP port 51820, which another program is using"),
    ):
        await sealed.managers.run("one", "a", 10, "secret")
    assert sealed.keys("a") == set()
    await sealed.managers.run("red", "a", 20, "red")  # other networks are not blocked
    await sealed.managers.run("one", "a", 10, "secret")
    assert sealed.keys("a")


def _tunnel_sockets(host: str) -> set[str]:
    """Return the sockets' inodes; packets are lost if `wireguard-go` reopens one."""
    shown = in_host(host, "ss", "-Hulne", "sport = :51820").split()
    assert shown
    return {word for word in shown if word.startswith("ino:")}


def _kernel_has_wireguard() -> bool:
    try:
        in_host("c", "ip", "link", "add", f"{PREFIX}try", "type", "wireguard")
    except Exception:  # noqa: BLE001 - whatever it says, it has none
        return False
    in_host("c", "ip", "link", "delete", f"{PREFIX}try")
    return True


def _bound(port: int) -> socket.socket:
    made = socket.socket(type=socket.SOCK_DGRAM)
    made.bind(("0.0.0.0", port))
    return made


def _listener() -> socket.socket:
    return _bound(5555)


def _port_51820() -> socket.socket:
    return _bound(51820)


def _port_51821() -> socket.socket:
    return _bound(51821)


async def _heard(listener: socket.socket) -> bytes:
    try:
        async with asyncio.timeout(0.5):
            return await asyncio.get_running_loop().sock_recv(listener, 100)
    except TimeoutError:
        return b""


def _vxlan(vni: int, number: int) -> bytes:
    """Build a VXLAN datagram that delivers `forged` to a task."""
    data = b"forged"
    udp = b"\x15\xb3\x15\xb3" + (8 + len(data)).to_bytes(2, "big") + b"\0\0" + data
    ip = bytearray(b"\x45\0" + (20 + len(udp)).to_bytes(2, "big") + b"\0\0\0\0\x40\x11\0\0")
    ip += socket.inet_aton("10.50.0.99") + socket.inet_aton(f"10.50.0.{number}")
    total = sum(int.from_bytes(ip[at : at + 2], "big") for at in range(0, 20, 2))
    total = (total & 0xFFFF) + (total >> 16)
    ip[10:12] = (~total & 0xFFFF).to_bytes(2, "big")
    frame = bytes.fromhex(f"02420a3200{number:02x}") + bytes.fromhex("0242ffffffff0800")
    return b"\x08\0\0\0" + vni.to_bytes(3, "big") + b"\0" + frame + ip + udp
