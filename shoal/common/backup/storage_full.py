"""The error of a destination that has no room."""

from shoal.model.errors import FailedPrecondition


class StorageFull(FailedPrecondition):
    """A write was refused for lack of space or quota. Only this makes a failed backup prune."""
