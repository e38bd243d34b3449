"""Tests for the calls that `HostNetwork` makes to service discovery."""

import os
from collections.abc import AsyncIterator

import pytest

from agent.network.desired_state import ClusterNetworks, Endpoint
from agent.network.host_network import HostNetwork
from shoal.model.errors import Internal
from tests.integration.network.lab import (
    LOCAL,
    ON_GWBRIDGE,
    gateway_network,
    leftovers,
    namespace,
)
from tests.integration.network.managers import Managers

pytestmark = [pytest.mark.root, pytest.mark.usefixtures("lab")]


class Remembering:
    """Records the calls; fails if `broken` is set."""

    def __init__(self) -> None:
        self.said: list[tuple[str, ...]] = []
        self.broken = False

    async def update_container(self, endpoint: Endpoint, netns: str) -> None:
        os.close(os.open(netns, os.O_RDONLY))
        networks = (interface.network for interface in endpoint.interfaces)
        self.said.append(("opened", endpoint.container, *networks))
        if self.broken:
            raise Internal("no names today")

    async def resume_container(self, endpoint: Endpoint, netns: str) -> None:
        self.said.append(("reopened", endpoint.container))

    async def remove_container(self, container: str) -> None:
        self.said.append(("closed", container))

    async def set_networks(self, networks: ClusterNetworks) -> None:
        self.said.append(("changed", *networks.networks))


@pytest.fixture
def discovery() -> Remembering:
    return Remembering()


@pytest.fixture
async def network(discovery: Remembering) -> AsyncIterator[HostNetwork]:
    made = HostNetwork(
        prefix="ta", local_subnet=LOCAL, namespace=namespace("a"), service_discovery=discovery
    )
    await made.start()
    await made.set_gateway_network(gateway_network("a"))
    yield made
    await made.destroy()
    assert leftovers("a") == ""


async def test_discovery_is_notified_when_container_networks_change(
    network: HostNetwork, discovery: Remembering
) -> None:
    managers = Managers({"a": network})
    one = await managers.run("one", "a", 10)
    managers.place("one", "red", "a", 10)
    await managers.assign()
    await network.connect("one", one.netns_path, managers.attachment("one", "red"))
    await network.disconnect("one", one.netns_path, "red")
    await network.resume_dns("one", one.netns_path)
    await network.detach("one")
    known = ("changed", "red", "blue", "inner", "secret")
    assert discovery.said == [
        known,
        ("opened", "one", "mesh"),
        known,
        ("opened", "one", "mesh", "red"),
        ("opened", "one", "mesh"),
        ("reopened", "one"),
        ("closed", "one"),
    ]


async def test_attach_fails_when_discovery_fails(
    network: HostNetwork, discovery: Remembering
) -> None:
    discovery.broken = True
    with pytest.raises(Internal, match="no names today"):
        await network.attach("one", ON_GWBRIDGE)
    discovery.broken = False
    await network.attach("one", ON_GWBRIDGE)
