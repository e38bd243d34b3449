"""Keeps the manager of a moved or copied disk off until the others admit this machine."""

import asyncio
from collections.abc import Awaitable, Callable

import structlog

from shoal.common.aio.stalls import awake_timeout
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.aio.waiting import wait_for_event
from shoal.common.cluster.admitted_machine import (
    AdmissionState,
    record_admission,
    standing_of_machine,
)
from shoal.common.host.config import HostConfig
from shoal.model.api.quorum import HostQuorum, StoreState

_log = structlog.get_logger(__name__)

ASK_SECONDS = 10.0
"""While no manager answers, their agents are asked this often whether they have a quorum."""
SILENCE_SECONDS = 180.0
"""The agents may be unable to answer, as when all certificates have expired."""

AskManagers = Callable[[StoreState], Awaitable[HostQuorum]]


class MachineAdmission:
    """Follows the managers' answers to this machine's requests for the node's session."""

    def __init__(self, config: HostConfig, ask: AskManagers) -> None:
        self._config = config
        self._ask = ask
        self._answered = asyncio.Event()
        self._admitted = asyncio.Event()
        self._may_start = False

    def answered(self, is_admitted: bool) -> None:
        """Note that a manager has admitted this machine, or has told it to wait."""
        self._answered.set()
        if is_admitted:
            self._admitted.set()

    async def record(self) -> None:
        """Wait for the admission, and record it on the disk."""
        await self._admitted.wait()
        await uninterrupted(asyncio.to_thread(record_admission, self._config))

    async def wait(self, on_wait: Callable[[], None]) -> None:
        """Return when this host's manager and etcd may start; call `on_wait` unless at once."""
        if not self._may_start:  # else a manager that runs would be held again
            await self._wait(on_wait)
            self._may_start = True

    async def _wait(self, on_wait: Callable[[], None]) -> None:
        standing = await asyncio.to_thread(standing_of_machine, self._config)
        if standing is AdmissionState.ADMITTED:
            return
        on_wait()
        is_copy = standing is AdmissionState.REFUSED
        try:
            while not self._admitted.is_set():
                self._answered.clear()
                async with awake_timeout(None if is_copy else SILENCE_SECONDS):
                    if not await self._wait_for_answer():
                        _log.warning("the other managers have no quorum, so this one starts")
                        return
        except TimeoutError:
            _log.warning("no other manager answers, so this one starts")

    async def _wait_for_answer(self) -> bool:
        """Return False if none can come, because the quorum needs this manager.

        Silence does not prove that: in a mesh, a copy and its original share their paths.
        """
        while not await wait_for_event(self._answered, ASK_SECONDS):
            found = await self._ask(StoreState())
            stores = [m.store for m in found.managers if m.store is not None and not m.damage]
            if len(stores) >= found.needed and not any(store.has_quorum for store in stores):
                return self._answered.is_set()
        return True
