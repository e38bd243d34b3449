"""Test hosts as network namespaces on an isolated bridge, with socket helpers."""

import asyncio
import contextlib
import os
import socket
import subprocess
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from ipaddress import IPv4Network
from pathlib import Path

from agent.network.desired_state import (
    Attachment,
    Backend,
    Endpoint,
    GatewayNetwork,
    IngressPort,
    Peer,
)
from agent.network.host_network import HostNetwork
from agent.network.link_plan import KernelNames
from shoal.common.linux import netns

OUTSIDE = "o"
ADDRESSES = {"a": "10.99.0.1", "b": "10.99.0.2", "c": "10.99.0.3", OUTSIDE: "10.99.0.9"}
ADDRESSES6 = {host: f"fd99::{ipv4.rpartition('.')[2]}" for host, ipv4 in ADDRESSES.items()}
BOTH = (ADDRESSES, ADDRESSES6)
SUBNETS = {"a": "10.98.1.0/24", "b": "10.98.2.0/24", "c": "10.98.3.0/24"}
LOCAL = IPv4Network("172.29.0.0/16")
PREFIX6 = "fd00:5::/96"
ON_GWBRIDGE = (Attachment(network="mesh"),)
ON_BRIDGE = (Attachment(network="bridge"),)
_stem = f"nwt{os.getpid()}"


def ip(arguments: str) -> str:
    return subprocess.run(
        ["ip", *arguments.split()], check=True, capture_output=True, text=True
    ).stdout


def namespace(host: str) -> Path:
    return Path(f"/run/netns/{_stem}{host}")


def in_host(host: str, *command: str) -> str:
    return within(namespace(host), *command)


def within(path: Path | str, *command: str) -> str:
    """Run a command in a network namespace and return its output."""
    return subprocess.run(
        ["nsenter", f"--net={path}", *command],
        check=True,
        capture_output=True,
        text=True,
    ).stdout


def set_bridge_filter(host: str, value: str) -> None:
    """Set whether bridged frames pass through netfilter, if the kernel can."""
    in_host(
        host,
        "sh",
        "-c",
        "for each in ip ip6; do switch=/proc/sys/net/bridge/bridge-nf-call-${each}tables;"
        f" [ ! -e $switch ] || echo {value} >$switch; done",
    )


@contextlib.contextmanager
def hosts() -> Iterator[None]:
    fabric = f"{_stem}f"
    try:
        ip(f"netns add {fabric}")
        ip(f"-n {fabric} link add fab type bridge mcast_snooping 0")
        ip(f"-n {fabric} link set fab up")
        for host, address in ADDRESSES.items():
            name = f"{_stem}{host}"
            ip(f"netns add {name}")
            ip(f"-n {fabric} link add f{host} master fab type veth peer eth0 netns {name}")
            ip(f"-n {fabric} link set f{host} up")
            ip(f"-n {name} link set lo up")
            ip(f"-n {name} address add {address}/24 dev eth0")
            ip(f"-n {name} address add {ADDRESSES6[host]}/64 dev eth0 nodad")
            ip(f"-n {name} link set eth0 up")
        yield
    finally:
        for host in (*ADDRESSES, "f"):
            if namespace(host).exists():
                ip(f"netns del {_stem}{host}")


@contextlib.contextmanager
def cut_off(host: str) -> Iterator[None]:
    """Disconnect a host from the other hosts."""
    link = f"f{host}"
    ip(f"-n {_stem}f link set {link} down")
    try:
        yield
    finally:
        ip(f"-n {_stem}f link set {link} up")


def network(host: str) -> HostNetwork:
    return HostNetwork(prefix=f"t{host}", local_subnet=LOCAL, namespace=namespace(host))


def listed_rules(host: str) -> str:
    """Return the nftables table of `network(host)`."""
    return in_host(host, "nft", "list", "table", "inet", KernelNames(f"t{host}").table)


def gateway_network(host: str) -> GatewayNetwork:
    return GatewayNetwork(
        subnet=SUBNETS[host],
        underlay=ADDRESSES[host],
        prefix6=PREFIX6,
        peers=tuple(
            Peer(node=other, underlay=ADDRESSES[other], subnet=SUBNETS[other])
            for other in SUBNETS
            if other != host
        ),
    )


Networks = dict[str, HostNetwork]
"""Host networks by host name."""


@contextlib.asynccontextmanager
async def connected_networks() -> AsyncIterator[Networks]:
    """Yield the networks of all hosts, connected by their gateway network."""
    networks = {host: network(host) for host in SUBNETS}
    try:
        for host, net in networks.items():
            await net.start()
            await net.set_gateway_network(gateway_network(host))
        yield networks
        for net in networks.values():
            await net.destroy()
    finally:
        for net in networks.values():
            await net.stop()


@contextlib.asynccontextmanager
async def running(net: HostNetwork) -> AsyncIterator[None]:
    """Run the network's repair loop during the block."""
    async with asyncio.TaskGroup() as group:
        task = group.create_task(net.run())
        try:
            yield
        finally:
            task.cancel()


def ingress(port: int, *endpoints: Endpoint, to: int = 80) -> IngressPort:
    backends = tuple(
        Backend(address=endpoint.default_interface.ipv4, port=to) for endpoint in endpoints
    )
    return IngressPort(published_port=port, backends=backends)


def inside(path: Path | str, make: Callable[[], socket.socket]) -> socket.socket:
    """Create a socket in a network namespace."""
    made: list[socket.socket] = []

    def work() -> None:
        descriptor = os.open(path, os.O_RDONLY)
        try:
            netns.enter(descriptor)
            made.append(make())
        finally:
            os.close(descriptor)

    thread = threading.Thread(target=work)
    thread.start()
    thread.join()
    assert made, f"no socket in {path}"
    made[0].setblocking(False)
    return made[0]


class Server:
    """A server that sends its name and the client's address, then echoes lines."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._open: list[asyncio.StreamWriter] = []

    def abort(self) -> None:
        """Abort connections that unreachable clients left open."""
        for writer in self._open:
            writer.transport.abort()

    async def handle(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._open.append(writer)
        client = writer.get_extra_info("peername")[0].removeprefix("::ffff:")
        writer.write(f"{self._name} {client}\n".encode())
        with contextlib.suppress(ConnectionError):
            while line := await reader.readline():
                writer.write(line)
        writer.close()


@contextlib.asynccontextmanager
async def serving(path: Path | str, name: str, port: int = 80) -> AsyncIterator[None]:
    listener = inside(path, lambda: _listener(port))
    made = Server(name)
    server = await asyncio.start_server(made.handle, sock=listener)
    try:
        yield
    finally:
        server.close()
        made.abort()


def _listener(port: int) -> socket.socket:
    """Return a dual-stack listener."""
    made = socket.socket(socket.AF_INET6)
    made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    made.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
    made.bind(("::", port))
    made.listen()
    return made


class Connection:
    """A client connection that has received the server's greeting."""

    def __init__(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, greeting: str
    ) -> None:
        self._reader = reader
        self._writer = writer
        self.server, self.seen_as = greeting.split()

    async def echo(self, text: bytes = b"still here", within: float = 3) -> bool:
        self._writer.write(text + b"\n")
        async with asyncio.timeout(within):
            return await self._reader.readline() == text + b"\n"

    async def close(self) -> None:
        self._writer.close()
        with contextlib.suppress(ConnectionError):
            await self._writer.wait_closed()


async def connect(path: Path | str, address: str, port: int, within: float = 3) -> Connection:
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    made = inside(path, lambda: socket.socket(family))
    with contextlib.ExitStack() as on_failure:
        on_failure.callback(made.close)
        async with asyncio.timeout(within):
            await asyncio.get_running_loop().sock_connect(made, (address, port))
            reader, writer = await asyncio.open_connection(sock=made)
            # Otherwise the event loop rejects the next socket that gets this file descriptor.
            on_failure.callback(writer.transport.abort)
            greeting = await reader.readline()
        on_failure.pop_all()
    return Connection(reader, writer, greeting.decode())


async def ask(path: Path | str, address: str, port: int, within: float = 3) -> tuple[str, str]:
    """Return the responding server's name and the client address it saw."""
    connection = await connect(path, address, port, within)
    await connection.close()
    return connection.server, connection.seen_as


async def reaches(client: Endpoint, address: str, port: int = 80) -> bool:
    """Return whether a container gets a response within half a second."""
    try:
        await ask(client.netns_path, address, port, within=0.5)
    except OSError, TimeoutError:
        return False
    return True


def flows(host: str) -> str:
    """Return the host's conntrack table."""
    return in_host(host, "cat", "/proc/net/nf_conntrack")


def leftovers(host: str) -> str:
    """Return the links and nftables rules left behind in a host's namespace."""
    links = [
        line.split(":")[1].strip()
        for line in in_host(host, "ip", "-o", "link").splitlines()
        if line.split(":")[1].split("@")[0].strip() not in ("lo", "eth0")
    ]
    return "\n".join(links) + in_host(host, "nft", "list", "ruleset")


async def publish(networks: Networks, *entries: IngressPort) -> None:
    for net in networks.values():
        await net.set_ingress(entries)
        assert net.taken_ports == ()
