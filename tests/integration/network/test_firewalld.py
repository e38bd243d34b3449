"""With firewalld running: only Shoal's traffic passes, also after a reload."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from agent.network.desired_state import Endpoint, PortBinding
from agent.network.host_network import HostNetwork
from tests.integration.network.firewalld import Firewalld, firewalld, missing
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
)
from tests.integration.network.managers import Managers
from tests.polling import until

pytestmark = [
    pytest.mark.root,
    pytest.mark.usefixtures("lab"),
    pytest.mark.skipif(missing() != "", reason=missing()),
]

OURS = "ta-+"
_GUARDS = ("nft", "list", "table", "inet", "firewalld")


@pytest.fixture
def guard(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Firewalld]:
    """Run firewalld on host a with the VXLAN port open, as the guide instructs."""
    with firewalld("a", tmp_path, monkeypatch) as made:
        made("--permanent", "--add-port=4789/udp")
        made("--reload")
        yield made
    in_host("a", "nft", "flush", "ruleset")


@pytest.fixture
async def networks(guard: Firewalld) -> AsyncIterator[Networks]:
    async with connected_networks() as made:
        yield made
    assert not guard.trusts(OURS)
    assert "shoal" not in leftovers("a")


@pytest.mark.slow
async def test_networking_works_with_firewalld_and_after_its_reload(
    networks: Networks, guard: Firewalld
) -> None:
    """Both port modes, IPv4 and IPv6, overlays and egress; other ports stay shut."""
    assert guard.trusts(OURS)
    managers = Managers(networks)
    one = await managers.run("one", "a", 10, "red")
    far = await managers.run("far", "b", 12, "red")
    task = await networks["a"].attach("task", ON_GWBRIDGE)
    person = await networks["a"].attach(
        "person", ON_BRIDGE, [PortBinding(container_port=80, host_port=7070)]
    )
    for host_network in networks.values():
        await host_network.set_ingress([ingress(8080, task)])

    async def leads_out(client: Endpoint) -> bool:
        try:
            found = await ask(client.netns_path, ADDRESSES[OUTSIDE], 7000, within=1)
        except OSError, TimeoutError:
            return False
        return found[0] == "outside"

    async def all_works() -> None:
        for addresses in (ADDRESSES, ADDRESSES6):
            for host in SUBNETS:  # through the mesh to the guarded host, too
                assert (await ask(namespace(OUTSIDE), addresses[host], 8080))[0] == "task"
        assert (await ask(namespace(OUTSIDE), ADDRESSES["a"], 7070))[0] == "person"
        assert (await ask(far.netns_path, "10.50.0.10", 80))[0] == "one"
        assert (await ask(one.netns_path, "10.50.0.12", 80))[0] == "far"
        assert await leads_out(task)
        assert await leads_out(person)
        with pytest.raises(OSError):  # noqa: PT011 - firewalld says so in its own way
            await ask(namespace(OUTSIDE), ADDRESSES["a"], 9999, within=1)

    async with (
        serving(one.netns_path, "one"),
        serving(far.netns_path, "far"),
        serving(task.netns_path, "task"),
        serving(person.netns_path, "person"),
        serving(namespace(OUTSIDE), "outside", 7000),
        serving(namespace("a"), "closed", 9999),
    ):
        await all_works()
        guard("--zone=trusted", f"--remove-interface={OURS}")
        assert not await leads_out(person)  # control: firewalld does block
        await _await_repair(networks["a"], guard)
        await all_works()


async def _await_repair(host: HostNetwork, guard: Firewalld) -> None:
    """Reload firewalld and wait for the event-driven repair to trust our bridges."""
    async with running(host):
        await asyncio.to_thread(guard, "--reload")
        await until(lambda: "ta-*" in in_host("a", *_GUARDS), seconds=20)
