"""Renew a node's certificate before it expires.

It is renewed at a random time between half and four fifths of its lifetime, and at once when
the node's role or the cluster's root certificate changes. This module decides when; the agent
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
from shoal.model.errors import ClusterError, NotFound

EARLIEST_FRACTION = 0.5
LATEST_FRACTION = 0.8
LONGEST_WAIT_SECONDS = 3600.0
"""Recheck the time after this long: the monotonic clock stops while a machine is suspended."""

FOLLOW_SECONDS = 1.0
"""The longest time until another process of the node uses a renewed certificate."""

RETRY_DELAYS = Backoff(first=5.0, cap=3600.0)

_log = structlog.get_logger(__name__)


class IssuedCertificate(Struct, frozen=True, kw_only=True):
    """The CA's response to a signing request."""

    certificate_pem: bytes
    roots_pem: bytes


RequestCertificate = Callable[[bytes], Awaitable[IssuedCertificate]]
"""Sends a signing request with the current identity; raises only `ClusterError`."""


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
        self._forced = asyncio.Event()

    def force(self) -> None:
        """Renew now, for example because the node's role has changed."""
        self._forced.set()

    async def run(self) -> None:
        """Renew forever. Run it in the caller's task group."""
        while True:
            await self._wait_until_due()
            await self._renew_with_retries()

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

    async def _wait_until_due(self) -> None:
        due = choose_renewal_time(self._current.get(), self._rng)
        while not self._forced.is_set():
            remaining = (due - self._clock.now()).total_seconds()
            if remaining <= 0:
                return
            await wait_for_event(self._forced, min(remaining, LONGEST_WAIT_SECONDS))

    async def _renew_with_retries(self) -> None:
        delays = RETRY_DELAYS.delays(self._rng)
        while True:
            self._forced.clear()
            try:
                identity = await self.renew()
            except ClusterError as error:
                delay = next(delays)
                _log.warning("certificate not renewed", reason=str(error), retry_in=delay)
            else:
                _log.info(
                    "certificate renewed",
                    role=identity.role,
                    not_after=identity.not_after.isoformat(),
                )
                return
            await wait_for_event(self._forced, delay)


async def follow_identity(store: IdentityStore, current: CurrentIdentity) -> None:
    """Watch for identities that another process of this node saves, and load them."""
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
    except ClusterError as error:
        _log.warning("identity on disk is unusable", reason=str(error))
