"""Finds out why a manager is not in the store: damaged files, or an etcd that does not work."""

import asyncio
from collections.abc import Callable
from typing import NoReturn

import structlog

from manager.nodes.membership.etcd_join import RemoteMemberAPI
from manager.nodes.membership.etcd_member import EtcdMember
from manager.nodes.membership.integrity import problems
from manager.nodes.membership.integrity.repair import damage_in_files
from manager.nodes.membership.integrity.skipped_writes import use_up_skipped_entries
from manager.store.kv import KV
from shoal.common.clock import monotonic
from shoal.common.host.host_problems import HostProblems
from shoal.model.errors import ClusterError, Unavailable
from shoal.model.store_health import UNAVAILABLE, UNREADABLE, store_outage

_log = structlog.get_logger(__name__)

CHECK_SECONDS = 5.0
CRASH_CHECK_SECONDS = 0.5
CRASHES = 3
"""The files are read once etcd was found gone or restarted this many times."""
INSPECT_AGAIN_SECONDS = 600.0
UNAVAILABLE_SECONDS = 15.0


class EtcdWatch:
    """Watches this host's etcd while `is_healthy()` is false.

    Args:
        unreadable: returns why the manager cannot load a record of the store, or "".
    """

    def __init__(
        self,
        member: EtcdMember,
        kv: KV,
        others: RemoteMemberAPI,
        reports: HostProblems,
        *,
        is_healthy: Callable[[], bool],
        has_peers: Callable[[], bool],
        unreadable: Callable[[], str],
    ) -> None:
        self._member = member
        self._kv = kv
        self._others = others
        self._reports = reports
        self._is_healthy = is_healthy
        self._has_peers = has_peers
        self._unreadable = unreadable

    async def run(self) -> NoReturn:
        """Watch until cancelled; raises `StoreDamaged`."""
        while True:
            await self._watch_outage()
            for ended in (UNAVAILABLE, UNREADABLE):
                await asyncio.to_thread(self._reports.end, ended)
            while True:
                await asyncio.sleep(CHECK_SECONDS)
                if self._is_out():
                    break

    def _is_out(self) -> bool:
        return not self._is_healthy() and not self._member.is_joining

    async def _watch_outage(self) -> None:
        crashes, inspect_at, since = 0, 0.0, None
        pid, pause = (await self._member.process()).pids.etcd, CRASH_CHECK_SECONDS
        while True:
            await asyncio.sleep(pause)
            if not self._is_out():
                return
            process = await self._member.process()
            before = pid
            pid = process.pids.etcd
            has_exited = pid is None or pid != before
            crashes += has_exited and bool(process.etcd_argv)
            if crashes >= CRASHES and monotonic() >= inspect_at:
                await self._inspect()
                inspect_at = monotonic() + INSPECT_AGAIN_SECONDS
            symptom = "It does not keep running" if has_exited else await self._symptom()
            if not symptom:
                await use_up_skipped_entries(self._kv)
                since = None
            elif since is None:
                since = monotonic()
            is_lasting = since is not None and monotonic() - since >= UNAVAILABLE_SECONDS
            if cause := self._unreadable():
                await asyncio.to_thread(self._reports.report, problems.unreadable_record(cause))
            elif is_lasting or not symptom:
                await asyncio.to_thread(self._report, symptom)
            pause = CRASH_CHECK_SECONDS if has_exited and crashes < CRASHES else CHECK_SECONDS

    async def _inspect(self) -> None:
        acknowledged = await self._others.acknowledged()  # first, because the log may grow
        try:
            damage = await damage_in_files(self._member.data_directory, acknowledged)
        except OSError as error:
            _log.warning("cannot check etcd's files", reason=str(error))
            return
        if damage is not None:
            raise damage
        _log.info("no damage found in etcd's files")  # the supervisor reports any crash

    async def _symptom(self) -> str:
        """Return what is wrong with a running etcd; "" if nothing, or if the quorum is lost."""
        try:
            if (await self._kv.status()).leader:
                return ""
        except Unavailable:
            if not self._has_peers():
                return "It does not respond"
        try:
            await self._others.has_member(self._member.url)
        except ClusterError:
            return ""
        return "It hangs, or cannot reach the other managers, although they have a quorum"

    def _report(self, symptom: str) -> None:
        others = (problem for problem in self._reports.all() if problem.id != UNAVAILABLE)
        if symptom and store_outage(others) is None:
            self._reports.report(problems.unavailable(symptom))
        else:
            self._reports.end(UNAVAILABLE)
