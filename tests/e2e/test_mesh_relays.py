"""A mesh with two relays loses one of them, and a node. Its sandbox leaves nothing behind."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.mesh_cluster import MeshCluster, running_mesh
from tests.integration.network.sniffing import userspace_programs
from tests.polling import eventually

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(400)]


@pytest.fixture(scope="module")
def relays() -> Iterator[MeshCluster]:
    """m1 and w1 can relay for w2 and w3, which are behind NAT."""
    with running_mesh(1, 3, ("w2", "w3")) as mesh:
        devices = [mesh.device(host) for host in mesh.hosts]
        mesh.await_paths()
        yield mesh
    for device in devices:
        assert not userspace_programs(device)
        assert not list(Path("/run/wireguard").glob(f"{device}.*"))
    assert not list(Path("/run/netns").glob(f"shoal-{mesh.name}-*"))


def test_other_relay_takes_over_from_each_relay(relays: MeshCluster) -> None:
    """The loss of m1 also shows that paths change without a manager."""
    target = relays.mesh_address("w3")
    for lost, other in (("m1", "w1"), ("w1", "m1")):
        relays.await_relays()
        relays.sandbox("link", lost, "down")
        try:
            eventually(lambda: relays.paths_of("w2").get("w3"), f"via {other}".__eq__, 120)
            eventually(lambda: relays.pings("w2", target), bool)
        finally:
            relays.sandbox("link", lost, "up")
        relays.await_ready()
        relays.await_paths()


def test_removed_node_loses_its_key_everywhere_and_can_join_again(relays: MeshCluster) -> None:
    key, staying = relays.public_key("w3"), ("m1", "w1", "w2")
    assert all(key in relays.peer_keys(host) for host in staying)
    relays.sandbox("kill", "w2")
    relays.docker("m1", "node", "rm", "--force", "w3")
    for host in ("m1", "w1"):
        eventually(lambda host=host: relays.peer_keys(host), lambda keys: key not in keys)
    eventually(
        lambda: relays.call("w3", "/info")["Swarm"]["Error"], lambda e: "not a member" in e
    )
    relays.sandbox("start", "w2")
    relays.await_ready(without=["w3"])
    eventually(lambda: relays.peer_keys("w2"), lambda keys: key not in keys)

    relays.run("w3", "swarm", "leave", "--force")
    assert relays.on("w3", "ip", "link", "show", relays.device("w3")).returncode != 0
    relays.join("w3")
    relays.await_ready()
    relays.await_paths()
    assert relays.public_key("w3") != key
