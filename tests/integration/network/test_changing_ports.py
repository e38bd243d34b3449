"""Published ports while their backends change repeatedly."""

import asyncio

import pytest
import structlog

from agent.network.desired_state import Backend, IngressPort, Protocol
from agent.network.nftables.libnftables import Nft
from tests.integration.network.lab import (
    ADDRESSES,
    BOTH,
    ON_GWBRIDGE,
    OUTSIDE,
    SUBNETS,
    Networks,
    ask,
    connect,
    gateway_network,
    ingress,
    listed_rules,
    namespace,
    network,
    publish,
    serving,
)

pytestmark = [pytest.mark.root, pytest.mark.usefixtures("lab")]

_log = structlog.get_logger(__name__)


async def test_no_request_fails_while_backends_change_and_agents_restart(
    networks: Networks,
) -> None:
    one = await networks["a"].attach("one", ON_GWBRIDGE)
    two = await networks["b"].attach("two", ON_GWBRIDGE)
    both = [ingress(8080, one, two), ingress(9090, two)]
    await publish(networks, *both)
    asked = 0
    done = asyncio.Event()

    async def load(addresses: dict[str, str]) -> None:
        nonlocal asked
        while not done.is_set():
            for host in SUBNETS:
                await ask(namespace(OUTSIDE), addresses[host], 8080)
                asked += 1

    async def change() -> None:
        for _ in range(3):
            for entries in ([ingress(8080, one)], [ingress(8080, two)], both):
                await publish(networks, *entries)
                await asyncio.sleep(0.05)
            # like a killed agent, `stop` leaves the nftables table in place
            old, networks["a"] = networks["a"], network("a")
            await old.stop()
            await networks["a"].start()
            await networks["a"].set_gateway_network(gateway_network("a"))
            await networks["a"].set_ingress(both)
            await networks["a"].adopt([one])
        done.set()

    async with serving(one.netns_path, "one"), serving(two.netns_path, "two"):
        kept = await connect(namespace(OUTSIDE), ADDRESSES["a"], 8080)
        async with asyncio.TaskGroup() as group:
            for addresses in BOTH:
                group.create_task(load(addresses))
            group.create_task(change())
        assert await kept.echo()
        await kept.close()
    assert asked > 100
    _log.info("load", requests=asked)


@pytest.mark.slow
@pytest.mark.parametrize("protocol", ["tcp", "udp", "sctp"])
async def test_rule_update_size_is_independent_of_the_number_of_ports(
    networks: Networks, protocol: Protocol, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Rules load for every protocol, and an update sends only the difference."""
    said: list[int] = []
    apply = Nft.apply

    def heard(nft: Nft, text: str) -> None:
        said.append(len(text))
        apply(nft, text)

    monkeypatch.setattr(Nft, "apply", heard)

    async def changed(ports: int) -> list[int]:
        """Return the size of the nft script of each update."""

        def entries(turn: int) -> list[IngressPort]:
            """Return the ports; the first one gets a different backend each turn."""
            return [
                IngressPort(
                    protocol=protocol,
                    published_port=10000 + number,
                    backends=tuple(
                        Backend(
                            address=f"10.98.2.{2 + (host + turn * (not number)) % 50}", port=80
                        )
                        for host in range(5)
                    ),
                )
                for number in range(ports)
            ]

        await networks["a"].set_ingress(entries(0))
        said.clear()
        for turn in range(1, 20):
            await networks["a"].set_ingress(entries(turn))
        return said.copy()

    few, many = await changed(10), await changed(500)
    assert few == many
    assert len(few) == 19
    rules = listed_rules("a")
    assert rules.count(f"{protocol} . 10499 : 10.98.2.") == 5
