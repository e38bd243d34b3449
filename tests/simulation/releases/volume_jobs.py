"""What agents do with volumes for backups and restores. A snapshot holds a volume's schema."""

import asyncio
from collections.abc import Mapping
from datetime import timedelta

import msgspec

from shoal.common.backup.restic import Snapshot
from shoal.model.api.routes.shoal_routes import JOB_BACK_UP, JOB_STAGE, JOB_SWAP, VOLUME_STATUS
from shoal.model.api.volume_transfer import VolumeUse
from shoal.model.backups.volume_jobs import BackedUp, BackupJob, JobEvent, RestoreJob, Staged
from shoal.model.ids import NodeID
from shoal.model.volumes.snapshot_content import SnapshotContent
from tests.doubles.backup_storage import Storage
from tests.simulation.releases.programs import Programs
from tests.simulation.virtual_time import BEGIN, VirtualClock

Answer = tuple[int, object]
_JOB_SECONDS = 2.0
_IN_USE = 409, {"message": "volume is in use"}


class VolumeJobs:
    """The volumes of all nodes, and one storage with a repository for each volume."""

    def __init__(self, programs: Programs) -> None:
        self.storage = Storage()
        self._programs = programs
        self._staged: list[RestoreJob] = []
        self._snapshots = 0

    async def answer(
        self, node: NodeID, method: str, path: str, query: Mapping[str, str], body: bytes
    ) -> Answer | None:
        """Return the response of a node's agent; None if the request is not about volumes."""
        if path == VOLUME_STATUS.path():
            exists = query["name"] in self._programs.volumes_on(node)
            return 200, VolumeUse(exists=exists, has_files=exists)
        if path == JOB_BACK_UP.path():
            return 200, await self._back_up(node, msgspec.json.decode(body, type=BackupJob))
        if path == JOB_STAGE.path():
            await asyncio.sleep(_JOB_SECONDS)
            self._staged.append(msgspec.json.decode(body, type=RestoreJob))
            return 200, JobEvent(staged=Staged(id=str(len(self._staged) - 1)))
        for number, job in enumerate(self._staged):
            if path == JOB_SWAP.path(id=str(number)):
                return self._swap(node, job)
        if path.startswith("/volumes/"):
            return self._of_volume(node, method, path.removeprefix("/volumes/"))
        return None

    def _of_volume(self, node: NodeID, method: str, name: str) -> Answer:
        if method == "DELETE":
            return (200, {}) if self._programs.remove_volume(node, name) else _IN_USE
        if (volume := self._programs.volumes_on(node).get(name)) is None:
            return 404, {"message": "no such volume"}
        return 200, {"CreatedAt": BEGIN + timedelta(seconds=volume.created)}

    async def _back_up(self, node: NodeID, job: BackupJob) -> JobEvent:
        if (volume := self._programs.volumes_on(node).get(job.volume)) is None:
            return JobEvent(error=f"no such volume: {job.volume}")
        time, schema = VirtualClock().now(), volume.schema_at(asyncio.get_running_loop().time())
        await asyncio.sleep(_JOB_SECONDS)
        self._snapshots += 1
        identity, content = f"{self._snapshots:08}", SnapshotContent()
        snapshot = Snapshot(id=identity, time=time, tags={**job.tags, **content.tags()}, size=1)
        self.storage.repositories[job.volume].saved[identity] = snapshot, str(schema)
        return JobEvent(backed_up=BackedUp(snapshot=identity, content=content, size=1, added=1))

    def _swap(self, node: NodeID, job: RestoreJob) -> Answer:
        _, schema = self.storage.repositories[job.volume].saved[job.snapshot]
        is_done = self._programs.restore_volume(node, job.volume, int(schema))
        return (200, {}) if is_done else _IN_USE
