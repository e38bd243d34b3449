"""The source address that a task sees when a node cannot keep its client's address."""

from ipaddress import ip_address

import pytest

from agent.network.desired_state import PortBinding
from shoal.model.assignment import PROXIED_CLIENTS
from shoal.model.ingress.front_proxies import is_within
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
    in_host,
    ingress,
    namespace,
    publish,
    reaches,
    running,
    serving,
)

pytestmark = [pytest.mark.root, pytest.mark.usefixtures("lab")]


def is_hidden(address: str) -> bool:
    documented = is_within(address, ["192.88.99.128/25", "64:ff9b::c058:6380/121"])
    return documented and not ip_address(address).is_private


@pytest.mark.parametrize("addresses", BOTH, ids=["IPv4", "IPv6"])
async def test_only_the_forwarding_node_and_its_containers_look_private(
    networks: Networks, addresses: dict[str, str]
) -> None:
    one = await networks["a"].attach("one", ON_GWBRIDGE)
    task = await networks["b"].attach("task", ON_GWBRIDGE)
    await publish(networks, ingress(8080, one))
    async with serving(one.netns_path, "one"):
        _, seen = await ask(namespace(OUTSIDE), addresses["b"], 8080)
        assert is_hidden(seen), seen
        for client in (namespace("b"), task.netns_path):
            _, seen = await ask(client, addresses["b"], 8080)
            assert ip_address(seen).is_private, seen


async def test_proxied_ipv6_client_looks_private_only_if_it_is_on_loopback(
    networks: Networks,
) -> None:
    bindings = [
        PortBinding(container_port=80, host_port=7070),
        PortBinding(container_port=80, host_port=7171, host_ip=ADDRESSES6["a"]),
    ]
    old = await networks["a"].attach("old", ON_BRIDGE, bindings)
    async with serving(old.netns_path, "old"), running(networks["a"]):
        for port in (7070, 7171):
            _, seen = await ask(namespace(OUTSIDE), ADDRESSES6["a"], port)
            assert is_hidden(seen), seen
            assert seen == PROXIED_CLIENTS  # the ingress's health URL tells these apart
        assert await ask(namespace("a"), "::1", 7070) == ("old", "172.29.0.1")


async def test_open_connections_outlast_a_change_of_the_rules_on_either_node(
    networks: Networks,
) -> None:
    one = await networks["a"].attach("one", ON_GWBRIDGE)
    await publish(networks, ingress(8080, one))
    async with serving(one.netns_path, "one"):
        opened = [await connect(namespace(OUTSIDE), ADDRESSES["b"], 8080)]
        for host, subnet in (("a", "10.98.1"), ("b", "10.98.2")):
            chain = f"inet shoal_t{host} postrouting"
            rule = f"oifname t{host}-x ct status dnat snat ip to {subnet}.1"
            in_host(host, "nft", f"flush chain {chain}; add rule {chain} {rule}")
            opened.append(await connect(namespace(OUTSIDE), ADDRESSES["b"], 8080))
        for host in ("a", "b"):
            await networks[host].repair()
            opened.append(await connect(namespace(OUTSIDE), ADDRESSES["b"], 8080))
        hidden = [is_hidden(connection.seen_as) for connection in opened]
        for connection in opened:
            assert await connection.echo()
            await connection.close()
        assert hidden == [True, False, False, False, True]


async def test_packet_to_a_hidden_client_does_not_leave_the_node(networks: Networks) -> None:
    one = await networks["a"].attach("one", ON_GWBRIDGE)
    owners = ("192.88.99.100", "192.88.99.200")
    route = ("192.88.99.0/24", "via", ADDRESSES[OUTSIDE])
    in_host("a", "ip", "route", "add", *route)
    for owner in owners:
        in_host(OUTSIDE, "ip", "address", "add", f"{owner}/32", "dev", "lo")
    try:
        async with serving(namespace(OUTSIDE), "stranger"):
            assert [await reaches(one, owner) for owner in owners] == [True, False]
    finally:
        in_host("a", "ip", "route", "del", *route)
        for owner in owners:
            in_host(OUTSIDE, "ip", "address", "del", f"{owner}/32", "dev", "lo")
