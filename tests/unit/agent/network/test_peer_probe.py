"""Which peers a host probes."""

import pytest

from agent.network.desired_state import GatewayNetwork, Peer
from agent.network.peer_probe import neighbours


@pytest.mark.parametrize("size", [1, 2, 25, 26, 200])
def test_probes_are_mutual_and_limited(size: int) -> None:
    peers = tuple(Peer(node=str(n), underlay="", subnet=f"10.0.{n}.0/24") for n in range(size))
    probes = {
        (own.node, peer.node)
        for own in peers
        for peer in neighbours(GatewayNetwork(subnet=own.subnet, underlay="", peers=peers))
    }
    assert probes == {(b, a) for a, b in probes}
    assert len(probes) == size * min(size - 1, 24)
