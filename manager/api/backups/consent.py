"""Refuses another passphrase, and a retention that deletes more backups, without consent."""

from collections.abc import Sequence

from shoal.model.api.schedule_changes import ScheduleChange
from shoal.model.apps.consent import needs_consent
from shoal.model.backups.passphrases import passphrase_risk
from shoal.model.errors import FailedPrecondition


def refuse(losses: Sequence[str]) -> None:
    """Raise for a request that has not confirmed these losses, if there are any."""
    if losses:
        raise FailedPrecondition(
            f"nothing was changed, because this deletes for good: {'; '.join(losses)}. To keep"
            " them, give a higher --keep or --retention. To delete them, add --yes, or"
            " DeleteBackups in the API"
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
