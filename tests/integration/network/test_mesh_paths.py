"""Path selection and the MTU probe, with real WireGuard and nftables."""

import contextlib
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from shoal.model.api.mesh import MeshPath
from shoal.model.mesh import MESH_MTU
from tests.integration.network.lab import ADDRESSES, ADDRESSES6, in_host
from tests.integration.network.mesh_lab import (
    INNER,
    PORTS,
    MeshHost,
    running_mesh,
    topology_of,
)
from tests.polling import until

pytestmark = [pytest.mark.root, pytest.mark.usefixtures("lab")]

_PRINT_OWN_ADDRESSES = """
from agent.mesh.own_addresses import own_addresses
from shoal.common.host.config import HostConfig
print(*own_addresses(HostConfig()))
"""


@contextlib.contextmanager
def dropping(match: str, *hosts: str) -> Iterator[None]:
    chain = f"chain input {{ type filter hook input priority 0; {match} drop; }}"
    for host in hosts:
        in_host(host, "nft", f"table ip fault {{ {chain}; }}")
    try:
        yield
    finally:
        for host in hosts:
            in_host(host, "nft", "delete table ip fault")


async def await_path(host: MeshHost, peer: str, wanted: Callable[[MeshPath], bool]) -> MeshPath:
    return (await until(host.paths, lambda paths: wanted(paths[peer]), 180, pause=0.2))[peer]


@pytest.mark.slow
async def test_path_moves_between_relay_and_direct_endpoint(tmp_path: Path) -> None:
    between = f"ip saddr {{ {ADDRESSES['b']}, {ADDRESSES['c']} }}"
    endpoint = f"{ADDRESSES['c']}:{PORTS['c']}"
    async with running_mesh(tmp_path) as hosts:
        a, b, c = hosts.values()
        path = await await_path(b, "c", lambda path: path.mtu == MESH_MTU)
        assert (path.kind, path.relay, path.tried) == ("relayed", INNER["a"], ())

        b.stop()  # its device goes on, and the new agent learns of a direct endpoint
        peers = (a.peer(), b.peer(), replace(c.peer(), given_endpoints=(endpoint,)))
        b.save(replace(topology_of(), peers=peers))
        b.start()
        path = await await_path(b, "c", lambda path: bool(path.endpoint and path.mtu))
        assert (path.kind, path.endpoint) == ("direct", endpoint)
        await await_path(c, "b", lambda p: p.kind == "direct" and bool(p.round_trip_seconds))

        with dropping(f"{between} ip length > 1280", "b", "c"):
            largest = (1280 - 60) // 16 * 16
            await await_path(b, "c", lambda path: path.mtu == largest)

        with dropping(between, "b", "c"):
            path = await await_path(b, "c", lambda p: p.kind == "relayed" and bool(p.tried))
            assert (path.relay, path.tried) == (INNER["a"], (endpoint,))

        with dropping("icmp type echo-request", "a", "b", "c"):
            await await_path(b, "c", lambda path: (path.kind, path.mtu) == ("direct", 0))


def test_addresses_of_a_vpn_are_not_offered_to_peers() -> None:
    vpn = "ip tuntap add vpn mode tun && ip address add 100.64.0.2/10 dev vpn"
    in_host("b", "sh", "-c", f"{vpn} && ip link set vpn up")
    try:
        found = in_host("b", sys.executable, "-c", _PRINT_OWN_ADDRESSES)
    finally:
        in_host("b", "ip", "link", "delete", "vpn")
    assert found.split() == [ADDRESSES["b"], ADDRESSES6["b"]]
