"""Published ports on three hosts, tested from an external client over IPv4 and IPv6."""

import asyncio
import contextlib
import functools
import os
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest
import structlog
from msgspec.structs import replace

from agent.network.desired_state import Endpoint, PortBinding, Protocol
from agent.network.nftables.libnftables import Nft
from shoal.model.errors import FailedPrecondition, Internal
from tests.integration.network.lab import (
    ADDRESSES,
    ADDRESSES6,
    BOTH,
    ON_BRIDGE,
    ON_GWBRIDGE,
    OUTSIDE,
    Networks,
    ask,
    connect,
    cut_off,
    flows,
    in_host,
    ingress,
    inside,
    listed_rules,
    namespace,
    publish,
    running,
    serving,
)
from tests.polling import until
from tests.tools import UNSUPPORTED

pytestmark = [pytest.mark.root, pytest.mark.usefixtures("lab")]

_log = structlog.get_logger(__name__)


def has_sctp() -> bool:
    try:
        socket.socket(socket.AF_INET6, socket.SOCK_STREAM, socket.IPPROTO_SCTP).close()
    except OSError:
        return False
    return True


@pytest.mark.parametrize("addresses", BOTH, ids=["IPv4", "IPv6"])
async def test_local_tasks_are_preferred_and_see_client_address(
    networks: Networks, addresses: dict[str, str]
) -> None:
    one = await networks["a"].attach("one", ON_GWBRIDGE)
    two = await networks["b"].attach("two", ON_GWBRIDGE)
    await publish(networks, ingress(8080, one, two))
    async with serving(one.netns_path, "one"), serving(two.netns_path, "two"):
        for host, server in (("a", "one"), ("b", "two")):
            for _ in range(10):
                answer = await ask(namespace(OUTSIDE), addresses[host], 8080)
                assert answer == (server, addresses[OUTSIDE])
        far = [await ask(namespace(OUTSIDE), addresses["c"], 8080) for _ in range(30)]
        assert {server for server, _ in far} == {"one", "two"}
        for host, target in (("a", "a"), ("c", "c"), ("b", "c")):
            await ask(namespace(host), addresses[target], 8080)
        for task, target in ((one, "a"), (two, "b"), (one, "c")):  # including hairpin
            await ask(task.netns_path, addresses[target], 8080)


@pytest.mark.parametrize("addresses", BOTH, ids=["IPv4", "IPv6"])
async def test_local_only_never_forwards(networks: Networks, addresses: dict[str, str]) -> None:
    one = await networks["a"].attach("one", ON_GWBRIDGE)
    await publish(networks, replace(ingress(8080, one), local_only=True))
    async with serving(one.netns_path, "one"):
        answer = await ask(namespace(OUTSIDE), addresses["a"], 8080)
        assert answer == ("one", addresses[OUTSIDE])
        with pytest.raises(ConnectionRefusedError):
            await ask(namespace(OUTSIDE), addresses["b"], 8080)


@pytest.mark.parametrize("addresses", BOTH, ids=["IPv4", "IPv6"])
async def test_host_mode_ports_are_open_only_on_their_host(
    networks: Networks, addresses: dict[str, str]
) -> None:
    bindings = [
        PortBinding(container_port=80, host_port=8080),
        PortBinding(container_port=80, host_port=8081, host_ip=addresses["a"]),
        PortBinding(container_port=80),
    ]
    one = await networks["a"].attach("one", ON_GWBRIDGE, bindings)
    async with serving(one.netns_path, "one"):
        for binding in one.ports:
            answer = await ask(namespace(OUTSIDE), addresses["a"], binding.host_port)
            assert answer == ("one", addresses[OUTSIDE])
        with pytest.raises(ConnectionRefusedError):
            await ask(namespace(OUTSIDE), addresses["b"], 8080)


async def test_port_of_one_ip_version_refuses_the_other(networks: Networks) -> None:
    bindings = [
        PortBinding(container_port=80, host_port=7070, only_ipv4=True),
        PortBinding(container_port=80, host_port=7171, only_ipv4=True),
        PortBinding(container_port=80, host_port=7171, host_ip="::"),
    ]
    one = await networks["a"].attach("one", ON_GWBRIDGE, bindings)
    await publish(networks, *(replace(ingress(8080 + v, one), ip_version=v) for v in (4, 6)))
    async with serving(one.netns_path, "one"), running(networks["a"]):
        for host, port, versions in (
            ("a", 7070, {4}),
            ("a", 7171, {4, 6}),
            *((host, 8080 + version, {version}) for host in "ab" for version in (4, 6)),
        ):
            for version, addresses in zip((4, 6), BOTH, strict=True):
                refused = pytest.raises(ConnectionRefusedError)
                with contextlib.nullcontext() if version in versions else refused:
                    assert (await ask(namespace(OUTSIDE), addresses[host], port))[0] == "one"


async def test_port_range_allocates_first_free_port(networks: Networks) -> None:
    asked = PortBinding(container_port=80, host_port=8080, last_host_port=8082)
    one = await networks["a"].attach("one", ON_GWBRIDGE, [asked])
    assert one.ports == (PortBinding(container_port=80, host_port=8080),)
    async with serving(namespace("a"), "foreign", 8081), serving(one.netns_path, "one"):
        two = await networks["a"].attach("two", ON_GWBRIDGE, [asked])
        assert [binding.host_port for binding in two.ports] == [8082]
        sentence = "Bind for 0.0.0.0:8080-8082 failed: all ports are allocated"
        with pytest.raises(FailedPrecondition, match=sentence):
            await networks["a"].attach("three", ON_GWBRIDGE, [asked])
        assert (await ask(namespace(OUTSIDE), ADDRESSES["a"], 8080))[0] == "one"
    await networks["a"].detach("one")
    three = await networks["a"].attach("three", ON_GWBRIDGE, [asked])
    assert [binding.host_port for binding in three.ports] == [8080]


@pytest.mark.parametrize("family", [4, 6])
async def test_task_addresses_are_not_directly_reachable(
    networks: Networks, family: int
) -> None:
    """This includes clients with a route to the tasks."""
    one = await networks["a"].attach("one", ON_GWBRIDGE)
    await publish(networks, ingress(8080, one))
    target = one.default_interface.ipv4 if family == 4 else one.default_interface.ipv6
    via = (ADDRESSES if family == 4 else ADDRESSES6)["a"]
    route = ["ip", f"-{family}", "route"]
    in_host(OUTSIDE, *route, "add", target, "via", via)
    try:
        async with serving(one.netns_path, "one"), serving(one.netns_path, "other", 81):
            for port in (80, 81):
                with pytest.raises(TimeoutError):
                    await ask(namespace(OUTSIDE), target, port, within=0.5)
    finally:
        in_host(OUTSIDE, *route, "del", target)


async def test_udp_reaches_containers_where_nat_cannot_apply(networks: Networks) -> None:
    """Covers `[::1]`, and IPv6 clients of an IPv4-only container."""
    one = await networks["a"].attach(
        "one",
        ON_GWBRIDGE,
        [PortBinding(protocol="udp", container_port=80, host_port=9090, host_ip="::1")],
    )
    old = await networks["a"].attach(
        "old",
        ON_BRIDGE,
        [
            PortBinding(protocol="udp", container_port=80, host_port=7070),
            PortBinding(
                protocol="udp", container_port=80, host_port=7171, host_ip=ADDRESSES6["a"]
            ),
            PortBinding(protocol="udp", container_port=80, host_port=7272, host_ip="::"),
        ],
    )
    await publish(networks, replace(ingress(5353, one), protocol="udp"))
    with telling(one, "one"), telling(old, "old"):
        async with running(networks["a"]), running(networks["b"]):
            for client, address, port, name in (
                ("a", "::1", 5353, "one"),
                ("b", "::1", 5353, "one"),
                ("b", "127.0.0.1", 5353, "one"),
                ("a", "::1", 9090, "one"),
                ("a", "::1", 7070, "old"),
                (OUTSIDE, ADDRESSES6["a"], 7070, "old"),
                (OUTSIDE, ADDRESSES6["a"], 7171, "old"),
                (OUTSIDE, ADDRESSES6["a"], 7272, "old"),
                ("a", "::1", 7272, "old"),
            ):
                with _datagrams(client, address, port) as asking:
                    for _ in range(3):
                        assert await _told(asking) == name, f"[{address}]:{port} from {client}"
            with _datagrams("a", "::1", 7171) as asking, pytest.raises(ConnectionRefusedError):
                await _told(asking)  # published on another address only
            with _datagrams("a", "::1", 5353) as asking:
                two = await networks["b"].attach("two", ON_GWBRIDGE)
                with telling(two, "two"):
                    assert await _told(asking) == "one"
                    entry = replace(ingress(5353, two), protocol="udp")
                    await networks["a"].set_ingress([entry])
                    assert await _told(asking) == "two"  # the same flow
                    await networks["a"].set_ingress([])
                    with pytest.raises(ConnectionRefusedError):
                        await _told(asking)


async def test_ipv6_client_reaches_ipv4_only_container(networks: Networks) -> None:
    """This includes ports published only on IPv6 addresses."""
    bindings = [
        PortBinding(container_port=80, host_port=7171, host_ip=ADDRESSES6["a"]),
        PortBinding(container_port=80, host_port=7272, host_ip="::"),
    ]
    old = await networks["a"].attach("old", ON_BRIDGE, bindings)
    async with serving(old.netns_path, "old"), running(networks["a"]):
        for client, address, port in (
            (OUTSIDE, ADDRESSES6["a"], 7171),
            (OUTSIDE, ADDRESSES6["a"], 7272),
            ("a", "::1", 7272),
        ):
            assert (await ask(namespace(client), address, port))[0] == "old"
        for address in ("::1", ADDRESSES["a"]):
            with pytest.raises(ConnectionRefusedError):
                await ask(namespace("a"), address, 7171)


@pytest.mark.skipif(not has_sctp(), reason=f"{UNSUPPORTED}: the kernel has no SCTP")
async def test_sctp_port_is_reachable_on_host_loopback(networks: Networks) -> None:
    one = await networks["b"].attach("one", ON_GWBRIDGE)
    await publish(networks, replace(ingress(5060, one), protocol="sctp"))

    def listener() -> socket.socket:
        made = socket.socket(socket.AF_INET6, socket.SOCK_STREAM, socket.IPPROTO_SCTP)
        made.bind(("::", 80))
        made.listen()
        return made

    def client(family: int) -> socket.socket:
        return socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_SCTP)

    loop = asyncio.get_running_loop()
    async with running(networks["a"]):
        with inside(one.netns_path, listener) as server:
            for family, address in ((socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::1")):
                with inside(namespace("a"), functools.partial(client, family)) as asking:
                    async with asyncio.timeout(20):
                        await loop.sock_connect(asking, (address, 5060))
                        accepted, _ = await loop.sock_accept(server)
                        with accepted:
                            await loop.sock_sendall(accepted, b"one")
                            assert await loop.sock_recv(asking, 100) == b"one"


@pytest.mark.parametrize("addresses", BOTH, ids=["IPv4", "IPv6"])
async def test_udp_flow_stays_with_a_draining_backend_until_that_is_gone(
    networks: Networks, addresses: dict[str, str]
) -> None:
    old = await networks["a"].attach("old", ON_GWBRIDGE)
    new = await networks["b"].attach("new", ON_GWBRIDGE)
    before, after = (replace(ingress(5353, task), protocol="udp") for task in (old, new))
    with (
        telling(old, "old"),
        telling(new, "new"),
        _datagrams(OUTSIDE, addresses["c"], 5353) as client,
        _datagrams(OUTSIDE, addresses["c"], 5353) as later_client,
    ):
        await networks["c"].set_ingress([before])
        assert await _told(client) == "old"
        await networks["c"].set_ingress([replace(after, draining=before.backends)])
        assert (await _told(client), await _told(later_client)) == ("old", "new")
        await networks["c"].set_ingress([after])
        assert await _told(client) == "new"


@pytest.mark.parametrize("addresses", BOTH, ids=["IPv4", "IPv6"])
async def test_udp_flow_switches_to_new_backend_immediately(
    networks: Networks, addresses: dict[str, str]
) -> None:
    one = await networks["a"].attach("one", ON_GWBRIDGE)
    two = await networks["b"].attach("two", ON_GWBRIDGE)
    with (
        telling(one, "one"),
        telling(two, "two"),
        _datagrams(OUTSIDE, addresses["c"], 5353) as client,
    ):
        for endpoint, name in ((one, "one"), (two, "two"), (one, "one")):
            entry = replace(ingress(5353, endpoint), protocol="udp")
            await networks["c"].set_ingress([entry])
            for _ in range(3):
                assert await _told(client) == name  # same source port, so the same flow


async def test_ports_are_reachable_on_ipv4_and_ipv6_loopback(networks: Networks) -> None:
    one = await networks["a"].attach(
        "one",
        ON_GWBRIDGE,
        [PortBinding(container_port=80, host_port=9090, host_ip="::1")],
    )
    old = await networks["a"].attach(
        "old", ON_BRIDGE, [PortBinding(container_port=80, host_port=7070)]
    )
    await publish(networks, ingress(8080, one))
    async with (
        serving(one.netns_path, "one"),
        serving(old.netns_path, "old"),
        running(networks["a"]),
        running(networks["b"]),
    ):
        for host in ("a", "b"):
            for loopback in ("127.0.0.1", "::1"):
                assert (await ask(namespace(host), loopback, 8080))[0] == "one"
        assert (await ask(namespace("a"), "::1", 9090))[0] == "one"
        # an IPv4-only container is also reachable over IPv6
        for address in ("::1", ADDRESSES6["a"]):
            assert (await ask(namespace("a"), address, 7070))[0] == "old"
        assert (await ask(namespace(OUTSIDE), ADDRESSES6["a"], 7070))[0] == "old"
        for host, address in ((OUTSIDE, ADDRESSES6["a"]), ("a", "127.0.0.1")):
            with pytest.raises(ConnectionRefusedError):
                await ask(namespace(host), address, 9090)
        kept = await connect(namespace("a"), "::1", 8080)
        await networks["a"].set_ingress([ingress(8080)])
        assert await kept.echo()
        await kept.close()
        with pytest.raises(ConnectionRefusedError):
            await ask(namespace("a"), "::1", 8080)
        await networks["a"].set_ingress([])
        with pytest.raises(ConnectionRefusedError):
            await ask(namespace("a"), "::1", 8080)


@pytest.mark.parametrize("protocol", ["tcp", "udp"])
async def test_port_conflict_names_process_and_port_is_bound_once_free(
    networks: Networks, protocol: Protocol
) -> None:
    host, news = networks["a"], asyncio.Event()
    host.report_changed = news.set
    kind = {"tcp": socket.SOCK_STREAM, "udp": socket.SOCK_DGRAM}[protocol]

    def foreign() -> socket.socket:
        made = socket.socket(socket.AF_INET, kind)
        made.bind(("0.0.0.0", 8080))
        if protocol == "tcp":
            made.listen()
        return made

    one = await networks["b"].attach("one", ON_GWBRIDGE)
    async with running(host), serving(one.netns_path, "one"):
        with inside(namespace("a"), foreign):
            await host.set_ingress([replace(ingress(8080, one), protocol=protocol)])
            (taken,) = host.taken_ports
            assert (taken.protocol, taken.port) == (protocol, 8080)
            assert taken.reason.endswith(f"port is already allocated, by {own_name()}")
            assert news.is_set()
            news.clear()
            assert "8080" not in listed_rules("a")
        async with asyncio.timeout(5):  # the periodic check would take up to 10 s
            await news.wait()
        assert host.taken_ports == ()
        assert "8080" in listed_rules("a")


async def test_process_that_holds_conflicting_port_keeps_its_traffic(
    networks: Networks,
) -> None:
    one = await networks["b"].attach("one", ON_GWBRIDGE)
    async with serving(one.netns_path, "one"):
        async with serving(namespace("a"), "foreign", 8080):
            await networks["a"].set_ingress([ingress(8080, one)])
            for address in (ADDRESSES["a"], ADDRESSES6["a"]):
                assert (await ask(namespace(OUTSIDE), address, 8080))[0] == "foreign"
        await networks["a"].repair()
        for address in (ADDRESSES["a"], ADDRESSES6["a"]):
            assert (await ask(namespace(OUTSIDE), address, 8080))[0] == "one"


def own_name() -> str:
    return f"{Path('/proc/self/comm').read_text().strip()} (pid {os.getpid()})"


@contextlib.contextmanager
def telling(endpoint: Endpoint, name: str) -> Iterator[None]:
    """Run a dual-stack UDP server that replies with its name."""

    def make() -> socket.socket:
        made = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)
        made.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        made.bind(("::", 80))
        return made

    def tell() -> None:
        _, client = server.recvfrom(100)
        server.sendto(name.encode(), client)

    loop = asyncio.get_running_loop()
    with inside(endpoint.netns_path, make) as server:
        loop.add_reader(server, tell)
        try:
            yield
        finally:
            loop.remove_reader(server)


def _datagrams(host: str, address: str, port: int) -> socket.socket:
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    made = inside(namespace(host), lambda: socket.socket(family, socket.SOCK_DGRAM))
    made.connect((address, port))
    return made


async def _told(client: socket.socket) -> str:
    loop = asyncio.get_running_loop()
    await loop.sock_sendall(client, b"who")
    async with asyncio.timeout(3):
        return (await loop.sock_recv(client, 100)).decode()


@pytest.mark.slow
async def test_pending_connection_to_lost_host_moves_to_other_backend(
    networks: Networks,
) -> None:
    lost = await networks["a"].attach("lost", ON_GWBRIDGE)
    one = await networks["b"].attach("one", ON_GWBRIDGE)
    published = networks["c"]
    await published.set_ingress([ingress(8080, lost)])
    for address in (ADDRESSES["c"], ADDRESSES6["c"]):
        async with serving(one.netns_path, "one"), asyncio.TaskGroup() as group:
            with cut_off("a"):
                asking = group.create_task(ask(namespace(OUTSIDE), address, 8080))
                await until(lambda: "SYN_SENT" in flows("c"))
                await published.set_ingress([ingress(8080, one)])
                assert (await asking)[0] == "one"
        await published.set_ingress([ingress(8080, lost)])


async def test_ports_are_published_without_kernel_ct_timeout_support(
    networks: Networks, monkeypatch: pytest.MonkeyPatch
) -> None:
    apply = Nft.apply

    def refuse(nft: Nft, text: str) -> None:
        if "ct timeout" in text:
            raise Internal("nftables refused a change: Operation not supported")
        apply(nft, text)

    one = await networks["b"].attach("one", ON_GWBRIDGE)
    with monkeypatch.context() as kernel:
        kernel.setattr(Nft, "apply", refuse)
        in_host("a", "nft", "delete", "table", "inet", "shoal_ta")
        await networks["a"].set_ingress([ingress(8080, one)])
    rules = in_host("a", "nft", "list", "table", "inet", "shoal_ta")
    assert "tcp_timeouts" not in rules
    async with serving(one.netns_path, "one"):
        assert (await ask(namespace(OUTSIDE), ADDRESSES["a"], 8080))[0] == "one"
