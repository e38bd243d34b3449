"""Single-host networks on a real kernel: connectivity, isolation, cleanup and macvlan."""

import contextlib
import os
import re
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from agent.network.desired_state import Attachment, PortBinding
from agent.network.host_network import HostNetwork
from agent.network.local_networks import LocalNetwork, Pool
from agent.settings import kernel_version
from shoal.model.errors import (
    AlreadyExists,
    Conflict,
    FailedPrecondition,
    InvalidArgument,
    ResourceExhausted,
    Unimplemented,
)
from tests.integration.network.lab import (
    ADDRESSES,
    ON_BRIDGE,
    OUTSIDE,
    ask,
    in_host,
    leftovers,
    listed_rules,
    namespace,
    network,
    reaches,
    running,
    serving,
    set_bridge_filter,
    within,
)
from tests.polling import until
from tests.tools import UNSUPPORTED

pytestmark = [pytest.mark.root, pytest.mark.usefixtures("lab")]


def made(number: int, **fields: object) -> LocalNetwork:
    pools = (Pool(subnet=f"10.77.{number}.0/24", gateway=f"10.77.{number}.1"),)
    values = {"id": f"net{number}", "name": f"net{number}", "number": number, "pools": pools}
    return LocalNetwork(**(values | fields))  # type: ignore[arg-type]


DUAL = (
    Pool(subnet="10.77.9.0/24", gateway="10.77.9.254", within="10.77.9.128/25"),
    Pool(subnet="fd77:9::/64", gateway="fd77:9::1"),
)


def on(*numbers: int) -> list[Attachment]:
    return [Attachment(network=f"net{number}") for number in numbers]


@pytest.fixture
async def host() -> AsyncIterator[HostNetwork]:
    made = network("a")
    await made.start()
    yield made
    await made.destroy()
    assert leftovers("a") == ""


@pytest.mark.parametrize("filtered", ["0", "1"])
async def test_containers_reach_only_their_own_network(
    host: HostNetwork, filtered: str
) -> None:
    set_bridge_filter("a", filtered)
    await host.set_local_networks([made(1), made(2), made(3, isolated=True)])
    one, two = await host.attach("one", on(1)), await host.attach("two", on(1))
    other = await host.attach("other", on(2))
    plain = await host.attach("plain", ON_BRIDGE)
    shut, closed = await host.attach("shut", on(3)), await host.attach("closed", on(3))
    async with serving(two.netns_path, "two"), serving(closed.netns_path, "closed"):
        assert await ask(one.netns_path, two.first.ipv4, 80) == ("two", one.first.ipv4)
        assert not await reaches(other, two.first.ipv4)
        assert not await reaches(plain, two.first.ipv4)
        assert not await reaches(shut, closed.first.ipv4)


async def test_egress_is_masqueraded_and_internal_network_has_none(
    host: HostNetwork,
) -> None:
    await host.set_local_networks([made(1), made(2, internal=True)])
    one, inner = await host.attach("one", on(1)), await host.attach("inner", on(2))
    async with serving(namespace(OUTSIDE), "far", 81):
        assert await ask(one.netns_path, ADDRESSES[OUTSIDE], 81) == ("far", ADDRESSES["a"])
        assert not await reaches(inner, ADDRESSES[OUTSIDE], 81)
    assert inner.first.gateways == ()
    waits = [PortBinding(container_port=80)]
    asked = await host.attach("x", on(2), waits)
    assert asked.ports == ()  # not routable yet
    await host.connect("x", asked.netns_path, on(1)[0])
    (opened,) = (await host.publish("x", waits)).ports
    async with serving(asked.netns_path, "x"):
        assert (await ask(namespace(OUTSIDE), ADDRESSES["a"], opened.host_port))[0] == "x"


async def test_published_port_reaches_container_on_user_network(
    host: HostNetwork,
) -> None:
    await host.set_local_networks([made(1), made(2)])
    web = await host.attach("web", on(1), [PortBinding(container_port=80, host_port=8088)])
    same, other = await host.attach("same", on(1)), await host.attach("other", on(2))
    async with serving(web.netns_path, "web"):
        name, seen = await ask(namespace(OUTSIDE), ADDRESSES["a"], 8088)
        assert (name, seen) == ("web", ADDRESSES[OUTSIDE])
        for client in (same, other):
            assert (await ask(client.netns_path, ADDRESSES["a"], 8088))[0] == "web"
        assert (await ask(namespace("a"), "127.0.0.1", 8088))[0] == "web"


async def test_dual_stack_ranges_and_static_addresses_are_honored(host: HostNetwork) -> None:
    await host.set_local_networks([made(9, pools=DUAL)])
    one = await host.attach("one", on(9))
    wish = Attachment(
        network="net9", addresses=("10.77.9.7", "fd77:9::77"), mac="02:00:00:00:00:07"
    )
    two = await host.attach("two", [wish])
    assert one.first.addresses == ("10.77.9.128/24", "fd77:9::2/64")
    assert (two.first.addresses, two.first.mac) == (
        ("10.77.9.7/24", "fd77:9::77/64"),
        "02:00:00:00:00:07",
    )
    async with serving(two.netns_path, "two"):
        assert (await ask(one.netns_path, "fd77:9::77", 80))[0] == "two"
        assert (await ask(one.netns_path, "10.77.9.7", 80))[0] == "two"
    with pytest.raises(Conflict, match=r"10\.77\.9\.7"):
        await host.attach("three", [wish])
    with pytest.raises(InvalidArgument, match="not in"):
        await host.attach("three", [Attachment(network="net9", addresses=("10.1.1.1",))])
    await host.detach("two")
    assert (await host.attach("three", [wish])).first.ipv4 == "10.77.9.7"


async def test_exhausted_network_error_names_subnet(host: HostNetwork) -> None:
    pools = (Pool(subnet="10.77.8.0/30", gateway="10.77.8.1"),)
    await host.set_local_networks([made(8, pools=pools)])
    await host.attach("one", on(8))
    with pytest.raises(ResourceExhausted, match=r"10\.77\.8\.0/30"):
        await host.attach("two", on(8))


async def test_running_container_connects_and_disconnects(host: HostNetwork) -> None:
    await host.set_local_networks([made(1), made(2)])
    one, two = await host.attach("one", on(1)), await host.attach("two", on(2))
    async with serving(two.netns_path, "two"), serving(namespace(OUTSIDE), "far", 81):
        assert not await reaches(one, two.first.ipv4)
        joined = await host.connect("one", one.netns_path, on(2)[0])
        assert [interface.name for interface in joined.interfaces] == ["eth0", "eth1"]
        assert (await ask(one.netns_path, two.first.ipv4, 80))[0] == "two"
        left = await host.disconnect("one", one.netns_path, "net1")
        assert left.default_interface.network == "net2"
        assert (await ask(one.netns_path, ADDRESSES[OUTSIDE], 81))[0] == "far"  # through net2
        await host.connect("one", one.netns_path, on(1)[0])
        await host.disconnect("one", one.netns_path, "net2")
        assert not await reaches(one, two.first.ipv4)


def use_a_link_index(netns: Path | str) -> int:
    """Create and delete a link; the next link gets the index after the one returned."""
    within(netns, "ip", "link", "add", "spacer", "type", "bridge")
    index = int(within(netns, "ip", "link", "show", "spacer").partition(":")[0])
    within(netns, "ip", "link", "delete", "spacer")
    return index


@pytest.mark.slow
@pytest.mark.skipif(kernel_version() < (6, 8), reason=f"{UNSUPPORTED}: needs Linux 6.8")
async def test_new_interface_is_active_at_once(host: HostNetwork) -> None:
    """The kernel activates it late on a busy host, and if both veth ends have one index."""
    await host.set_local_networks([made(1), made(2)])
    one = await host.attach("one", on(1))
    on_host = use_a_link_index(namespace("a"))
    while use_a_link_index(one.netns_path) < on_host:
        pass
    await host.connect("one", one.netns_path, on(2)[0])
    for netns in (one.netns_path, namespace("a")):
        newest = within(netns, "ip", "-oneline", "link").splitlines()[-1]
        assert f"@if{on_host + 1}: " in newest
        assert " state UP " in newest


async def test_ipv6_network_is_refused_in_dockers_words_if_the_kernel_has_no_ipv6(
    host: HostNetwork, monkeypatch: pytest.MonkeyPatch
) -> None:
    """At these words, kind creates its network without IPv6."""
    await host.probe(made(9, pools=DUAL))
    monkeypatch.setattr("agent.network.reconciler.has_ipv6", lambda: False)
    await host.probe(made(1))
    with pytest.raises(Unimplemented, match=r"^Cannot read IPv6 setup for bridge"):
        await host.probe(made(9, pools=DUAL))


async def test_bridge_can_have_custom_name(host: HostNetwork) -> None:
    named = made(1, bridge="br-of-mine")
    await host.probe(named)
    await host.set_local_networks([named, made(2)])
    in_host("a", "ip", "link", "show", "br-of-mine")
    with pytest.raises(Conflict, match="bridge name br-of-mine is taken"):
        await host.probe(made(3, bridge="br-of-mine"))
    one, two = await host.attach("one", on(1)), await host.attach("two", on(1))
    async with serving(two.netns_path, "two"), serving(namespace(OUTSIDE), "far", 81):
        assert (await ask(one.netns_path, two.first.ipv4, 80))[0] == "two"
        assert (await ask(one.netns_path, ADDRESSES[OUTSIDE], 81))[0] == "far"
        async with running(host):
            in_host("a", "ip", "link", "del", "br-of-mine")
            await until(lambda: "br-of-mine" in in_host("a", "ip", "link"))
    await host.detach("one")
    await host.detach("two")
    await host.set_local_networks([made(2)])
    assert "br-of-mine" not in in_host("a", "ip", "link")


async def test_priority_selects_default_gateway_network(host: HostNetwork) -> None:
    await host.set_local_networks([made(1), made(2), made(3)])
    rather = Attachment(
        network="net2",
        priority=2,
        interface="up0",
        sysctls=("net.ipv4.conf.IFNAME.log_martians=1",),
    )
    one = await host.attach("one", [*on(1), rather], [PortBinding(container_port=80)])
    assert [interface.name for interface in one.interfaces] == ["eth0", "up0"]
    assert one.default_interface.network == "net2"
    switch = ("cat", "/proc/sys/net/ipv4/conf/up0/log_martians")
    assert within(one.netns_path, *switch) == "1\n"
    most = Attachment(network="net3", priority=3, prefix="lan")
    async with serving(namespace(OUTSIDE), "far", 81), serving(one.netns_path, "one"):
        joined = await host.connect("one", one.netns_path, most)
        assert (joined.default_interface.network, joined.default_interface.name) == (
            "net3",
            "lan0",
        )
        assert (await ask(one.netns_path, ADDRESSES[OUTSIDE], 81))[0] == "far"
        port = joined.ports[0].host_port
        assert (await ask(namespace(OUTSIDE), ADDRESSES["a"], port))[0] == "one"
        left = await host.disconnect("one", one.netns_path, "net3")
        assert left.default_interface.network == "net2"
        assert (await ask(one.netns_path, ADDRESSES[OUTSIDE], 81))[0] == "far"
        assert (await ask(namespace(OUTSIDE), ADDRESSES["a"], port))[0] == "one"
    with pytest.raises(AlreadyExists, match="error renaming interface"):
        await host.attach("two", [*on(1), Attachment(network="net2", interface="eth0")])


async def test_networks_are_adopted_and_repaired_after_restart(host: HostNetwork) -> None:
    networks = [made(1), made(2)]
    await host.set_local_networks(networks)
    one, two = await host.attach("one", on(1)), await host.attach("two", on(1))
    with contextlib.ExitStack() as stack:
        paths = []
        for endpoint in (one, two):
            held = os.open(endpoint.netns_path, os.O_RDONLY)
            stack.callback(os.close, held)
            paths.append(f"/proc/self/fd/{held}")
        await host.stop()
        again = network("a")
        await again.start()
        await again.set_local_networks(networks)
        await again.adopt([one, two])
        async with serving(paths[1], "two"):
            assert (await ask(paths[0], two.first.ipv4, 80))[0] == "two"
            in_host("a", "ip", "link", "del", "ta-n1")
            await again.repair()
            assert "ta-n1" in in_host("a", "ip", "-o", "link")
        third = await again.attach("third", on(1))
        assert third.first.ipv4 not in (one.first.ipv4, two.first.ipv4)
        with pytest.raises(FailedPrecondition, match="active endpoints"):
            await again.set_local_networks(networks[1:])
        await again.stop()
    await host.start()


@pytest.mark.parametrize("driver", ["macvlan", "ipvlan"])
async def test_macvlan_and_ipvlan_work_or_report_missing_support(
    host: HostNetwork, driver: str
) -> None:
    mode = {"macvlan": "bridge", "ipvlan": "l2"}[driver]
    pools = (Pool(subnet="10.99.0.0/24", gateway="10.99.0.254", within="10.99.0.64/26"),)
    child = made(5, driver=driver, parent="eth0", mode=mode, pools=pools)
    with pytest.raises(InvalidArgument, match="nolink"):
        await host.probe(made(5, driver=driver, parent="nolink", mode=mode))

    def links() -> list[str]:
        lines = in_host("a", "ip", "-br", "link").splitlines()
        return [line.split()[0] for line in lines]

    before = links()
    try:
        await host.probe(child)
    except Unimplemented as refusal:
        refused = str(refusal)
    else:
        refused = ""
    if refused:
        assert f"no {driver}" in refused
        assert links() == before
        return
    assert links() == before
    await host.set_local_networks([child, made(1)])
    one = await host.attach("one", on(5))
    assert one.first.link == ""
    async with serving(namespace(OUTSIDE), "far", 81):
        assert await ask(one.netns_path, ADDRESSES[OUTSIDE], 81) == ("far", one.first.ipv4)
    await host.connect("one", one.netns_path, on(1)[0])
    await host.disconnect("one", one.netns_path, "net5")
    assert not await reaches(one, "10.99.0.254")


async def test_ipvlan_l3_network_routes_between_subnets(host: HostNetwork) -> None:
    """Containers have no gateway and are reachable by a route via the host."""
    pools = tuple(Pool(subnet=f"10.78.{n}.0/24", gateway=f"10.78.{n}.1") for n in (1, 2))
    child = made(5, driver="ipvlan", parent="eth0", mode="l3", pools=pools)
    if not await bears(host, child):
        return
    await host.set_local_networks([child])
    one = await host.attach("one", on(5))
    two = await host.attach("two", [Attachment(network="net5", addresses=("10.78.2.9",))])
    assert [e.first.ipv4 for e in (one, two)] == ["10.78.1.2", "10.78.2.9"]
    assert (one.first.gateway, one.default_interface.network) == ("", "net5")
    in_host(OUTSIDE, "ip", "route", "replace", "10.78.0.0/16", "via", ADDRESSES["a"])
    async with serving(two.netns_path, "two"), serving(namespace(OUTSIDE), "far", 81):
        assert (await ask(one.netns_path, "10.78.2.9", 80))[0] == "two"
        assert await ask(one.netns_path, ADDRESSES[OUTSIDE], 81) == ("far", "10.78.1.2")
        assert (await ask(namespace(OUTSIDE), "10.78.2.9", 80))[0] == "two"


async def test_vlan_parent_link_is_created_and_removed_with_networks(
    host: HostNetwork,
) -> None:
    pools = (Pool(subnet="10.79.0.0/24", gateway="10.79.0.1"),)
    child = made(5, driver="macvlan", parent="eth0.50", mode="bridge", pools=pools)
    if not await bears(host, child):
        return

    def there() -> bool:
        return "eth0.50@eth0" in in_host("a", "ip", "-br", "link")

    assert not there(), "only asked whether it can be"
    await host.set_local_networks([child, replace(child, id="net6", name="net6", number=6)])
    assert there()
    in_host(
        OUTSIDE,
        *["ip", "link", "add", "link", "eth0", "name", "eth0.50", "type", "vlan", "id", "50"],
    )
    in_host(OUTSIDE, *["ip", "address", "add", "10.79.0.1/24", "dev", "eth0.50"])
    in_host(OUTSIDE, *["ip", "link", "set", "eth0.50", "up"])
    one = await host.attach("one", on(5))
    async with serving(namespace(OUTSIDE), "far", 81):
        assert await ask(one.netns_path, "10.79.0.1", 81) == ("far", one.first.ipv4)
    await host.detach("one")
    in_host("a", "ip", "link", "del", "eth0.50")
    await host.repair()
    assert there()
    await host.set_local_networks([replace(child, id="net6", name="net6", number=6)])
    assert there()
    await host.set_local_networks([])
    assert not there()
    in_host(
        "a",
        *["ip", "link", "add", "link", "eth0", "name", "eth0.50", "type", "vlan", "id", "50"],
    )
    await host.set_local_networks([child])
    await host.set_local_networks([])
    assert there(), "it is its owner's"
    for name in ("a", OUTSIDE):
        in_host(name, "ip", "link", "del", "eth0.50")


async def bears(host: HostNetwork, child: LocalNetwork) -> bool:
    """Return whether the kernel supports the network; check the error if not."""
    refused = ""
    try:
        await host.probe(child)
    except Unimplemented as refusal:
        refused = str(refusal)
    assert not refused or re.search(f"no (VLANs|{child.driver})", refused)
    return not refused


async def test_macvlan_container_announces_its_address(host: HostNetwork) -> None:
    pools = (Pool(subnet="10.99.0.0/24", gateway="10.99.0.254", within="10.99.0.133/32"),)
    child = made(5, driver="macvlan", parent="eth0", mode="bridge", pools=pools)
    if not await bears(host, child):
        return
    entry = ("10.99.0.133", "dev", "eth0")
    old = ("lladdr", "02:00:00:00:00:01", "nud", "stale")
    in_host(OUTSIDE, "ip", "neighbour", "replace", *entry, *old)
    await host.set_local_networks([child])
    mac = (await host.attach("one", on(5))).first.mac
    await until(lambda: mac in in_host(OUTSIDE, "ip", "neighbour", "show", *entry))


async def test_macvlan_without_parent_has_no_external_access(host: HostNetwork) -> None:
    await host.set_local_networks([made(1, driver="macvlan", mode="bridge", internal=True)])
    one, two = await host.attach("one", on(1)), await host.attach("two", on(1))
    assert one.default_interface.gateways == ()
    async with serving(two.netns_path, "two"), serving(namespace(OUTSIDE), "far", 81):
        assert (await ask(one.netns_path, two.first.ipv4, 80))[0] == "two"
        assert not await reaches(one, ADDRESSES[OUTSIDE], 81)


async def test_egress_uses_configured_source_address(host: HostNetwork) -> None:
    in_host("a", "ip", "address", "add", "10.99.0.77/24", "dev", "eth0")
    await host.set_local_networks([made(1, sources=("10.99.0.77", "fd99::77")), made(2)])
    one, two = await host.attach("one", on(1)), await host.attach("two", on(2))
    async with serving(namespace(OUTSIDE), "far", 81):
        assert await ask(one.netns_path, ADDRESSES[OUTSIDE], 81) == ("far", "10.99.0.77")
        assert await ask(two.netns_path, ADDRESSES[OUTSIDE], 81) == ("far", ADDRESSES["a"])


@pytest.mark.slow
async def test_fifty_removed_networks_leave_no_links_routes_or_rules(host: HostNetwork) -> None:
    def there() -> tuple[str, ...]:
        shown = ("ip -br link", "ip route", "ip -6 route", "ip rule")
        texts = [in_host("a", *command.split()) for command in shown]
        carrier = re.compile("NO-CARRIER,|,LOWER_UP|linkdown|state [A-Z]+|UNKNOWN|DOWN| +")
        return tuple(carrier.sub("", text) for text in texts)

    await host.detach((await host.attach("one", ON_BRIDGE)).container)
    await until(lambda: "taac" not in there()[0])
    before, rules = there(), listed_rules("a")
    for number in range(50):
        await host.set_local_networks([made(number)])
        await host.attach("one", on(number))
        await host.detach("one")
        await host.set_local_networks([])
    await until(lambda: "ta0a" not in there()[0])
    assert there() == before
    assert listed_rules("a") == rules
