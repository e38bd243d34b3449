"""Tests for links with a small MTU, such as VPNs, and devices that the kernel rejects."""

import contextlib
import json
from collections.abc import Iterator

import pytest
from msgspec.structs import replace

from agent.network.desired_state import Attachment, Endpoint
from agent.network.host_network import HostNetwork
from agent.network.local_networks import LocalNetwork, Pool
from shoal.model.assignment import Subnet
from shoal.model.errors import FailedPrecondition
from shoal.model.ids import NetworkID
from tests.integration.network.lab import (
    ADDRESSES,
    ADDRESSES6,
    LOCAL,
    ON_BRIDGE,
    ON_GWBRIDGE,
    OUTSIDE,
    SUBNETS,
    Networks,
    ask,
    gateway_network,
    in_host,
    ingress,
    namespace,
    network,
    publish,
    running,
    serving,
    within,
)
from tests.integration.network.managers import Managers
from tests.polling import until

pytestmark = pytest.mark.root


@pytest.fixture(autouse=True)
def _restore_links(lab: None) -> Iterator[None]:
    yield
    for host in SUBNETS:
        in_host(host, "sh", "-c", "ip link set eth0 mtu 1500; ip route flush exact 0/0")


async def set_link_mtu(networks: Networks, mtu: int) -> None:
    for host, host_network in networks.items():
        in_host(host, "ip", "link", "set", "eth0", "mtu", str(mtu))
        await host_network.repair()


def mtu_on(host: str, link: str) -> int:
    return int(json.loads(in_host(host, "ip", "-j", "link", "show", link))[0]["mtu"])


def mtu_in(endpoint: Endpoint) -> int:
    shown = within(endpoint.netns_path, "ip", "-j", "link", "show", "eth0")
    return int(json.loads(shown)[0]["mtu"])


def user_network(number: int, mtu: int, *subnets: str) -> LocalNetwork:
    pools = tuple(Pool(subnet=net, gateway=net.partition("/")[0][:-1] + "1") for net in subnets)
    return LocalNetwork(id=f"n{number}", name=f"n{number}", number=number, pools=pools, mtu=mtu)


async def test_published_ports_work_over_ipv4_and_ipv6_with_mtu_1280(
    networks: Networks,
) -> None:
    await set_link_mtu(networks, 1280)
    web = await networks["b"].attach("web", ON_GWBRIDGE)
    assert (mtu_in(web), web.first.ipv6) == (1230, "")
    await publish(networks, ingress(8080, web))
    async with serving(web.netns_path, "web"), running(networks["a"]):
        for address in (ADDRESSES["a"], ADDRESSES6["a"]):
            assert (await ask(namespace(OUTSIDE), address, 8080))[0] == "web"


async def test_ipv6_network_with_too_small_mtu_suggests_mtu_option(
    networks: Networks,
) -> None:
    await set_link_mtu(networks, 1280)
    managers = Managers(networks)
    with pytest.raises(FailedPrecondition, match=r"red .* 1230.*driver\.mtu=1280"):
        await managers.run("one", "a", 10, "red")
    managers.change("red", mtu=1280)
    one = await managers.run("one", "a", 10, "red")
    await managers.run("far", "b", 11, "red")
    within(one.netns_path, "busybox", "ping6", "-c1", "-W5", "-s1232", "fd50::b")


async def test_ipv4_overlay_works_below_1280_bytes(networks: Networks) -> None:
    await set_link_mtu(networks, 1280)
    managers, red = Managers(networks), NetworkID("red")
    ipv4 = (Subnet(subnet="10.50.0.0/16"),)
    managers.networks[red] = replace(managers.networks[red], subnets=ipv4)
    placed = {h: managers.place(h, "red", h, number) for number, h in enumerate("ab", 10)}
    managers.endpoints = {e.key: replace(e, addresses=e.addresses[:1]) for e in placed.values()}
    await managers.assign()
    tasks = [
        await networks[host].attach(
            host, [Attachment(network="red", addresses=(f"{e.addresses[0]}/16",), mac=e.mac)]
        )
        for host, e in placed.items()
    ]
    within(tasks[0].netns_path, "busybox", "ping", "-c1", "-W5", "-s1202", "10.50.0.11")


async def test_mtu_follows_late_address_and_persists_after_its_removal(
    networks: Networks,
) -> None:
    await networks["a"].set_gateway_network(
        replace(gateway_network("a"), underlay="100.64.0.1")
    )
    vpn = "ip link add vpn mtu 1280 up type bridge; ip address add 100.64.0.1/32 dev vpn"
    async with running(networks["a"]):
        try:
            in_host("a", "sh", "-ec", vpn)
            await until(lambda: mtu_on("a", "ta-c") == 1230, seconds=20)
        finally:
            in_host("a", "ip", "link", "del", "vpn")
    await networks["a"].repair()
    assert mtu_on("a", "ta-c") == 1230


async def test_bridges_follow_the_default_route_unless_their_mtu_is_set(
    networks: Networks,
) -> None:
    in_host("a", "ip", "route", "add", "default", "via", ADDRESSES[OUTSIDE], "mtu", "1200")
    host = networks["a"]
    await host.set_local_networks(
        [
            user_network(1, 0, "172.18.0.0/16"),
            user_network(2, 1500, "172.19.0.0/16"),
            user_network(3, 0, "172.20.0.0/16", "fd20::0/64"),
        ]
    )
    mtus = {
        name: mtu_in(await host.attach(name, [Attachment(network=name)]))
        for name in ("bridge", "mesh", "n1", "n2", "n3")
    }
    assert mtus == {"bridge": 1200, "mesh": 1200, "n1": 1200, "n2": 1500, "n3": 1280}


async def test_setting_overrides_the_mtu_of_the_default_route(lab: None) -> None:
    host = HostNetwork(prefix="ta", local_subnet=LOCAL, namespace=namespace("a"), mtu=9000)
    async with contextlib.AsyncExitStack() as stack:
        stack.push_async_callback(host.destroy)
        await host.start()
        assert mtu_in(await host.attach("one", ON_BRIDGE)) == 9000


async def test_rejected_device_fails_only_its_containers_after_restart(
    networks: Networks,
) -> None:
    local = [user_network(1, 1000, "172.18.0.0/16", "fd18::0/64")]
    await networks["a"].stop()
    host = networks["a"] = network("a")
    await host.start()
    await host.set_gateway_network(gateway_network("a"))
    await host.set_local_networks(local)
    await host.adopt(())
    with pytest.raises(FailedPrecondition, match="ta-n1"):
        await host.attach("bad", [Attachment(network="n1")])
    web = await host.attach("web", ON_GWBRIDGE)
    await publish(networks, ingress(8080, web))
    async with serving(web.netns_path, "web"):
        assert (await ask(namespace(OUTSIDE), ADDRESSES["b"], 8080))[0] == "web"
