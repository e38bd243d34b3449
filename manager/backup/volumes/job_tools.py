"""What the leader's backup and restore jobs work with."""

from collections.abc import Callable

import structlog
from msgspec import Struct
from msgspec.structs import replace

from manager.agents.node_queries import AskAgent
from manager.backup.volumes.node_jobs import NodeJobs
from manager.backup.volumes.node_volumes import NodeVolumes
from manager.backup.volumes.status import record_of
from manager.backup.volumes.storages import Storages
from manager.cluster_objects.operations import ClusterOperations
from manager.cluster_objects.store_writer import WriteChecks
from manager.store.commit import Commit
from manager.store.memory import Memory
from shoal.common.clock import Clock
from shoal.common.host.running_copies import RunningCopies
from shoal.model.backups.volume_backups import VolumeBackupRecord
from shoal.model.changes import Change, Update
from shoal.model.errors import ClusterError, first_of
from shoal.model.objects import KeyedObject

_log = structlog.get_logger(__name__)


MAX_MESSAGE = 1000


class JobTools(Struct, frozen=True, kw_only=True):
    """The store, the storage and the nodes. `checks` tells which specs are privileged."""

    memory: Memory
    commit: Commit
    clock: Clock
    storages: Storages
    node_jobs: NodeJobs
    node_volumes: NodeVolumes
    checks: WriteChecks
    operations: ClusterOperations
    ask_agent: AskAgent
    copies: RunningCopies

    @property
    def cluster_id(self) -> str:
        cluster = self.memory.cluster()
        return cluster.id if cluster is not None else ""

    async def update[K: KeyedObject](
        self, kind: type[K], name: str, change: Callable[[K], K]
    ) -> None:
        """Change a record, unless it is gone."""

        def decide() -> list[Change]:
            before = self.memory.keyed(kind, name)
            after = change(before) if before is not None else None
            return [Update(after)] if after is not None and after != before else []

        await self.commit.write_decided(f"progress of {kind.table}", decide)


class JobRecord:
    """Reads and changes the `VolumeBackupRecord` of one copy of a volume."""

    def __init__(self, tools: JobTools, key: str) -> None:
        self._tools = tools
        self._key = key

    def read(self) -> VolumeBackupRecord:
        return record_of(self._tools.memory, self._key, self._tools.clock.now())

    async def store(self, **fields: object) -> None:
        await self._tools.update(
            VolumeBackupRecord, self._key, lambda record: replace(record, **fields)
        )


def failure_text(error: Exception) -> str:
    """Return the message to store for a job's error; log one that is a bug."""
    error = first_of(error)
    if isinstance(error, ClusterError):
        return str(error)[:MAX_MESSAGE]
    _log.error("backup job failed", exc_info=error)
    return f"internal error ({type(error).__name__}): see the leader's log"
