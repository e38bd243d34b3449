"""The Compose files of single services, and those of apps for managers before 0.4."""

from datetime import datetime

import msgspec
from msgspec.structs import replace

from manager.capabilities import managers_have
from manager.store.encryption import Sealer
from manager.view import View
from shoal.model.apps.compose_files import ComposeFiles, WrittenProject, app_owner
from shoal.model.capabilities import Capability
from shoal.model.changes import Change, Create, Delete, Update


def read_files(view: View, sealer: Sealer, owner: str) -> WrittenProject | None:
    if (kept := view.keyed(ComposeFiles, owner)) is None:
        return None
    return msgspec.json.decode(sealer.open(kept.sealed_text, kept.id), type=WrittenProject)


def file_changes(
    view: View, sealer: Sealer, owner: str, project: WrittenProject | None, now: datetime
) -> tuple[Change, ...]:
    """Replace the owner's files; None removes them. Even comments can contain passwords."""
    present = view.keyed(ComposeFiles, owner)
    if project is None:
        return (Delete(present),) if present else ()
    if project == read_files(view, sealer, owner):
        return ()
    identity = ComposeFiles.id_for(owner)
    sealed = sealer.seal(project.encoded(), identity)
    if present is not None:
        return (Update(replace(present, sealed_text=sealed, updated_at=now)),)
    return (
        Create(ComposeFiles(id=identity, created_at=now, updated_at=now, sealed_text=sealed)),
    )


def copy_for_old_managers(
    view: View, sealer: Sealer, app: str, project: WrittenProject | None, now: datetime
) -> tuple[Change, ...]:
    """Keep an app's files where managers before 0.4 read them, until the last one is gone."""
    if managers_have(view, Capability.VERSION_FILES):
        project = None
    return file_changes(view, sealer, app_owner(app), project, now)
