"""Finds out which hosts accept connections, and remembers those that do not answer.

A firewall may drop packets between workers, and who connects then learns it only from a time
limit. All hosts are tried at once, and a silent one is left out for some minutes, so that not
each pull waits for it.
"""

import asyncio
from collections.abc import Sequence

import structlog

from shoal.common.clock import monotonic

_log = structlog.get_logger(__name__)

ANSWER_SECONDS = 1.0
SILENT_SECONDS = 300.0
"""For so long a host that did not answer is not tried again, unless no other has the image."""


class ReachableHosts:
    """Remembers silent hosts of the cluster; addresses are `HOST:PORT`."""

    def __init__(self) -> None:
        self._silent_until: dict[str, float] = {}

    async def among(self, addresses: Sequence[str]) -> tuple[str, ...]:
        """Return those that accept connections, in the same order."""
        now = monotonic()
        self._silent_until = {
            each: until for each, until in self._silent_until.items() if now < until
        }
        tried = [each for each in addresses if each not in self._silent_until] or addresses
        async with asyncio.TaskGroup() as group:
            answers = {each: group.create_task(self._answers(each)) for each in tried}
        return tuple(each for each, answer in answers.items() if answer.result())

    async def _answers(self, address: str) -> bool:
        host, _, port = address.rpartition(":")
        try:
            async with asyncio.timeout(ANSWER_SECONDS):
                _, writer = await asyncio.open_connection(host.strip("[]"), int(port))
        except TimeoutError:
            _log.warning("a host with an image does not answer: is its port open?", at=address)
            self._silent_until[address] = monotonic() + SILENT_SECONDS
            return False
        except OSError as error:  # told at once, so there is nothing to save
            _log.info("a host with an image refuses connections", at=address, why=str(error))
            return False
        writer.close()
        self._silent_until.pop(address, None)
        return True
