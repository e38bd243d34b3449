"""Stores and reads the Compose files of apps and services."""

import msgspec
from msgspec.structs import replace

from manager.control.operations import Operations
from manager.store.encryption import Sealer
from manager.view import View
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.clock import Clock
from shoal.model.apps.compose_files import ComposeFiles, WrittenProject
from shoal.model.changes import Change, Create, Delete, Group, Update


def read_files(view: View, sealer: Sealer, owner: str) -> WrittenProject | None:
    if (kept := view.keyed(ComposeFiles, owner)) is None:
        return None
    return msgspec.json.decode(sealer.open(kept.sealed_text, kept.id), type=WrittenProject)


class KeptFiles:
    """Compose file storage. Files are encrypted, since even comments can contain passwords."""

    def __init__(self, operations: Operations, clock: Clock) -> None:
        self._operations = operations
        self._clock = clock

    def read(self, owner: str) -> WrittenProject | None:
        return read_files(self._operations.memory, self._operations.sealer, owner)

    async def keep(self, owner: str, project: WrittenProject | None) -> None:
        """Replace the owner's files; None removes them."""

        def decide() -> tuple[Group, None]:
            return Group(self._changes(owner, project), "Compose files kept"), None

        if project != self.read(owner):
            await uninterrupted(self._operations.writer.write(decide))

    def _changes(self, owner: str, project: WrittenProject | None) -> tuple[Change, ...]:
        present = self._operations.memory.keyed(ComposeFiles, owner)
        if project is None:
            return (Delete(present),) if present else ()
        identity, now = ComposeFiles.id_for(owner), self._clock.now()
        sealed = self._operations.sealer.seal(project.encoded(), identity)
        if present is not None:
            return (Update(replace(present, sealed_text=sealed, updated_at=now)),)
        return (
            Create(
                ComposeFiles(id=identity, created_at=now, updated_at=now, sealed_text=sealed)
            ),
        )
