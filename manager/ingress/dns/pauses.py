"""How long the leader waits before it calls a zone's provider again. Pure.

deSEC allows an account 2,000 requests a day, and a zone 300 writes. Calls that repeat take at
most half of the first and a third of the second; the rest is for failovers and certificates.
"""

from shoal.model.api.dns import Provider

SYNC_SECONDS = 600.0
_FIRST_RETRIES = (2.0, 5.0, 15.0, 30.0, 60.0)
_DAY = 24 * 3600.0
_DESEC_REQUESTS, _DESEC_WRITES = 1000, 100


def usual_pause(provider: str, zones: int) -> float:
    """`zones` counts the zones at the provider, which may share an account."""
    return max(SYNC_SECONDS, _shortest_pause(provider, zones, writes=0))


def retry_pause(
    provider: str, zones: int, *, failures: int, failing_seconds: float, refused_again: int
) -> float:
    """Retry soon at first, and then after a tenth of the time that the zone has been failing.

    `refused_again` counts the parts that the provider has refused twice in a row.
    """
    if failures <= len(_FIRST_RETRIES):
        pause = _FIRST_RETRIES[failures - 1]
        if not refused_again:
            return pause
    else:
        pause = min(max(_FIRST_RETRIES[-1], failing_seconds / 10), SYNC_SECONDS)
    return max(pause, _shortest_pause(provider, zones, refused_again))


def _shortest_pause(provider: str, zones: int, writes: int) -> float:
    if provider != Provider.DESEC:
        return 0.0
    requests = 3 + writes if writes else 2  # the account's domains, the zone, and its read-back
    return _DAY * max(requests * zones / _DESEC_REQUESTS, writes / _DESEC_WRITES)
