"""Probes which nodes accept connections, and remembers those that time out.

A firewall may drop packets between workers, which shows only as a timeout. All nodes are probed
in parallel, and one that times out is skipped for some minutes, so that not every pull waits
for it.
"""

import asyncio
from collections.abc import Sequence

import structlog

from shoal.common.aio.concurrent import run_by_key
from shoal.common.clock import monotonic

_log = structlog.get_logger(__name__)

ANSWER_SECONDS = 1.0
SILENT_SECONDS = 300.0
"""How long a node that timed out is skipped, unless no other node has the image."""


class ReachableHosts:
    """Remembers unreachable nodes; addresses are `HOST:PORT`."""

    def __init__(self) -> None:
        self._silent_until: dict[str, float] = {}

    async def among(self, addresses: Sequence[str]) -> tuple[str, ...]:
        """Return the addresses that accept connections, in the same order."""
        now = monotonic()
        self._silent_until = {
            address: until for address, until in self._silent_until.items() if now < until
        }
        tried = [
            address for address in addresses if address not in self._silent_until
        ] or addresses
        answers = await run_by_key((address, self._answers(address)) for address in tried)
        return tuple(address for address, answer in answers.items() if answer)

    async def _answers(self, address: str) -> bool:
        host, _, port = address.rpartition(":")
        try:
            async with asyncio.timeout(ANSWER_SECONDS):
                _, writer = await asyncio.open_connection(host.strip("[]"), int(port))
        except TimeoutError:
            _log.warning("a host with an image does not answer: is its port open?", at=address)
            self._silent_until[address] = monotonic() + SILENT_SECONDS
            return False
        except OSError as error:  # fails fast, so there is no need to skip it later
            _log.info("a host with an image refuses connections", at=address, why=str(error))
            return False
        writer.close()
        self._silent_until.pop(address, None)
        return True
