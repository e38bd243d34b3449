"""Reads and changes a recreated cluster's `RecoveryProgress`. Pure."""

from collections.abc import Iterator

from manager.store.keyed_changes import put
from manager.view import View
from shoal.model.changes import Change
from shoal.model.recreation import RECREATED, RecoveryProgress


def progress_in(view: View) -> RecoveryProgress:
    """The record is stored only once it has content."""
    stored = view.keyed(RecoveryProgress, RECREATED)
    return stored or RecoveryProgress(id=RecoveryProgress.id_for(RECREATED))


def noting(view: View, progress: RecoveryProgress) -> Iterator[Change]:
    if progress != progress_in(view):
        yield put(view, progress)
