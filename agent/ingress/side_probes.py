"""Sends GETs through Traefik to the old and the new version of a canary."""

import asyncio
from collections.abc import Iterator

import aiohttp

from shoal.common.aio.concurrent import run_all
from shoal.common.clock import monotonic
from shoal.model.errors import Unavailable
from shoal.model.ingress.probes import (
    NO_RESPONSE,
    PROBE_HEADER,
    ProbeStatuses,
    Version,
    probe_path,
)

_TIMEOUT = aiohttp.ClientTimeout(total=2.0)
_AT_ONCE = 4
_SECONDS = 6.0
"""No probe starts later than this, so a version that hangs gets fewer."""
_RETRY_SECONDS = 0.1


async def probe_sides(
    traefik: aiohttp.ClientSession, service_id: str, *, new: int, old: int
) -> ProbeStatuses:
    """Return the statuses of each side. The sides take turns, so an outage hits both.

    Raises:
        Unavailable: Traefik has no route to the sides, or is not listening.
    """
    counts: dict[Version, int] = {"new": new, "old": old}
    statuses: dict[Version, list[int]] = {"new": [], "old": []}
    turns = (side for n in range(max(new, old)) for side in counts if n < counts[side])
    deadline = monotonic() + _SECONDS

    async def send(sides: Iterator[Version]) -> None:
        for side in sides:
            while monotonic() < deadline:
                if (status := await _get(traefik, probe_path(service_id, side))) is not None:
                    statuses[side].append(status)
                    break
                await asyncio.sleep(_RETRY_SECONDS)

    await run_all(send(turns) for _ in range(_AT_ONCE))
    if not any(statuses.values()):
        raise Unavailable("the ingress has no route to the canary yet")
    return ProbeStatuses(new=tuple(statuses["new"]), old=tuple(statuses["old"]))


async def _get(traefik: aiohttp.ClientSession, path: str) -> int | None:
    """Return the status of one probe; None if Traefik could not route it."""
    try:
        async with traefik.get(
            path,
            allow_redirects=False,
            timeout=_TIMEOUT,
            headers={"User-Agent": "shoal-canary"},
        ) as response:
            return response.status if PROBE_HEADER in response.headers else None
    except TimeoutError:
        return NO_RESPONSE
    except aiohttp.ClientError:
        return None
