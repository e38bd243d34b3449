"""The checks of the ingress on real links and firewalls. Plain listeners stand for programs."""

import os
import select
import socket
import subprocess
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack, contextmanager
from typing import NamedTuple

import pytest

from agent.ingress.path_checks import Ingress, PathChecks, ServingProxy
from agent.ingress.silent_servers import task_servers
from agent.network.proxy_access import route_through_gateway
from shoal.common.clock import SystemClock
from shoal.common.linux.netns import in_namespace
from shoal.model.ingress.delivery import Routing
from tests.integration.network.lab import (
    ADDRESSES,
    ON_GWBRIDGE,
    SUBNETS,
    Networks,
    gateway_network,
    in_host,
    ingress,
    inside,
    namespace,
    publish,
    set_bridge_filter,
)
from tests.polling import eventually

pytestmark = pytest.mark.root

OWN_PORTS = {"port 80", "port 443"}


class Site(NamedTuple):
    """Traefik runs on host a, with one task there and one on b."""

    failed: Callable
    listeners: dict[str, socket.socket]


def routing_to(*urls: str, backends=()) -> Routing:
    balancer = {"loadBalancer": {"servers": [{"url": url} for url in urls]}}
    tasks = {f"{address}:{port}": "web.1" for address, port in backends}
    return Routing(http={"services": {"web": balancer}}, tasks=tasks)


@contextmanager
def process_in(netns: str):
    with subprocess.Popen(["nsenter", f"--net={netns}", "sleep", "600"]) as process:
        try:
            own = f"/proc/{process.pid}/ns/net"
            eventually(lambda: os.path.samefile(own, netns), bool)
            yield process.pid
        finally:
            process.kill()


@pytest.fixture
async def site(networks: Networks, monkeypatch) -> AsyncIterator[Site]:
    monkeypatch.setattr("agent.ingress.check_history.FAILING_SECONDS", 0)
    monkeypatch.setattr("agent.ingress.check_history._MIN_FAILURES", 1)
    monkeypatch.setattr("agent.network.connections.half_open._PAUSES", (0.05, 0.25))
    proxy = await networks["a"].attach("proxy", ON_GWBRIDGE)
    route_through_gateway(proxy.netns_path, proxy.first)
    tasks = {host: await networks[host].attach("task", ON_GWBRIDGE) for host in "ab"}
    backends = frozenset((task.first.ipv4, 8080) for task in tasks.values())
    await networks["a"].set_proxy_access("proxy", backends)
    await publish(networks, ingress(80, proxy), ingress(443, proxy, to=443))
    routing = routing_to(*(f"http://{a}:{port}" for a, port in backends), backends=backends)
    names = {task.first.ipv4: host for host, task in tasks.items()}
    with ExitStack() as stack:

        def listen(endpoint, port: int) -> socket.socket:
            made = inside(endpoint.netns_path, lambda: socket.create_server(("", port)))
            return stack.enter_context(made)

        listeners = {str(port): listen(proxy, port) for port in (80, 443)}
        listeners |= {host: listen(task, 8080) for host, task in tasks.items()}
        pid = stack.enter_context(process_in(proxy.netns_path))
        serving = ServingProxy(pid=pid, routing=routing)
        seen = Ingress(network=gateway_network("a"), proxy=serving, is_published=True)
        checks = PathChecks(lambda: seen, SystemClock())
        host = os.open(namespace("a"), os.O_RDONLY)
        stack.callback(os.close, host)

        async def failed() -> set[str]:
            with in_namespace(host):
                await checks.check()
            return {
                f"{f.step} {names.get(f.address, f.address) or f.port}{'!' * f.is_refused}"
                for f in checks.report.failed
            }

        assert not await failed()
        assert checks.report.reached_nodes == ("b", "c")
        yield Site(failed, listeners)


@contextmanager
def rule(host: str, hook: str, text: str, kind: str = "filter"):
    chain = f"chain c {{ type {kind} hook {hook} priority -110; {text}; }}"
    in_host(host, "nft", f"table ip other {{ {chain}; }}")
    try:
        yield
    finally:
        in_host(host, "nft", "delete table ip other")


@pytest.mark.parametrize("bridge_filter", ["0", "1"])
async def test_programs_see_no_connection(
    site: Site, networks: Networks, bridge_filter
) -> None:
    set_bridge_filter("a", bridge_filter)
    await networks["a"].repair()
    assert not await site.failed()
    assert select.select(site.listeners.values(), [], [], 0)[0] == []


@pytest.mark.parametrize(
    ("host", "hook", "text", "expected"),
    [
        ("a", "forward", "policy drop", {*OWN_PORTS, "task a", "task b", "peer b", "peer c"}),
        ("b", "forward", "policy drop", {"task b", "peer b"}),
        ("b", "input", "udp dport 4789 drop", {"task b", "peer b"}),
        ("b", "output", "udp dport 4789 drop", {"task b", "peer b"}),
        ("c", "prerouting", f"ip daddr {ADDRESSES['c']} tcp dport 443 drop", {"peer c"}),
        ("b", "forward", "tcp dport 8080 reject with tcp reset", {"task b!"}),
        ("a", "input", "tcp dport { 80, 443 } drop", set()),
        ("a", "forward", "ip protocol icmp drop", set()),
    ],
)
async def test_checks_fail_where_a_visitors_request_would(
    site: Site, host: str, hook: str, text: str, expected: set[str]
) -> None:
    with rule(host, hook, text):
        assert await site.failed() == expected
    assert not await site.failed()


async def test_port_that_another_rule_takes_fails(site: Site) -> None:
    with (
        inside(namespace("a"), lambda: socket.create_server(("", 8443))),
        rule("a", "prerouting", "fib daddr type local tcp dport 443 redirect to 8443", "nat"),
    ):
        assert await site.failed() == {"port 443!"}


async def test_lost_route_fails_until_it_is_repaired(site: Site, networks: Networks) -> None:
    in_host("a", "ip", "route", "del", SUBNETS["b"])
    assert "task b" in await site.failed()
    await networks["a"].repair()
    assert not await site.failed()


async def test_program_that_stopped_listening_refuses(site: Site) -> None:
    site.listeners["b"].close()
    assert await site.failed() == {"task b!"}


def test_only_the_addresses_of_tasks_are_checked() -> None:
    urls = ("http://10.98.1.5:80", "http://192.0.2.1:80", "https://a.test", "http://[")
    routing = routing_to(*urls, backends=[("10.98.1.5", 80), ("10.98.1.5", 9000)])
    assert list(task_servers(routing)) == [("web", ("10.98.1.5", 80))]
