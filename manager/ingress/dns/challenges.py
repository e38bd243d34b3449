"""Waits until a zone's name servers have the response to a DNS-01 challenge.

The controller publishes `CertificateOrder.dns_value` and removes it with the order, so a lost
leader leaves nothing behind.
"""

import asyncio
from contextlib import suppress

from manager.ingress.dns.outside import DnsOutside, access_of
from manager.ingress.dns.zone_edits import challenge_name
from manager.ingress.dns.zone_jobs import Poll
from manager.ingress.dns.zones import state_of, zone_answering
from manager.state.pauses import why_paused
from manager.store.encryption import Sealer
from manager.store.memory import Memory
from shoal.common.clock import monotonic
from shoal.model.api.dns import Provider
from shoal.model.errors import FailedPrecondition
from shoal.model.ingress.certificates import CertificateOrder
from shoal.model.ingress.dns_records import DnsZone, DnsZoneState

_WRITE_SECONDS = 300.0  # a provider may take seconds for each edit, or ask for a pause
_BEHIND_SECONDS = 600.0
_UNREACHED_SECONDS = 60.0
"""A firewall may keep the leader, but not the authority, from asking the name servers."""
_SPREAD_SECONDS: dict[str, float] = {Provider.RFC2136: 0.0, Provider.DESEC: 80.0}
_USUAL_SPREAD_SECONDS, _LONGEST_SPREAD_SECONDS = 30.0, 300.0


class ZoneCheck:
    """The check for DNS-01 in zones that Shoal manages."""

    def __init__(self, memory: Memory, outside: DnsOutside, sealer: Sealer) -> None:
        self._memory, self._outside, self._sealer = memory, outside, sealer

    async def wait_until_published(self, domain: str, value: str) -> None:
        """Wait until validation can be requested; raises `FailedPrecondition`."""
        zone = await self._written(domain, value)
        poll = Poll(challenge_name(domain), value, state_of(self._memory, zone).name_servers)
        began = monotonic()
        while True:
            found = await self._outside.call(access_of(zone, self._sealer), poll)
            waited = monotonic() - began
            if not found.behind and (found.confirmed or waited > _UNREACHED_SECONDS):
                break
            if waited > _BEHIND_SECONDS:
                raise FailedPrecondition(
                    f"the name servers {', '.join(found.behind)} do not have {poll.name} after"
                    f" {_BEHIND_SECONDS:.0f} s: check that they follow the zone's primary"
                )
            await asyncio.sleep(1)
        await asyncio.sleep(self._spread_seconds(zone, domain))

    def _spread_seconds(self, zone: DnsZone, domain: str) -> float:
        """Return how long the value may need to reach every site of an anycast name server.

        The leader sees only the nearest site, and an authority asks from several regions. Each
        failed attempt doubles the time.
        """
        order = self._memory.keyed(CertificateOrder, domain)
        doublings = min(order.failures, 10) if order is not None else 0
        seconds = _SPREAD_SECONDS.get(zone.provider, _USUAL_SPREAD_SECONDS)
        return min(seconds * 2.0**doublings, _LONGEST_SPREAD_SECONDS)

    async def _written(self, domain: str, value: str) -> DnsZone:
        reason = "the provider has not answered"
        with self._memory.woken_by(DnsZone, DnsZoneState) as woken, suppress(TimeoutError):
            async with asyncio.timeout(_WRITE_SECONDS):
                while (zone := zone_answering(self._memory, domain)) is not None:
                    state = state_of(self._memory, zone)
                    if value in state.challenges and value not in state.errors:
                        return zone
                    final = why_paused(self._memory, zone) or state.errors.get(value)
                    reason = final or state.error or reason
                    if final:
                        break
                    woken.clear()
                    await woken.wait()
                else:
                    reason = "Shoal no longer manages the name"
        raise FailedPrecondition(f"{challenge_name(domain)} was not written: {reason}")
