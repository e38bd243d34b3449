"""The Compose files of single services, and those of apps."""

from datetime import datetime

import msgspec

from manager.state.keyed_changes import delete, edit
from manager.state.view import View
from manager.store.encryption import Sealer
from shoal.model.apps.files.compose_files import ComposeFiles, WrittenProject
from shoal.model.changes import Change


def read_files(view: View, sealer: Sealer, owner: str) -> WrittenProject | None:
    if (kept := view.keyed(ComposeFiles, owner)) is None:
        return None
    return msgspec.json.decode(sealer.open(kept.sealed_text, kept.id), type=WrittenProject)


def file_changes(
    view: View, sealer: Sealer, owner: str, project: WrittenProject | None, now: datetime
) -> tuple[Change, ...]:
    """Replace the owner's files; None removes them. Even comments can contain passwords."""
    if project is None:
        return delete(view, ComposeFiles, owner)
    if project == read_files(view, sealer, owner):
        return ()
    sealed = sealer.seal(project.encoded(), ComposeFiles.id_for(owner))
    return edit(view, ComposeFiles, owner, now, sealed_text=sealed)
