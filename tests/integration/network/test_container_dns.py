"""DNS and virtual IPs in real namespaces: answers, forwarding, restart, repair."""

import asyncio
import contextlib
import os
import random
import socket
import subprocess
import sys
from collections.abc import AsyncIterator, Callable, Iterator

import dnslib
import pytest

from agent.network.dns.container_dns import LIKE_HOST, ContainerDns
from agent.network.dns.network_views import NetworkView, local_view
from agent.network.dns.zones import NamedContainer
from agent.network.netlink.channel import Channel
from agent.network.nftables import reading, resolver_rules
from agent.network.nftables.docker_dns_chains import add_docker_dns_chains
from agent.network.nftables.reading import read_generation
from shoal.common.dns.server import DnsForwarding
from shoal.model.errors import AlreadyExists
from tests.integration.network.lab import inside
from tests.integration.network.lan import (
    address,
    ask,
    ask_datagram,
    datagrams_to,
    lan,
    path,
    rules,
    run,
    serving,
    talk,
)
from tests.polling import until

pytestmark = pytest.mark.root

VIP = "10.97.1.1"
HOST_SERVER = f"127.77.{os.getpid() % 250}.{os.getpid() // 250 % 250 + 1}"
RESOLVER = ("127.0.0.11", 53)


@pytest.fixture(scope="module", autouse=True)
def _network() -> Iterator[None]:
    with lan():
        yield


class Keeper:
    """Keeps copies of descriptors, like the supervisor."""

    def __init__(self) -> None:
        self.kept: dict[str, int] = {}

    async def keep_descriptor(self, name: str, descriptor: int) -> None:
        await self.drop_descriptor(name)
        self.kept[name] = os.dup(descriptor)

    async def drop_descriptor(self, name: str) -> None:
        if (kept := self.kept.pop(name, None)) is not None:
            os.close(kept)

    def copies(self) -> dict[str, int]:
        return {name: os.dup(descriptor) for name, descriptor in self.kept.items()}


class Running:
    """A `ContainerDns` that runs in this test."""

    def __init__(self, keeper: Keeper, *servers: str) -> None:
        self.keeper = keeper
        rng = random.Random(1)
        self.dns = ContainerDns(keeper, keeper.copies(), rng, lambda: servers)

    async def open(
        self, name: str, *networks: str, forwarding: DnsForwarding = LIKE_HOST
    ) -> None:
        descriptor = os.open(path(name), os.O_RDONLY | os.O_CLOEXEC)
        try:
            await self.dns.open(name, descriptor, networks, forwarding)
        finally:
            os.close(descriptor)


@contextlib.asynccontextmanager
async def running(keeper: Keeper, *servers: str) -> AsyncIterator[Running]:
    made = Running(keeper, *servers)
    async with asyncio.TaskGroup() as group:
        task = group.create_task(made.dns.run())
        try:
            yield made
        finally:
            task.cancel()
            await asyncio.wait([task])
            await made.dns.stop()


@pytest.fixture
async def keeper() -> AsyncIterator[Keeper]:
    made = Keeper()
    yield made
    for name in list(made.kept):
        await made.drop_descriptor(name)
    run("client", "nft", "flush", "ruleset")


def view(*names: str) -> NetworkView:
    hosts = [NamedContainer(names=(name,), addresses=(address(name),)) for name in names]
    found = local_view("mine", hosts, ["10.97.0.0/16"])
    return NetworkView(zone=found.zone, virtual_ips={VIP: tuple(address(n) for n in names)})


async def resolve(
    question: str,
    kind: str = "A",
    *,
    container: str = "client",
    within: float = 5,
    server: tuple[str, int] = RESOLVER,
) -> dnslib.DNSRecord:
    query = bytes(dnslib.DNSRecord.question(question, kind).pack())
    loop = asyncio.get_running_loop()
    with inside(path(container), lambda: socket.socket(type=socket.SOCK_DGRAM)) as made:
        made.connect(server)
        await loop.sock_sendall(made, query)
        async with asyncio.timeout(within):
            return dnslib.DNSRecord.parse(await loop.sock_recv(made, 4096))


async def resolve_by_tcp(question: str) -> dnslib.DNSRecord:
    query = bytes(dnslib.DNSRecord.question(question).pack())
    made = inside(path("client"), socket.socket)
    await asyncio.get_running_loop().sock_connect(made, RESOLVER)
    reader, writer = await asyncio.open_connection(sock=made)
    answer = b""
    async with asyncio.timeout(20):
        for _ in range(2):  # one connection carries several queries
            writer.write(len(query).to_bytes(2) + query)
            answer = await reader.readexactly(int.from_bytes(await reader.readexactly(2)))
    writer.close()
    await writer.wait_closed()
    return dnslib.DNSRecord.parse(answer)


def found(record: dnslib.DNSRecord) -> list[str]:
    return [str(rr.rdata) for rr in record.rr]


async def test_names_and_virtual_ips_follow_the_networks(keeper: Keeper) -> None:
    async with running(keeper) as made, serving("one", "two"):
        assert await made.dns.set_views("cluster", {"n": view("one")}) == []
        await made.open("client", "n")
        assert found(await resolve("ONE")) == [address("one")]
        assert found(await resolve_by_tcp("one.mine")) == [address("one")]
        assert await ask("client", VIP) == "one"
        assert (await resolve("two")).header.rcode == dnslib.RCODE.SERVFAIL
        assert await made.dns.set_views("cluster", {"n": view("two")}) == []
        assert found(await resolve("two")) == [address("two")]
        assert await ask("client", VIP) == "two"
        await made.dns.set_networks("client", [])
        assert VIP not in rules("client")
        assert (await resolve("two")).header.rcode == dnslib.RCODE.SERVFAIL
        with pytest.raises(AlreadyExists):
            await made.open("client", "n")
        await made.dns.close("client")
        await made.dns.close("client")
        assert keeper.kept == {}


async def test_views_of_each_source_are_replaced_independently(keeper: Keeper) -> None:
    async with running(keeper) as made:
        await made.dns.set_views("cluster", {"a": view("one")})
        await made.dns.set_views("local", {"b": view("two")})
        await made.open("client", "a", "b")
        await made.dns.set_views("cluster", {})
        assert found(await resolve("two")) == [address("two")]
        assert (await resolve("one")).header.rcode == dnslib.RCODE.SERVFAIL
        await made.dns.close("client")


async def test_deleted_nftables_table_is_restored(keeper: Keeper) -> None:
    async with running(keeper) as made, serving("one"):
        await made.dns.set_views("cluster", {"n": view("one")})
        await made.open("client", "n")
        old = await talk("client", VIP)
        before = rules("client")
        run("client", "nft", "flush", "ruleset")
        await until(lambda: rules("client") == before)
        assert await ask("client", VIP) == "one"
        await old.close()
        await made.dns.close("client")


@pytest.fixture(params=["rewrite", "nat"])
def redirect(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """The rules of a normal host, and those of a host in a user namespace."""
    if request.param == "nat":
        monkeypatch.setattr(resolver_rules, "supported_chains", resolver_rules.nat_chains)


async def assert_resolves() -> None:
    assert found(await resolve("one")) == found(await resolve_by_tcp("one")) == [address("one")]


def add_dockers_chains() -> None:
    with path("client").open() as netns:
        add_docker_dns_chains(netns.fileno())


def nat_rules() -> list[str]:
    return run("client", "iptables-nft", "-t", "nat", "-S").stdout.splitlines()


@pytest.mark.usefixtures("redirect")
async def test_names_resolve_before_and_after_dockers_chains_are_moved(keeper: Keeper) -> None:
    add_dockers_chains()
    async with running(keeper) as made:
        await made.dns.set_views("cluster", {"n": view("one")})
        await made.open("client", "n")
        await assert_resolves()
        moved = (
            f"s/-d 127.0.0.11/-d {address('two')}/; s/source :53/source {address('two')}:53/"
        )
        script = f"iptables-nft-save -t nat | sed '{moved}' | iptables-nft-restore"
        assert run("client", "sh", "-c", script).returncode == 0
        answer = await resolve("one", server=(address("two"), 53))
        assert found(answer) == [address("one")]
        await assert_resolves()
        await made.dns.close("client")


@pytest.mark.usefixtures("keeper")
def test_dockers_chains_are_added_only_once() -> None:
    """A new agent adds them again when a container without DNS joins a network."""
    add_dockers_chains()
    before = nat_rules()
    assert sum(rule.startswith("-A") for rule in before) == 6
    add_dockers_chains()
    assert nat_rules() == before


@pytest.mark.usefixtures("redirect")
async def test_container_listens_on_port_53_and_resolves_names(keeper: Keeper) -> None:
    async with contextlib.AsyncExitStack() as servers:
        async with running(keeper) as made:
            await made.dns.set_views("cluster", {"n": view("one")})
            await made.open("client", "n")
            await servers.enter_async_context(serving("client", port=53))
            await assert_resolves()
            for source, target in (
                ("one", address("client")),
                ("one", address("client", 6)),
                ("client", "127.0.0.1"),
            ):
                assert await ask(source, target, 53) == "client"
                with datagrams_to(source, target, 53) as datagrams:
                    assert await ask_datagram(datagrams) == "client"
            await made.dns.close("client")
        handles = run("client", "nft", "--handle", "list", "ruleset").stdout
        async with running(keeper) as made:  # as after a restart of the whole daemon
            await made.dns.set_views("cluster", {"n": view("one")})
            await made.open("client", "n")
            await assert_resolves()
            assert run("client", "nft", "--handle", "list", "ruleset").stdout == handles


@pytest.mark.usefixtures("redirect")
@pytest.mark.parametrize("damage", ["flush ruleset", "flush chain inet shoal queries"])
async def test_open_client_socket_resolves_again_after_a_flush(
    keeper: Keeper, damage: str
) -> None:
    query = bytes(dnslib.DNSRecord.question("one").pack())
    loop = asyncio.get_running_loop()
    async with running(keeper) as made:
        await made.dns.set_views("cluster", {"n": view("one")})
        await made.open("client", "n")
        before = rules("client")
        with datagrams_to("client", *RESOLVER) as client:
            assert run("client", "nft", damage).returncode == 0
            client.send(query)
            with pytest.raises(ConnectionRefusedError):
                await loop.sock_recv(client, 4096)
            await until(lambda: rules("client") == before)
            await made.dns.run_inside("client", lambda: None)  # waits for the repair to end
            client.send(query)
            async with asyncio.timeout(5):
                answer = await loop.sock_recv(client, 4096)
        assert found(dnslib.DNSRecord.parse(answer)) == [address("one")]


@pytest.mark.parametrize(
    "script",
    [
        "iptables -t nat -F; iptables -F; iptables -X; iptables-save | iptables-restore",
        'saved=$(nft list ruleset); echo "flush ruleset; $saved" | nft -f -',
        """for chain in INPUT OUTPUT; do
            iptables -P $chain DROP
            iptables -A $chain -m conntrack --ctstate ESTABLISHED -j ACCEPT
            iptables -A $chain -p udp --dport 53 -j ACCEPT
            iptables -A $chain -p tcp --dport 53 -j ACCEPT
        done""",
    ],
    ids=["iptables flush", "nft save and restore", "only port 53"],
)
async def test_names_resolve_behind_the_containers_own_firewall(
    keeper: Keeper, script: str
) -> None:
    """Docker loses its DNS rules to such scripts (moby/libnetwork#1938, moby/moby#40428)."""
    async with running(keeper) as made:
        await made.dns.set_views("cluster", {"n": NetworkView(zone=view("one").zone)})
        await made.open("client", "n")
        done = run("client", "sh", "-ec", script)
        assert done.returncode == 0, done.stderr
        await assert_resolves()


_QUERY_THROUGH_RULES = """
import socket, subprocess
from agent.network.dns.namespace_sockets import open_dns_sockets
from agent.network.netlink.channel import NETLINK_NETFILTER, Channel
from agent.network.nftables.container_rules import ContainerRules

subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
rules = ContainerRules("c", Channel(NETLINK_NETFILTER))
rules.replace_all({})
sockets = open_dns_sockets(rules.fileno())
socket.create_connection(("127.0.0.11", 53), timeout=5)
"""


def test_queries_reach_the_server_on_a_host_in_a_user_namespace() -> None:
    command = ["unshare", "-Urn", sys.executable, "-c", _QUERY_THROUGH_RULES]
    done = subprocess.run(command, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr


@pytest.mark.slow
async def test_unchanged_rules_are_not_polled(
    keeper: Keeper, monkeypatch: pytest.MonkeyPatch
) -> None:
    asked = 0

    def count(channel: Channel) -> int:
        nonlocal asked
        asked += 1
        return read_generation(channel)

    monkeypatch.setattr(reading, "read_generation", count)
    async with running(keeper) as made:
        await made.dns.set_views("cluster", {"n": view("one")})
        await made.open("client", "n")
        await made.open("two", "n")
        await made.dns.set_views("cluster", {"n": view("two")})
        await asyncio.sleep(2.5)
        assert asked == 2  # once per container, at creation
        run("client", "nft", "add", "table", "inet", "other")
        await until(lambda: asked == 3)
        run("client", "nft", "delete", "table", "inet", "other")
        await until(lambda: asked == 4)
        await asyncio.sleep(2.5)
        assert asked == 4
        await made.dns.close("client")
        await made.dns.close("two")


async def test_a_restart_takes_over_sockets_and_rules(keeper: Keeper) -> None:
    async with running(keeper) as made:
        await made.dns.set_views("cluster", {"n": view("one")})
        await made.open("client", "n")
        await made.open("three", "n")
    before = rules("client")
    async with serving("one"), asyncio.TaskGroup() as group:
        old = await talk("client", VIP)
        asked = group.create_task(resolve("one"))  # no agent is serving now
        async with running(keeper) as made:
            await made.open("client", "n")
            await asyncio.sleep(0)
            assert not asked.done()
            assert rules("client") == before  # its networks are not known yet
            await made.dns.set_views("cluster", {"n": view("one")})
            await made.dns.close_unclaimed()
            assert found(await asked) == [address("one")]
            assert await old.echo()
            assert all("client" in name for name in keeper.kept)
            await old.close()
            await made.dns.close("client")


async def test_dns_port_in_use_is_retried(keeper: Keeper) -> None:
    def taken() -> socket.socket:
        thief = socket.socket(type=socket.SOCK_DGRAM)
        thief.bind((RESOLVER[0], resolver_rules.PORT))
        return thief

    async with running(keeper) as made:
        await made.dns.set_views("cluster", {"n": view("one")})
        with inside(path("client"), taken):
            await made.open("client", "n")
        assert VIP in rules("client")
        await until(lambda: bool(keeper.kept))
        assert found(await resolve("one")) == [address("one")]
        await made.dns.close("client")


class Server:
    """A fake upstream name server that requires TCP for long answers."""

    def __init__(self) -> None:
        self.asked: list[str] = []

    def answer(self, raw: bytes, *, by_tcp: bool) -> bytes:
        query = dnslib.DNSRecord.parse(raw)
        name = str(query.q.qname).rstrip(".")
        self.asked.append(name)
        reply = query.reply()
        if name == "absent.example":
            reply.header.rcode = dnslib.RCODE.NXDOMAIN
        elif name == "broken.example":
            reply.header.rcode = dnslib.RCODE.SERVFAIL
        elif name == "long.example" and not by_tcp:
            reply.header.tc = 1
        else:
            reply.add_answer(*dnslib.RR.fromZone(f"{name} 60 A 192.0.2.7"))
        return bytes(reply.pack())


@contextlib.asynccontextmanager
async def name_server(
    where: str, make: Callable[[Callable[[], socket.socket]], socket.socket]
) -> AsyncIterator[Server]:
    made = Server()
    loop = asyncio.get_running_loop()

    def bound(kind: int) -> socket.socket:
        new = socket.socket(type=kind)
        new.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        new.bind((where, 53))
        new.setblocking(False)
        return new

    def read() -> None:
        raw, sender = datagrams.recvfrom(4096)
        datagrams.sendto(made.answer(raw, by_tcp=False), sender)

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        raw = await reader.readexactly(int.from_bytes(await reader.readexactly(2)))
        reply = made.answer(raw, by_tcp=True)
        writer.write(len(reply).to_bytes(2) + reply)
        writer.close()

    with make(lambda: bound(socket.SOCK_DGRAM)) as datagrams:
        loop.add_reader(datagrams, read)
        listener = make(lambda: bound(socket.SOCK_STREAM))
        server = await asyncio.start_server(serve, sock=listener)
        try:
            yield made
        finally:
            server.close()
            loop.remove_reader(datagrams)


async def test_external_names_are_forwarded_to_the_host_name_servers(keeper: Keeper) -> None:
    async with (
        name_server(HOST_SERVER, lambda make: make()) as server,
        running(keeper, "127.77.255.254", HOST_SERVER) as made,
    ):  # nothing listens on the first, so it fails at once
        await made.dns.set_views("cluster", {"n": view("one")})
        await made.open("client", "n")
        assert found(await resolve("example.com")) == ["192.0.2.7"]
        assert (await resolve("absent.example")).header.rcode == dnslib.RCODE.NXDOMAIN
        assert (await resolve("broken.example")).header.rcode == dnslib.RCODE.SERVFAIL
        assert (await resolve("long.example")).header.tc == 1
        assert found(await resolve_by_tcp("long.example")) == ["192.0.2.7"]
        server.asked.clear()
        assert found(await resolve("one")) == [address("one")]
        assert found(await resolve("one", "AAAA")) == []
        assert (await resolve("9.0.97.10.in-addr.arpa", "PTR")).header.rcode == 3
        assert server.asked == []
        await made.dns.close("client")


async def test_custom_dns_servers_are_queried_from_the_container_namespace(
    keeper: Keeper,
) -> None:
    def in_three(make: Callable[[], socket.socket]) -> socket.socket:
        return inside(path("three"), make)

    async with (
        name_server(address("three"), in_three) as server,
        running(keeper, HOST_SERVER) as made,
    ):
        await made.dns.set_views("cluster", {"n": view("one")})
        given = DnsForwarding(servers=(RESOLVER[0], address("three")), external=False)
        await made.open("client", "n", forwarding=given)
        assert found(await resolve("example.com")) == ["192.0.2.7"]
        assert found(await resolve_by_tcp("long.example")) == ["192.0.2.7"]
        assert server.asked
        await made.dns.close("client")


async def test_internal_networks_do_not_forward_queries(keeper: Keeper) -> None:
    async with (
        name_server(HOST_SERVER, lambda make: make()) as server,
        running(keeper, HOST_SERVER) as made,
    ):
        await made.dns.set_views("cluster", {"n": view("one")})
        await made.open("client", "n", forwarding=DnsForwarding(external=False))
        assert (await resolve("example.com")).header.rcode == dnslib.RCODE.SERVFAIL
        assert server.asked == []
        await made.dns.close("client")


async def test_container_that_started_again_gets_sockets_in_its_new_namespace(
    keeper: Keeper,
) -> None:
    async with running(keeper) as made:
        await made.dns.set_views("cluster", {"n": view("one")})
        await made.open("client", "n")
    async with running(keeper) as made:
        await made.dns.set_views("cluster", {"n": view("one")})
        descriptor = os.open(path("two"), os.O_RDONLY | os.O_CLOEXEC)
        await made.dns.open("client", descriptor, ["n"])
        os.close(descriptor)
        assert found(await resolve("one", container="two")) == [address("one")]
        await made.dns.close("client")


async def test_stopping_agent_answers_the_queries_that_it_has_forwarded(keeper: Keeper) -> None:
    loop = asyncio.get_running_loop()
    with socket.socket(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as upstream:
        upstream.bind((HOST_SERVER, 53))
        async with asyncio.TaskGroup() as group, running(keeper, HOST_SERVER) as made:
            await made.dns.set_views("cluster", {"n": view("one")})
            await made.open("client", "n")
            asked = group.create_task(resolve("example.com"))
            query, sender = await loop.sock_recvfrom(upstream, 4096)
            loop.call_later(0.05, upstream.sendto, Server().answer(query, by_tcp=False), sender)
            await made.dns.finish()
    assert found(asked.result()) == ["192.0.2.7"]
