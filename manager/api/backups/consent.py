"""Refuses another passphrase, and a retention that deletes more backups, without consent."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from manager.api.backend import Backend
from manager.state.mixed_versions import managers_before
from shoal.model.api.schedule_changes import ScheduleChange
from shoal.model.apps.consent import needs_consent
from shoal.model.backups.passphrases import passphrase_risk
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


def refuse_passphrase(effect: str, change: ScheduleChange) -> None:
    """Raise if a change brings another passphrase, which has this `effect`, without consent."""
    if not effect or change.confirmed or change.dry_run:
        return
    risk = passphrase_risk(effect)
    if needs_consent(risk) and risk.kind not in change.accept:
        raise FailedPrecondition(
            f"nothing was changed, because this needs consent: {risk.message}. In the API, send"
            f' "Accept": ["{risk.kind}"]'
        )


def losses_under_old_leader(backend: Backend, pruning: "Pruning") -> list[str]:
    """Return what a change may delete, if the leader may store it without a check."""
    # COMPAT(peer 0.7): Its leader asks for no consent, and only it can read a directory.
    is_leader = backend.leader() == backend.operations.me
    is_checked = is_leader or not managers_before(backend.operations.memory, "0.8")
    return [] if is_checked else pruning.shortened
