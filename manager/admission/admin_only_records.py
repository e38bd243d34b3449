"""Keeps the record of an app's withheld settings current, in the same transaction."""

from collections.abc import Sequence
from datetime import datetime

from manager.access.ownership import owner_of
from manager.cluster_objects.operations import ClusterOperations
from shoal.common.aio.late_imports import import_in_thread
from shoal.model.apps.admin_only_settings import WithheldSettings
from shoal.model.apps.settings import AppSettings, VersionSources
from shoal.model.changes import Change, Delete
from shoal.model.objects import Secret, Service


async def withholding_records(
    operations: ClusterOperations, changes: Sequence[Change], now: datetime
) -> list[Change]:
    """Return the writes that begin or end the withholding of settings with these changes."""
    apps, decided = set[str](), set[str]()
    for change in changes:
        if isinstance(stored := change.object, Service | Secret):
            owners = {owner_of(stored)}
            if isinstance(stored, Service) and (old := operations.memory.service(stored.id)):
                if old.spec == stored.spec and not isinstance(change, Delete):
                    continue
                owners.add(owner_of(old))
            apps |= {app for app in owners if operations.memory.keyed(AppSettings, app)}
        elif isinstance(stored, AppSettings | VersionSources | WithheldSettings):
            app = stored.id.split("/")[1]
            if isinstance(stored, WithheldSettings):  # a removal, a recovery or a plan
                decided.add(app)
            elif isinstance(stored, AppSettings) or operations.memory.keyed(AppSettings, app):
                apps.add(app)
    records: list[Change] = []
    for app in sorted(apps - decided):
        await import_in_thread("manager.apps.files.admin_only_rules")
        from manager.apps.files.admin_only_rules import Withholding

        withholding = Withholding(operations, operations.memory, app)
        records += await withholding.changes_with(changes, now)
    return records
