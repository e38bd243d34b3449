"""With simulated Docker firewall rules: Shoal's traffic passes, and nothing more."""

import shutil
from collections.abc import AsyncIterator

import pytest

from agent.network.desired_state import PortBinding
from tests.integration.network.lab import (
    ADDRESSES,
    ADDRESSES6,
    ON_BRIDGE,
    ON_GWBRIDGE,
    OUTSIDE,
    SUBNETS,
    Networks,
    ask,
    connected_networks,
    in_host,
    ingress,
    leftovers,
    namespace,
    running,
    serving,
    set_bridge_filter,
)
from tests.integration.network.managers import Managers
from tests.polling import until

pytestmark = [
    pytest.mark.root,
    pytest.mark.usefixtures("lab"),
    pytest.mark.skipif(shutil.which("iptables") is None, reason="needs iptables"),
]


@pytest.fixture
async def networks() -> AsyncIterator[Networks]:
    """Hosts with the rules that Docker installs at startup."""
    for host in SUBNETS:
        for program, user in (("iptables", "192.0.2.1"), ("ip6tables", "2001:db8::1")):
            for rule in (
                "-N DOCKER-USER",
                "-P FORWARD DROP",
                "-A FORWARD -j DOCKER-USER",
                f"-A DOCKER-USER -s {user} -j DROP",
                "-A DOCKER-USER -j RETURN",
            ):
                in_host(host, program, "-w", *rule.split())
    async with connected_networks() as made:
        yield made
    for host in SUBNETS:
        assert "shoal" not in leftovers(host)
        in_host(host, "nft", "flush", "ruleset")


def rules(host: str, program: str = "iptables") -> list[str]:
    return in_host(host, program, "-w", "-S", "DOCKER-USER").splitlines()[1:]


@pytest.mark.parametrize("filtered", ["0", "1"])
async def test_networking_works_alongside_docker_rules(
    networks: Networks, filtered: str
) -> None:
    for host, host_network in networks.items():
        set_bridge_filter(host, filtered)
        await host_network.repair()
    managers = Managers(networks)
    one = await managers.run("one", "a", 10, "red")
    near = await managers.run("near", "a", 11, "red")
    far = await managers.run("far", "b", 12, "red")
    task = await networks["a"].attach("task", ON_GWBRIDGE)
    person = await networks["c"].attach(
        "person", ON_BRIDGE, [PortBinding(container_port=80, host_port=7070)]
    )
    for host_network in networks.values():
        await host_network.set_ingress([ingress(8080, task)])
    async with (
        serving(one.netns_path, "one"),
        serving(task.netns_path, "task"),
        serving(person.netns_path, "person"),
        serving(namespace(OUTSIDE), "outside", 7000),
    ):
        for addresses in (ADDRESSES, ADDRESSES6):
            for host in SUBNETS:
                assert (await ask(namespace(OUTSIDE), addresses[host], 8080))[0] == "task"
        assert (await ask(namespace(OUTSIDE), ADDRESSES["a"], 8080))[1] == ADDRESSES[OUTSIDE]
        assert (await ask(namespace(OUTSIDE), ADDRESSES["c"], 7070))[0] == "person"
        for client in (near, far):  # over bridge and VXLAN
            assert (await ask(client.netns_path, "10.50.0.10", 80))[0] == "one"
        for client in (task, person):  # egress
            assert (await ask(client.netns_path, ADDRESSES[OUTSIDE], 7000))[0] == "outside"


async def test_rules_come_after_user_rules_and_are_restored(networks: Networks) -> None:
    net = networks["a"]
    for program in ("iptables", "ip6tables"):
        before = rules("a", program)
        assert len(before) == 4
        assert [rule.split()[-1] for rule in before] == ["DROP", "ACCEPT", "ACCEPT", "RETURN"]
        assert all("--comment shoal_ta" in rule for rule in before[1:3])
    async with running(net):
        in_host("a", "iptables", "-w", "-F", "DOCKER-USER")
        await until(lambda: len(rules("a")) == 2)


async def test_traffic_to_docker_bridges_is_left_to_docker_rules(
    networks: Networks,
) -> None:
    net = networks["a"]
    in_host("a", "ip", "link", "add", "docker0", "type", "bridge")
    try:
        await net.repair()
        assert any("-o docker0" in rule and "RETURN" in rule for rule in rules("a"))
        await net.destroy()
        assert not any("shoal" in rule for rule in rules("a"))
    finally:
        in_host("a", "ip", "link", "del", "docker0")
