"""Three hosts, real kernel: the network after a restart, its repair, and no leftovers."""

import os
import re
from unittest.mock import patch

import msgspec
import pytest

from agent.network.desired_state import Endpoint, PortBinding
from agent.network.link_reconciler import LinkReconciler
from shoal.model.errors import FailedPrecondition, Internal
from tests.integration.network.lab import (
    ADDRESSES,
    ON_BRIDGE,
    ON_GWBRIDGE,
    OUTSIDE,
    Networks,
    ask,
    connect,
    gateway_network,
    in_host,
    ingress,
    leftovers,
    listed_rules,
    namespace,
    network,
    running,
    serving,
)
from tests.polling import until

pytestmark = [pytest.mark.root, pytest.mark.usefixtures("lab")]


async def test_restart_keeps_connections_and_rules(networks: Networks) -> None:
    old = networks["a"]
    web = await old.attach("web", ON_BRIDGE, [PortBinding(container_port=80, host_port=8080)])
    task = await old.attach("task", ON_GWBRIDGE)
    entries = [ingress(9000, task)]
    await old.set_ingress(entries)
    async with serving(web.netns_path, "web"), serving(task.netns_path, "task"):
        open_web = await connect(namespace(OUTSIDE), ADDRESSES["a"], 8080)
        open_task = await connect(namespace(OUTSIDE), ADDRESSES["a"], 9000)
        before = listed_rules("a")
        kept = [msgspec.json.decode(msgspec.json.encode(e), type=Endpoint) for e in (web, task)]
        await old.stop()
        assert await open_web.echo()
        assert await open_task.echo()
        new = networks["a"] = network("a")
        await new.start()
        assert listed_rules("a") == before
        with pytest.raises(FailedPrecondition):
            await new.attach("early", ON_BRIDGE)
        await new.set_gateway_network(gateway_network("a"))
        await new.set_ingress(entries)
        await new.adopt(kept)
        assert _normal(listed_rules("a")) == _normal(before)
        assert await open_web.echo()
        assert await open_task.echo()
        assert (await ask(namespace(OUTSIDE), ADDRESSES["a"], 8080))[0] == "web"
        with pytest.raises(FailedPrecondition):
            await new.attach("x", ON_BRIDGE, [PortBinding(container_port=80, host_port=8080)])
        another = await new.attach("another", ON_BRIDGE)
        assert another.default_interface.ipv4 not in (
            web.default_interface.ipv4,
            task.default_interface.ipv4,
        )
        await open_web.close()
        await open_task.close()


async def test_repair_of_intact_network_lists_the_links_twice(
    networks: Networks, monkeypatch: pytest.MonkeyPatch
) -> None:
    await networks["a"].attach("web", ON_BRIDGE)
    calls, links = [], LinkReconciler.links
    monkeypatch.setattr(LinkReconciler, "links", lambda self: calls.append(self) or links(self))
    counts = []
    for _ in range(5):  # a late event of the kernel causes one more
        calls.clear()
        await networks["a"].repair()
        counts.append(len(calls))
    assert min(counts) == 2  # for the host's facts, and for the comparison


def _normal(rules: str) -> list[str]:
    """Normalize rules, ignoring the kernel's order of map elements."""
    return sorted(re.sub(r"[{},]|elements =", " ", rules).split("\n"))


async def test_adopt_removes_unknown_endpoints(networks: Networks) -> None:
    old = networks["a"]
    binding = [PortBinding(container_port=80, host_port=8080)]
    known = await old.attach("known", ON_BRIDGE)
    lost = await old.attach("lost", ON_BRIDGE, binding)
    async with serving(lost.netns_path, "lost"), serving(known.netns_path, "known"):
        await old.stop()
        new = networks["a"] = network("a")
        await new.start()
        await new.adopt([known])
        links = in_host("a", "ip", "-o", "link")
        assert "taac1d0002" in links
        assert "taac1d0003" not in links
        assert "8080" not in listed_rules("a")
        assert "ta-x" not in links  # no mesh was given
        await new.attach("next", ON_BRIDGE, binding)


@pytest.mark.slow
@pytest.mark.parametrize(
    "damage",
    [
        "ip link del ta-l",
        "ip link del ta-c",
        "ip link del ta-x",
        "ip link set ta-c down",
        "ip link set ta0a620102 nomaster",
        "ip address flush dev ta-c",
        "ip route del 10.98.2.0/24",
        "ip neigh del 10.98.2.1 dev ta-x",
        "bridge fdb del 02:53:0a:62:02:01 dev ta-x",
        "ip -6 address flush dev ta-c",
        "ip -6 route del fd00:5::a62:200/120",
        "ip neigh del fd00:5::a62:201 dev ta-x",
        "ip neigh replace 10.98.2.1 lladdr 02:00:00:00:00:01 dev ta-x nud permanent",
        "nft delete table inet shoal_ta",
        "nft flush chain inet shoal_ta published",
        "nft flush map inet shoal_ta ports4",
        "nft flush map inet shoal_ta targets4",
        "nft flush chain inet shoal_ta pick4_1",
        "nft flush ruleset",
    ],
)
async def test_damage_is_repaired(networks: Networks, damage: str) -> None:
    one = await networks["a"].attach("one", ON_GWBRIDGE)
    two = await networks["b"].attach("two", ON_GWBRIDGE)
    assert one.default_interface.ipv4 == "10.98.1.2"
    await networks["a"].set_ingress([ingress(8080, two)])
    async with (
        serving(two.netns_path, "two"),
        serving(one.netns_path, "one"),
        running(networks["a"]),
    ):
        await _until_it_works(one, two)
        in_host("a", *damage.split())
        await _until_it_works(one, two)


async def _until_it_works(one: Endpoint, two: Endpoint) -> None:
    await until(lambda: _works(one, two), seconds=30, pause=0.05)


async def _works(one: Endpoint, two: Endpoint) -> bool:
    try:
        await ask(namespace("a"), two.default_interface.ipv4, 80, within=0.3)
        await ask(namespace("a"), two.default_interface.ipv6, 80, within=0.3)
        await ask(namespace("b"), one.default_interface.ipv4, 80, within=0.3)
        await ask(namespace("b"), one.default_interface.ipv6, 80, within=0.3)
        await ask(namespace(OUTSIDE), ADDRESSES["a"], 8080, within=0.3)
    except OSError, TimeoutError:
        return False
    return "ta-l" in in_host("a", "ip", "-o", "link")


async def test_changed_sysctls_are_restored(networks: Networks) -> None:
    async with running(networks["a"]):
        # the kernel sends an event for this one
        in_host("a", "sysctl", "-qw", "net.ipv4.ip_forward=0")
        await until(lambda: _switch("net.ipv4.ip_forward") == "1")
    in_host("a", "sysctl", "-qw", "net.ipv4.conf.ta-l.route_localnet=0")
    await networks["a"].repair()
    assert _switch("net.ipv4.conf.ta-l.route_localnet") == "1"


def _switch(name: str) -> str:
    return in_host("a", "sysctl", "-n", name).strip()


@pytest.mark.slow
async def test_hundred_containers_leak_no_links_rules_or_descriptors(
    networks: Networks,
) -> None:
    net = networks["a"]
    before = leftovers("a")
    descriptors = len(os.listdir("/proc/self/fd"))
    for number in range(100):
        ports = [PortBinding(container_port=80)]
        await net.attach(f"c{number}", ON_BRIDGE if number % 2 else ON_GWBRIDGE, ports)
    for number in range(100):
        await net.release_netns(f"c{number}")
        await net.detach(f"c{number}")
        await net.detach(f"c{number}")
    await until(lambda: leftovers("a") == before)
    assert len(os.listdir("/proc/self/fd")) == descriptors


@pytest.mark.slow
async def test_repeated_detach_frees_the_port_after_a_failure(networks: Networks) -> None:
    host = networks["a"]
    ports = [PortBinding(container_port=80, host_port=8080)]
    await host.attach("old", ON_BRIDGE, ports)
    failing = patch.object(host._reconciler, "_apply_rules", side_effect=OSError("no memory"))
    with failing, pytest.raises(Internal):
        await host.detach("old")
    await host.detach("old")
    new = await host.attach("new", ON_BRIDGE, ports)
    async with serving(new.netns_path, "new"):
        assert (await ask(namespace(OUTSIDE), ADDRESSES["a"], 8080))[0] == "new"
