"""Measures the largest packet that passes to each peer and back, inside the mesh."""

import asyncio
import contextlib
from collections.abc import Collection

from agent.mesh.paths.echoes import HEADERS, EchoSocket
from shoal.model.mesh import MESH_MTU

_TAG = b"ShMt"
# WireGuard pads packets to a multiple of 16 bytes, so no size in between can differ.
_SMALLER_SIZES = (*range(MESH_MTU - 16, 1100, -16), *range(1088, 500, -64))
_ROUNDS = 8
_LADDER_ROUNDS = (2, 4)
_ROUND_SECONDS = 0.25
_PAUSE_SECONDS = 0.01


async def measure_mtus(device: str, peers: Collection[str]) -> dict[str, int]:
    """Return the MTU by mesh address; 0 for a peer that does not respond.

    The full size is sent in every round, so that packet loss is not taken for an MTU hole.
    """
    largest = dict.fromkeys(peers, 0)
    with contextlib.closing(EchoSocket(device, _TAG)) as echoes:

        async def collect(seconds: float) -> None:
            await asyncio.sleep(seconds)
            for echo in echoes.received():
                if echo.is_reply and echo.source in largest:
                    size = HEADERS + len(echo.payload)
                    largest[echo.source] = max(largest[echo.source], size)

        for number in range(_ROUNDS):
            sizes = (MESH_MTU, *(_SMALLER_SIZES if number in _LADDER_ROUNDS else ()))
            for peer in peers:
                for size in (size for size in sizes if size > largest[peer]):
                    echoes.send(peer, bytes(size - HEADERS))
                await collect(_PAUSE_SECONDS if len(sizes) > 1 else 0)
            await collect(_ROUND_SECONDS)
            if all(size == MESH_MTU for size in largest.values()):
                break
    return largest
