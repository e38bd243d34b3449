"""Refuses a retention that deletes more backups than the last one, unless it is confirmed."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from manager.api.backend import Backend
from manager.state.mixed_versions import managers_before
from shoal.model.errors import FailedPrecondition

if TYPE_CHECKING:
    from manager.backup.settings.pruning import Pruning


def refuse(losses: Sequence[str]) -> None:
    """Raise for a request that has not confirmed these losses, if there are any."""
    if losses:
        raise FailedPrecondition(
            f"nothing was changed, because this deletes for good: {'; '.join(losses)}. To keep"
            " them, give a higher --keep or --retention. To delete them, add --yes (upgrade a"
            " client of 0.7 first), or DeleteBackups in the API"
        )


def losses_under_old_leader(backend: Backend, pruning: "Pruning") -> list[str]:
    """Return what a change may delete, if the leader may store it without a check."""
    # COMPAT(peer 0.7): Its leader asks for no consent, and only it can read a directory.
    is_leader = backend.leader() == backend.operations.me
    is_checked = is_leader or not managers_before(backend.operations.memory, "0.8")
    return [] if is_checked else pruning.shortened
