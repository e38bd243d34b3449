"""Finds nodes that this host cannot reach through VXLAN, even if they are `Ready`.

A probe is a TCP connection to the peer's IP address on the gateway network. The peer's own
table resets it before any other firewall sees it, so a response proves the path in both
directions.
"""

import asyncio
import socket
from collections.abc import Callable, Collection, Sequence

import structlog

from agent.network.desired_state import GatewayNetwork, Peer
from agent.network.link_plan import gateway_of
from agent.network.nftables.host_table import PROBE_PORT
from agent.network.path_quality import PathQuality
from shoal.common.aio.concurrent import run_by_key
from shoal.common.clock import monotonic
from shoal.model.errors import Unavailable

_log = structlog.get_logger(__name__)
_ANSWER_SECONDS = 3.5  # three SYNs
_RETRY_SECONDS = 3.0
_ROUNDS_BETWEEN_FULL_PROBES = 10
_NEIGHBOURS = 12
_JOIN_SECONDS, _SUBNET_SECONDS, _JOIN_ATTEMPT_SECONDS = 15.0, 2.0, 0.1


class PeerProbe:
    """Probes new and unresponsive peers every few seconds, and the others every 30 s.

    Attributes:
        unreachable: ids of the nodes that missed two probes in a row.
        quality: of the paths to the others.
    """

    def __init__(self, gateway_network: Callable[[], GatewayNetwork | None]) -> None:
        self._gateway_network = gateway_network
        self.unreachable: tuple[str, ...] = ()
        self.quality = PathQuality()

    async def run(self) -> None:
        """Probe until cancelled."""
        misses: dict[Peer, int] = {}
        while True:
            for number in range(_ROUNDS_BETWEEN_FULL_PROBES):
                await asyncio.sleep(_RETRY_SECONDS)
                network = self._gateway_network()
                peers = neighbours(network) if network is not None else ()
                due = [peer for peer in peers if not number or misses.get(peer) != 0]
                silent = set(due) - await _answering(due, _ANSWER_SECONDS)
                misses = {p: misses.get(p, 0) + 1 if p in silent else 0 for p in peers}
                found = sorted(peer.node for peer, count in misses.items() if count > 1)
                for node in set(found).difference(self.unreachable):
                    _log.warning("node does not answer through VXLAN", node=node)
                self.unreachable = tuple(found)
                reachable = [peer for peer, count in misses.items() if count <= 1]
                await self.quality.measure(reachable, everyone=not number)

    async def require_path_to(self, managers: Collection[str]) -> None:
        """Wait until a manager responds over VXLAN, after this node has joined.

        A cluster without the network `ingress` has no gateway network to probe.

        Raises:
            Unavailable: none responds.
        """
        began, seconds = monotonic(), _JOIN_ATTEMPT_SECONDS
        while True:
            network, waited = self._gateway_network(), monotonic() - began
            peers = [p for p in network.peers if p.node in managers] if network else []
            peers = [p for p in peers if network and p.subnet != network.subnet]
            if await _answering(peers, seconds) or (not peers and waited > _SUBNET_SECONDS):
                return
            if network is not None and peers and waited > _JOIN_SECONDS:
                raise Unavailable(_join_failure(network, peers[0]))
            await asyncio.sleep(_JOIN_ATTEMPT_SECONDS)
            seconds = min(2 * seconds, 1.0)


def neighbours(network: GatewayNetwork) -> Sequence[Peer]:
    """Return the peers to probe: all, or in a large cluster the ring neighbours."""
    others = (peer for peer in network.peers if peer.subnet != network.subnet)
    ring = sorted(others, key=lambda peer: (peer.subnet < network.subnet, peer.subnet))
    return ring if len(ring) <= 2 * _NEIGHBOURS else ring[:_NEIGHBOURS] + ring[-_NEIGHBOURS:]


async def _answering(peers: Sequence[Peer], seconds: float) -> set[Peer]:
    probes = await run_by_key((peer, _answers(peer, seconds)) for peer in peers)
    return {peer for peer, answers in probes.items() if answers}


async def _answers(peer: Peer, seconds: float) -> bool:
    address = (gateway_of(peer.subnet), PROBE_PORT)
    try:
        with socket.socket(socket.AF_INET, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as probe:
            async with asyncio.timeout(seconds):
                await asyncio.get_running_loop().sock_connect(probe, address)
    except OSError as error:
        return isinstance(error, ConnectionRefusedError)
    return True


def _join_failure(network: GatewayNetwork, manager: Peer) -> str:
    return (
        f"this node has joined, but its container traffic does not reach the manager at"
        f" {manager.underlay} (VXLAN, UDP port {network.udp_port}): published ports and overlay"
        f" networks do not work here. Open UDP port {network.udp_port} between the nodes, in"
        " both directions. If this host is behind NAT, run `docker swarm leave` and join with"
        " --advertise-addr set to an address that all nodes reach: a VPN's (WireGuard,"
        " Tailscale), or the public one with 1:1 NAT"
    )
