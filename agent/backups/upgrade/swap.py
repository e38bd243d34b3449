"""Gives a volume the files of another major version, and keeps its own as an outdated copy.

The wanted files first move into the new copy, which is then exchanged with the volume. Both
steps are atomic, and `PG_VERSION` tells which are done, so a swap can be repeated after a
crash at any point. The volume's own files are never in a directory that gets cleaned up.
"""

import asyncio
from contextlib import suppress
from pathlib import Path

from agent.backups.upgrade.files import control_file, has_files
from agent.engine.engine import Engine
from agent.engine.volume_replacement import check_unused, plain_volume, replacement
from agent.volumes import archives, users_file
from agent.volumes.image_content import is_empty
from agent.volumes.records import check_volume
from shoal.common.aio.copy_watch import in_watched_thread, sync_watched
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.model.apps.data_upgrades import DataSwitch, MajorFiles
from shoal.model.assignment import OutdatedVolume
from shoal.model.errors import Conflict, FailedPrecondition, InvalidArgument
from shoal.model.services.dockerenv import with_users
from shoal.model.stack_labels import APP_LABEL


class Swap:
    """The swap of one switch. Create it before the volume is read; that blocks.

    Attributes:
        files: the volume's directory.
        is_done: an earlier attempt has swapped the files.
    """

    def __init__(self, engine: Engine, switch: DataSwitch) -> None:
        check_volume(switch.copy, "", {})
        names = (switch.volume, switch.copy, switch.source)
        if len(set(names)) < len(names) or switch.present == switch.wanted:
            raise InvalidArgument("expected different volumes and versions", field="Switch")
        self._engine = engine
        self._switch = switch
        self.files = self._directory(switch.volume)
        has_present = has_files(self.files, switch.present)
        self.is_done = has_files(self.files, switch.wanted)
        if self.is_done == has_present:
            both, also = ("both", "and") if has_present else ("neither", "nor")
            raise FailedPrecondition(
                f"volume {switch.volume} has the files of {both} PostgreSQL"
                f" {switch.present.major} {also} {switch.wanted.major}"
            )
        self._control = control_file(self.files, switch.present)

    async def run(self, staged: Path) -> None:
        """Swap. `staged` has the wanted files, unless the switch has a source."""
        await uninterrupted(self._run(staged))

    async def _run(self, staged: Path) -> None:
        engine, switch = self._engine, self._switch
        if not self.is_done:
            await asyncio.to_thread(self.check)
            copy = await asyncio.to_thread(self._new_copy)

            async def fill_copy() -> None:
                self.check()
                if not switch.source:
                    archives.exchange(staged, copy)
                elif not has_files(copy, switch.wanted):
                    archives.exchange(self._directory(switch.source), copy)

            users = await asyncio.to_thread(users_file.read, self.files)
            labels = with_users(engine.volumes.get(switch.volume).labels, users)
            async with replacement(engine, switch.volume, copy, labels, fill_copy) as replace:
                await replace()
        await sync_watched(self.files)
        if switch.source in engine.volumes and is_empty(self._directory(switch.source)):
            with suppress(Conflict):  # a stopped container mounts it; it stays, empty
                await in_watched_thread(engine.volumes.remove, switch.source, engine.users_of)

    def check(self) -> None:
        """Raise if the swap would lose a write, or overwrite another volume."""
        if self.is_done:
            return
        engine, switch = self._engine, self._switch
        for name in filter(None, (switch.volume, switch.copy, switch.source)):
            check_unused(engine, name)
        if control_file(self.files, switch.present) != self._control:
            raise Conflict(f"a server has used volume {switch.volume} meanwhile: try again")
        is_moved = switch.copy in engine.volumes.outdated and self._has(
            switch.copy, switch.wanted
        )
        if switch.copy in engine.volumes and not (
            is_moved or is_empty(self._directory(switch.copy))
        ):
            raise Conflict(f"volume {switch.copy} exists already: try again")
        if switch.source and not (is_moved or self._has(switch.source, switch.wanted)):
            raise FailedPrecondition(
                f"the files of PostgreSQL {switch.wanted.major} are no longer in volume"
                f" {switch.source}"
            )

    def _new_copy(self) -> Path:
        volumes, switch = self._engine.volumes, self._switch
        labels = {k: v for k, v in volumes.get(switch.volume).labels.items() if k == APP_LABEL}
        volumes.ensure(switch.copy, labels=labels)
        volumes.mark(
            OutdatedVolume(name=switch.copy, service=switch.service, moved_to=switch.moved_to)
        )
        return self._directory(switch.copy)

    def _has(self, name: str, files: MajorFiles) -> bool:
        return name in self._engine.volumes and has_files(self._directory(name), files)

    def _directory(self, name: str) -> Path:
        if self._engine.volumes.is_replicated(name):
            raise FailedPrecondition(
                f"volume {name} is replicated: first run `shoal volume replicate --off {name}`"
            )
        return Path(plain_volume(self._engine, name).mountpoint)
