"""Takes a damaged copy of the store out of use, and prepares its member to join again.

A record in etcd's directory keeps the copy out of use across restarts. Each step can be
repeated. Joining deletes that directory and so ends the repair, as do a restore and a demotion.
"""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path

import msgspec
import structlog

from manager.nodes.membership.etcd_member import EtcdMember, StoreDamaged
from manager.nodes.membership.integrity import problems
from shoal.common.aio.late_imports import import_in_thread
from shoal.common.clock import monotonic
from shoal.common.host.config import HostConfig
from shoal.common.host.damaged_files import DamagedFiles
from shoal.common.host.data_key_files import plain_key_path, sealed_key_path
from shoal.common.host.force_new_cluster_request import (
    clear_force_new_cluster_request,
    is_force_new_cluster_requested,
)
from shoal.common.host.host_problems import HostProblems
from shoal.common.linux.checked_reads import DamagedFile, read_json
from shoal.common.linux.synced_files import replace_file
from shoal.model.api.host_problems import HostProblem
from shoal.model.errors import ClusterError
from shoal.model.store_health import DAMAGED, OF_STORE

_log = structlog.get_logger(__name__)

RETRY_SECONDS = 2.0
MAX_REPAIRS = 10
REPAIRS_SECONDS = 3600.0
"""A host replaces its copy at most `MAX_REPAIRS` times within this time."""


class _Record(msgspec.Struct, frozen=True):
    cause: str
    is_in_files: bool = False
    acknowledged: int = 0
    etcd_argv: tuple[str, ...] = ()
    lacks_key: bool = False


async def damage_in_files(data: Path, acknowledged: int) -> StoreDamaged | None:
    """Read all of etcd's files. Raises OSError if this process cannot."""
    await import_in_thread("manager.nodes.membership.integrity.data_files")
    from manager.nodes.membership.integrity.data_files import find_damage

    found = await asyncio.to_thread(find_damage, data, acknowledged)
    if found is None:
        return None
    return StoreDamaged(str(found), is_in_files=True, acknowledged=acknowledged)


class Repair:
    """The repair of this host's copy.

    Args:
        discard: has the other managers remove this host's etcd member.
        has_peers: whether this host knows another manager.
    """

    def __init__(
        self,
        config: HostConfig,
        member: EtcdMember,
        discard: Callable[[], Awaitable[None]],
        has_peers: Callable[[], bool],
    ) -> None:
        self._config = config
        self._member = member
        self._discard = discard
        self._has_peers = has_peers
        self._problems = HostProblems(config.run)
        self._file = member.data_directory.with_name("damage.json")
        self._times_file = Path(config.run) / "store-repairs.json"
        self._cause = ""

    async def begin(self, damage: StoreDamaged) -> None:
        """Record the damage and stop etcd. The next manager process calls `resume`."""
        argv = (await self._member.process()).etcd_argv
        record = _Record(
            str(damage), damage.is_in_files, damage.acknowledged, argv, damage.lacks_key
        )
        await self._report(self._first_problem(record.cause))
        try:
            await asyncio.to_thread(replace_file, self._file, msgspec.json.encode(record))
        except OSError as error:  # the next process finds the damage again
            _log.error("cannot record the damage of the store", reason=str(error))
        await self._member.stop(purge_state=False)

    async def resume(self) -> None:
        """If damage is recorded, return once the member is removed and its data set aside."""
        if (record := await asyncio.to_thread(self._read)) is None:
            return
        await self._report(self._first_problem(record.cause))
        await self._member.stop(purge_state=False)
        if await self._may_use_again(record):
            await self._member.run_as_before(record.etcd_argv)
            await asyncio.to_thread(self._file.unlink)
            await asyncio.to_thread(self._problems.end, DAMAGED)
            return
        await asyncio.to_thread(clear_force_new_cluster_request, self._config.state)
        self._cause = record.cause
        while problem := await self._try_to_remove(record.cause):
            await self._report(problem)
            await asyncio.sleep(RETRY_SECONDS)
        await self._report(problems.being_replaced(record.cause))

    def waits(self, obstacle: str) -> None:
        """Report why the member cannot join yet. The run directory is a tmpfs."""
        if self._cause:
            self._problems.report(problems.being_replaced(self._cause, obstacle))

    def _first_problem(self, cause: str) -> HostProblem:
        return (
            problems.being_replaced(cause) if self._has_peers() else problems.only_copy(cause)
        )

    async def _may_use_again(self, record: _Record) -> bool:
        """Whether the files are intact after all, or a user has chosen this readable copy."""
        if not self._member.has_data:
            return False
        if record.lacks_key:
            return (
                plain_key_path(self._config).exists() or sealed_key_path(self._config).exists()
            )
        is_chosen = await asyncio.to_thread(is_force_new_cluster_requested, self._config.state)
        if not record.is_in_files:
            return is_chosen
        acknowledged = 0 if is_chosen else record.acknowledged
        return await damage_in_files(self._member.data_directory, acknowledged) is None

    async def _try_to_remove(self, cause: str) -> HostProblem | None:
        if not self._has_peers():
            return problems.only_copy(cause)
        recent = await asyncio.to_thread(self._recent_repairs, monotonic())
        if len(recent) >= MAX_REPAIRS:
            why = f"it was replaced {len(recent)} times in an hour, so the host may be failing"
            return problems.being_replaced(cause, why)
        try:
            await self._discard()
        except ClusterError as error:
            return problems.not_replaceable(cause, str(error))
        if not self._member.has_data:
            return None
        if not await asyncio.to_thread(self._set_aside, cause):
            return problems.being_replaced(cause, "the disk refuses to set the old copy aside")
        times = msgspec.json.encode([*recent, monotonic()])
        await asyncio.to_thread(replace_file, self._times_file, times, sync="none")
        return None

    def _set_aside(self, cause: str) -> bool:
        """Keep only the latest damaged copy, so that repairs cannot fill the disk."""
        data = self._member.data_directory
        files = DamagedFiles(self._config.state, self._config.run)
        files.repaired(data)
        effect = "Shoal replaces it with the other managers' copy, so nothing is lost."
        damage = DamagedFile(data, f"it was this manager's copy of the store. {cause}")
        return files.set_aside(damage, effect, (problems.CHECK_HARDWARE,))

    def _recent_repairs(self, now: float) -> list[float]:
        try:
            times = read_json(self._times_file, list[float])
        except FileNotFoundError, DamagedFile:
            return []
        return [time for time in times if 0 <= now - time < REPAIRS_SECONDS]

    def _read(self) -> _Record | None:
        try:
            return read_json(self._file, _Record)
        except FileNotFoundError:
            return None
        except DamagedFile as damage:  # it exists only for a damaged copy
            return _Record(str(damage))

    async def _report(self, problem: HostProblem) -> None:
        await asyncio.to_thread(self._problems.report_all, OF_STORE, [problem])
