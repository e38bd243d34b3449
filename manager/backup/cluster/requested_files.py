"""Keeps the files that `shoal backup now` asked for, whatever the schedule's `keep`. Pure."""

from datetime import datetime

from msgspec.structs import replace

from manager.state.keyed_changes import put
from manager.state.view import View
from shoal.common.backup.file_names import parse_name
from shoal.model.changes import Change, Delete, Update
from shoal.model.cluster_backups import SCHEDULED
from shoal.model.requested_backups import KEPT_FOR, RequestedBackups

_MOST = 10_000
"""One a minute; the record must fit into the store."""


def requesting(view: View) -> Change:
    new = RequestedBackups(id=RequestedBackups.id_for(SCHEDULED))
    return put(view, replace(view.keyed(RequestedBackups, SCHEDULED) or new, is_waiting=True))


def wanted_files(view: View, now: datetime) -> tuple[str, ...]:
    """Return the names of the files that must not be deleted yet."""
    record = view.keyed(RequestedBackups, SCHEDULED)
    return tuple(
        name
        for name in (record.files if record is not None else ())
        if (parsed := parse_name(name)) is not None and now - parsed[1] <= KEPT_FOR
    )


def noting_file(view: View, location: str, now: datetime) -> tuple[Change, ...]:
    """Return the changes to store with a backup that was written to `location`."""
    if (record := view.keyed(RequestedBackups, SCHEDULED)) is None:
        return ()
    new = (location.rpartition("/")[2],) if record.is_waiting else ()
    if not (files := (*wanted_files(view, now), *new)[-_MOST:]):
        return (Delete(record),)
    after = replace(record, is_waiting=False, files=files)
    return (Update(after),) if after != record else ()
