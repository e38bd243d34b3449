"""Reads and changes a recreated cluster's `RecreationProgress`. Pure."""

from collections.abc import Iterator

from manager.state.keyed_changes import put
from manager.state.view import View
from shoal.model.backups.recreation import RECREATED, RecreationProgress
from shoal.model.changes import Change


def progress_in(view: View) -> RecreationProgress:
    """The record is stored only once it has content."""
    stored = view.keyed(RecreationProgress, RECREATED)
    return stored or RecreationProgress(id=RecreationProgress.id_for(RECREATED))


def noting(view: View, progress: RecreationProgress) -> Iterator[Change]:
    if progress != progress_in(view):
        yield put(view, progress)
