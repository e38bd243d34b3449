"""Keeps the manager of a moved or copied disk off until the others admit this machine."""

import asyncio
from collections.abc import Awaitable, Callable

import structlog

from shoal.common.aio.stalls import awake_timeout
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.aio.waiting import wait_for_event
from shoal.common.cluster.admitted_machine import (
    Standing,
    record_admission,
    standing_of_machine,
)
from shoal.common.host.config import HostConfig
from shoal.common.host.host_problems import HostProblems
from shoal.model.api.host_problems import HostProblem, Remedy
from shoal.model.api.problems import ProblemKind, Severity
from shoal.model.api.quorum import HostQuorum, StoreState

_log = structlog.get_logger(__name__)

ASK_SECONDS = 10.0
"""While no manager answers, their agents are asked this often whether they have a quorum."""
SILENCE_SECONDS = 180.0
"""The agents may be unable to answer, as when all certificates have expired."""
_WAITING = HostProblem(
    id="admission/waiting",
    kind=ProblemKind.QUORUM_AT_RISK,
    severity=Severity.WARNING,
    title="The manager waits until the other managers admit this machine",
    reason="This disk may be a copy: it has booted with a new hostname or IP address, or was"
    " refused before. The manager and etcd start once it is clear that no other machine is"
    " this node.",
    remedies=(Remedy(label="See what the managers answer", command="docker info"),),
)

AskManagers = Callable[[StoreState], Awaitable[HostQuorum]]


class MachineAdmission:
    """Follows the managers' answers to this machine's requests for the node's session."""

    def __init__(self, config: HostConfig, ask: AskManagers) -> None:
        self._config = config
        self._ask = ask
        self._answered = asyncio.Event()
        self._admitted = asyncio.Event()

    def answered(self, is_admitted: bool) -> None:
        """Note that a manager has admitted this machine, or has told it to wait."""
        self._answered.set()
        if is_admitted:
            self._admitted.set()

    async def record(self) -> None:
        """Wait for the admission, and record it on the disk."""
        await self._admitted.wait()
        await uninterrupted(asyncio.to_thread(record_admission, self._config))

    async def wait(self) -> None:
        """Return when this host's manager and etcd may start."""
        problems = HostProblems(self._config.run)
        try:
            standing = await asyncio.to_thread(standing_of_machine, self._config)
            if standing is not Standing.ADMITTED:
                problems.report(_WAITING)
                await self._wait_for_admission(is_copy=standing is Standing.REFUSED)
        finally:
            problems.end(_WAITING.id)

    async def _wait_for_admission(self, *, is_copy: bool) -> None:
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
