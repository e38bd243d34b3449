"""Heavy packet loss and an MTU hole are measured on real links; a firewall is neither."""

import json
import sys
from contextlib import contextmanager

import pytest

from tests.integration.network.lab import SUBNETS, Networks, in_host

pytestmark = [pytest.mark.root, pytest.mark.slow]

_MEASURE = """
import asyncio, json, sys
from agent.network.desired_state import Peer
from agent.network.path_quality import PathQuality
quality, peers = PathQuality(), [Peer(node="peer", underlay="", subnet=sys.argv[1])]
for number in range(3):
    asyncio.run(quality.measure(peers, everyone=not number))
print(json.dumps([quality.lossy, quality.dropping_large]))
"""


@contextmanager
def dropping(host: str, packets: str):
    chain = f"chain in {{ type filter hook input priority -500; {packets} drop; }}"
    in_host(host, "nft", f"table ip bad_path {{ {chain}; }}")
    try:
        yield
    finally:
        in_host(host, "nft", "delete table ip bad_path")


@pytest.mark.parametrize(
    ("packets", "found"),
    [
        ("tcp dport 9 numgen inc mod 3 0", [["peer"], []]),
        ("tcp dport 9 numgen inc mod 20 0", [[], []]),
        ("udp dport 4789 meta length gt 1480", [[], ["peer"]]),
        ("ip protocol icmp", [[], []]),
        ("udp dport 4789", [[], []]),
    ],
)
async def test_path_is_judged_by_what_it_drops(networks: Networks, packets, found) -> None:
    own, peer, *_ = SUBNETS
    with dropping(peer, packets):
        said = in_host(own, sys.executable, "-c", _MEASURE, SUBNETS[peer])
    assert json.loads(said) == found
