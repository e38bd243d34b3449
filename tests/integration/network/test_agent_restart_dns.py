"""DNS of a host's containers while networks change and the agent restarts."""

import asyncio
import contextlib
import os
import random
import socket
from collections.abc import AsyncIterator
from pathlib import Path

import dnslib
import pytest
from msgspec.structs import replace

from agent.network.dns.container_dns import ContainerDns
from agent.network.dns.service_discovery import DnsServiceDiscovery, OptionalDescriptorKeeper
from agent.network.host_network import HostNetwork
from agent.network.nftables.resolver_rules import PORT
from shoal.model.assignment import Subnet
from shoal.model.ids import NetworkID
from tests.integration.network.lab import (
    LOCAL,
    ON_GWBRIDGE,
    gateway_network,
    inside,
    leftovers,
    namespace,
)
from tests.integration.network.managers import Managers
from tests.polling import until

pytestmark = [pytest.mark.root, pytest.mark.usefixtures("lab")]


class Agent:
    """The network and DNS components, wired as in the agent."""

    def __init__(self) -> None:
        self.dns = ContainerDns(OptionalDescriptorKeeper(None), {}, random.Random(1), tuple)
        self.discovery = DnsServiceDiscovery(self.dns)
        self.network = HostNetwork(
            prefix="ta",
            local_subnet=LOCAL,
            namespace=namespace("a"),
            service_discovery=self.discovery,
        )


@contextlib.asynccontextmanager
async def agent() -> AsyncIterator[Agent]:
    made = Agent()
    await made.network.start()
    await made.network.set_gateway_network(gateway_network("a"))
    async with asyncio.TaskGroup() as group:
        answering = group.create_task(made.discovery.run())
        try:
            yield made
        finally:
            answering.cancel()
            await asyncio.wait([answering])
            await made.dns.stop()
            await made.network.stop()


async def resolve(netns: str, name: str) -> list[str]:
    query = bytes(dnslib.DNSRecord.question(name).pack())
    loop = asyncio.get_running_loop()
    with inside(netns, lambda: socket.socket(type=socket.SOCK_DGRAM)) as made:
        made.connect(("127.0.0.11", 53))
        await loop.sock_sendall(made, query)
        async with asyncio.timeout(5):
            answer = dnslib.DNSRecord.parse(await loop.sock_recv(made, 4096))
    return [str(record.rdata) for record in answer.rr]


def has_server(netns: str) -> bool:
    with inside(netns, lambda: socket.socket(type=socket.SOCK_DGRAM)) as made:
        try:
            made.bind(("127.0.0.11", PORT))
        except OSError:
            return True
    return False


async def test_dns_follows_network_changes_and_survives_agent_restart(
    tmp_path: Path,
) -> None:
    netns = tmp_path / "netns"
    async with agent() as first:
        managers = Managers({"a": first.network})
        one = await managers.run("one", "a", 10, "red")
        holder = os.open(one.netns_path, os.O_RDONLY | os.O_CLOEXEC)
        netns.symlink_to(f"/proc/self/fd/{holder}")
        assert await resolve(str(netns), "two") == []
        managers.place("two", "red", "a", 11)
        await managers.assign()
        assert await resolve(str(netns), "two") == ["10.50.0.11"]
    async with agent() as second:
        managers = Managers({"a": second.network})
        managers.place("one", "red", "a", 10)
        managers.place("two", "red", "a", 11)
        await managers.assign()
        await second.network.adopt([one])
        netns.unlink()
        await second.network.resume_dns("one", str(netns))  # fails for now and is retried
        assert not has_server(f"/proc/self/fd/{holder}")
        netns.symlink_to(f"/proc/self/fd/{holder}")
        await until(lambda: has_server(str(netns)))
        assert await resolve(str(netns), "two") == ["10.50.0.11"]
        await second.network.detach("one")
        assert not has_server(str(netns))
        os.close(holder)
        await second.network.destroy()
    assert leftovers("a") == ""


async def test_dns_starts_when_container_joins_its_first_network_with_dns() -> None:
    async with agent() as made:
        managers = Managers({"a": made.network})
        one = await made.network.attach("one", ON_GWBRIDGE)
        assert not has_server(one.netns_path)
        managers.place("one", "red", "a", 10)
        await managers.assign()
        await made.network.connect("one", one.netns_path, managers.attachment("one", "red"))
        assert await resolve(one.netns_path, "one") == ["10.50.0.10"]
        await made.network.detach("one")
        await made.network.destroy()
    assert leftovers("a") == ""


def source_address(netns: str, destination: str) -> str:
    with inside(netns, lambda: socket.socket(type=socket.SOCK_DGRAM)) as made:
        made.connect((destination, 80))
        return str(made.getsockname()[0])


async def test_running_container_is_routed_to_a_new_subnet() -> None:
    async with agent() as made:
        managers = Managers({"a": made.network})
        one = await managers.run("one", "a", 10, "red")
        assert source_address(one.netns_path, "10.51.0.7") != "10.50.0.10"
        red = managers.networks[NetworkID("red")]
        subnets = (*red.subnets, Subnet(subnet="10.51.0.0/24"))
        managers.networks[red.id] = replace(red, subnets=subnets)
        await managers.assign()
        assert source_address(one.netns_path, "10.51.0.7") == "10.50.0.10"
        await made.network.detach("one")
        await made.network.destroy()
    assert leftovers("a") == ""
