"""Renew a node's certificate before it expires.

It is renewed at a random time between half and four fifths of its lifetime, and at once when
the node's role or the cluster's root certificate changes, or if it was signed while a clock was
ahead. This module decides when; the agent
supplies the call to the CA (`RequestCertificate`). The manager process of the same node does
not renew: it loads what the agent saved (`follow_identity`).
"""

import asyncio
import random
from collections.abc import Awaitable, Callable
from datetime import datetime

import structlog
from msgspec import Struct

from shoal.common.aio.backoff import Backoff
from shoal.common.aio.waiting import wait_for_event
from shoal.common.clock import Clock
from shoal.common.linux.inotify import MOVED_TO, Inotify
from shoal.common.pki.certificates import BACKDATE, new_csr_pem, new_key_pem
from shoal.common.pki.identity import CurrentIdentity, Identity, IdentityStore, identity_of
from shoal.model.errors import ClusterError, InvalidArgument, NotFound

EARLIEST_FRACTION = 0.5
LATEST_FRACTION = 0.8
LONGEST_WAIT_SECONDS = 3600.0
"""Recheck the time after this long: the monotonic clock stops while a machine is suspended."""

FOLLOW_SECONDS = 1.0
"""The longest time until another process of the node uses a renewed certificate."""

RETRY_DELAYS = Backoff(first=5.0, cap=3600.0)
URGENT_RETRY_SECONDS = 15.0
"""The longest delay while the certificate is not valid."""

_log = structlog.get_logger(__name__)


class IssuedCertificate(Struct, frozen=True, kw_only=True):
    """The CA's response to a signing request."""

    certificate_pem: bytes
    roots_pem: bytes


RequestCertificate = Callable[[bytes], Awaitable[IssuedCertificate]]
"""Sends a signing request with the current identity; raises only `ClusterError`."""


def is_valid_at(identity: Identity, now: datetime) -> bool:
    return identity.not_before <= now < identity.not_after


def choose_renewal_time(identity: Identity, rng: random.Random) -> datetime:
    """Return a random time within the renewal window.

    The lifetime counts from the signing time, not from the backdated `not_before`; otherwise a
    one-hour certificate would be due for renewal as soon as it is signed.
    """
    signed = identity.not_before + BACKDATE
    return signed + (identity.not_after - signed) * rng.uniform(
        EARLIEST_FRACTION, LATEST_FRACTION
    )


class RenewalLoop:
    """Renews the node's certificate when it is due. Each node runs one, in its agent."""

    def __init__(
        self,
        current: CurrentIdentity,
        store: IdentityStore,
        request_certificate: RequestCertificate,
        clock: Clock,
        rng: random.Random,
    ) -> None:
        self._current = current
        self._store = store
        self._request_certificate = request_certificate
        self._clock = clock
        self._rng = rng
        self._is_forced = False
        self._woken = asyncio.Event()
        self._due: tuple[Identity, datetime] | None = None

    def force(self) -> None:
        """Renew now, for example because the node's role has changed."""
        self._is_forced = True
        self._woken.set()

    def check_now(self) -> None:
        """Look at the dates again, because a clock was set."""
        self._woken.set()

    async def run(self) -> None:
        """Renew forever. Run it in the caller's task group."""
        while True:
            while (remaining := self._seconds_until_due()) > 0:
                await self._wait(min(remaining, LONGEST_WAIT_SECONDS))
            if await self._renew_with_retries() and self._is_misdated():
                await self._wait(LONGEST_WAIT_SECONDS)  # the next one would be no better

    async def renew(self) -> Identity:
        """Create a key, get a certificate for it, then save and activate both."""
        key_pem = new_key_pem()
        answer = await self._request_certificate(new_csr_pem(key_pem))
        identity = identity_of(
            key_pem=key_pem,
            certificate_pem=answer.certificate_pem,
            roots_pem=answer.roots_pem,
        )
        self._current.check_same_node(identity)
        await asyncio.to_thread(self._store.save, identity)
        self._current.replace(identity)
        return identity

    def _seconds_until_due(self) -> float:
        identity, now = self._current.get(), self._clock.now()
        if self._is_forced or now < identity.not_before:
            return 0
        if self._due is None or self._due[0] is not identity:
            self._due = identity, choose_renewal_time(identity, self._rng)
        return (self._due[1] - now).total_seconds()

    def _is_misdated(self) -> bool:
        """Whether a new certificate is due already, because the manager's clock differs."""
        return not self._is_forced and self._seconds_until_due() <= 0

    async def _wait(self, seconds: float) -> None:
        await wait_for_event(self._woken, seconds)
        self._woken.clear()

    async def _renew_with_retries(self) -> bool:
        """Return whether it has renewed; it stops trying when that is no longer due."""
        delays = RETRY_DELAYS.delays(self._rng)
        while self._seconds_until_due() <= 0:
            was_forced, self._is_forced = self._is_forced, False
            self._woken.clear()
            try:
                identity = await self.renew()
            except ClusterError as error:
                self._is_forced |= was_forced
                delay = next(delays)
                if not is_valid_at(self._current.get(), self._clock.now()):
                    delay = min(delay, URGENT_RETRY_SECONDS)
                _log.warning("certificate not renewed", reason=str(error), retry_in=delay)
            except BaseException:
                self._is_forced |= was_forced  # for the next `run`
                raise
            else:
                _log.info(
                    "certificate renewed",
                    role=identity.role,
                    not_after=identity.not_after.isoformat(),
                )
                return True
            await self._wait(delay)
        return False


async def follow_identity(store: IdentityStore, current: CurrentIdentity) -> None:
    """Watch for identities that another process of this node saves, and load them.

    It raises if one cannot be read. Run it again then.
    """
    with Inotify().watch(store.directory, MOVED_TO) as changed:
        while True:
            changed.clear()
            await _load_saved_identity(store, current)
            await changed.wait()


async def _load_saved_identity(store: IdentityStore, current: CurrentIdentity) -> None:
    try:
        identity = await asyncio.to_thread(store.load)
        if identity != current.get():
            current.replace(identity)
            _log.info("renewed certificate loaded", not_after=identity.not_after.isoformat())
    except NotFound:
        # The node is leaving its cluster, and the agent will stop this process.
        _log.info("identity removed")
    except InvalidArgument as error:  # it is another node's
        _log.warning("identity on disk is unusable", reason=str(error))
