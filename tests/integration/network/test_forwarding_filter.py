"""Enabling IP forwarding for containers does not make the host a router for its LAN."""

import contextlib
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from agent.network.desired_state import PortBinding
from agent.network.forwarding_filter import forwarding_filter_of
from agent.network.host_network import HostNetwork
from shoal.common.host.config import HostConfig
from tests.integration.network.lab import (
    ADDRESSES,
    ADDRESSES6,
    LOCAL,
    ON_GWBRIDGE,
    OUTSIDE,
    ask,
    gateway_network,
    in_host,
    namespace,
    serving,
)

pytestmark = pytest.mark.root

PRIVATE = ("10.97.0.2", "fd97::2")
"""IP addresses of `b` on a second link, shared only with `a`."""


def shell(host: str, script: str) -> None:
    in_host(host, "sh", "-ec", script)


def set_forwarding(value: int) -> None:
    for switch in ("ipv4/ip_forward", "ipv6/conf/all/forwarding"):
        shell("a", f"echo {value} >/proc/sys/net/{switch}")


@pytest.fixture(autouse=True)
def _private_link(lab: None) -> Iterator[None]:
    shell("a", f"ip link add eth1 up type veth peer eth1 netns {namespace('b').name}")
    for number, host in enumerate("ab", 1):
        shell(host, f"ip link set eth1 up; ip address add 10.97.0.{number}/24 dev eth1")
        shell(host, f"ip address add fd97::{number}/64 dev eth1 nodad")
    for address, router in zip(PRIVATE, (ADDRESSES["a"], ADDRESSES6["a"]), strict=True):
        shell(OUTSIDE, f"ip route replace {address} via {router}")
    shell("b", f"ip route add {ADDRESSES[OUTSIDE]} via 10.97.0.1")
    shell("b", f"ip route add {ADDRESSES6[OUTSIDE]} via fd97::1")
    set_forwarding(0)
    yield
    shell("a", "ip link del eth1")


@contextlib.asynccontextmanager
async def agent(directory: Path, *, setting: bool | None = None) -> AsyncIterator[HostNetwork]:
    config = HostConfig(state=str(directory), run=str(directory), filter_forwarding=setting)
    host = HostNetwork(
        prefix="ta",
        local_subnet=LOCAL,
        namespace=namespace("a"),
        forwarding_filter=forwarding_filter_of(config),
    )
    try:
        await host.start()
        await host.set_gateway_network(gateway_network("a"))
        yield host
    finally:
        await host.destroy()


async def is_routed(address: str, within: float) -> bool:
    async with serving(namespace("b"), "private"):
        try:
            await ask(namespace(OUTSIDE), address, 80, within)
        except TimeoutError:
            return False
    return True


async def test_forwarding_for_other_machines_stays_blocked_after_restart(
    tmp_path: Path,
) -> None:
    async with agent(tmp_path):
        pass
    async with agent(tmp_path) as host:
        assert [await is_routed(address, 0.5) for address in PRIVATE] == [False, False]
        port = PortBinding(container_port=80, host_port=8080)
        web = await host.attach("web", ON_GWBRIDGE, [port])
        async with serving(web.netns_path, "web"), serving(namespace("b"), "private"):
            assert (await ask(namespace(OUTSIDE), ADDRESSES["a"], 8080))[0] == "web"
            assert (await ask(web.netns_path, PRIVATE[0], 80))[0] == "private"


@pytest.mark.slow
async def test_router_keeps_routing_unless_the_filter_is_requested(tmp_path: Path) -> None:
    set_forwarding(1)
    async with agent(tmp_path):
        assert [await is_routed(address, 10) for address in PRIVATE] == [True, True]
    async with agent(tmp_path, setting=True):
        assert not await is_routed(PRIVATE[0], 0.5)


@pytest.mark.parametrize("is_upgraded", [False, True])
async def test_filter_is_off_on_upgraded_hosts_or_when_disabled(
    tmp_path: Path, is_upgraded: bool
) -> None:
    if is_upgraded:
        (tmp_path / "containers").mkdir()
    async with agent(tmp_path, setting=None if is_upgraded else False):
        assert await is_routed(PRIVATE[0], 10)


async def test_bridge_of_docker_or_libvirt_is_still_routed(tmp_path: Path) -> None:
    shell("a", "ip link add virbr0 up type bridge; ip link set eth1 master virbr0")
    shell("a", "ip address flush dev eth1; ip address add 10.97.0.1/24 dev virbr0")
    try:
        async with agent(tmp_path):
            assert await is_routed(PRIVATE[0], 10)
    finally:
        shell("a", "ip link del virbr0")
