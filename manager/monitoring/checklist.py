"""Computes the checklist of a new cluster. Pure.

An open step is not a problem: it sends no alert, and a cluster may stay small on purpose.
"""

from manager.monitoring.problems.quorum import quorum_of
from manager.state.view import View
from shoal.model.api.alerts import ChannelKind
from shoal.model.api.checklist import ChecklistStep
from shoal.model.cluster_backups import BackupSchedule
from shoal.model.problems.alerts import AlertChannel

_FEWEST_MANAGERS_THAT_SURVIVE_A_LOSS = 3


def checklist(view: View) -> tuple[ChecklistStep, ...]:
    managers = quorum_of(view).managers
    return (
        ChecklistStep(
            id="managers",
            title="Run three managers",
            reason=f"The cluster has {managers}. If {'it' if managers == 1 else 'one'} fails,"
            " you cannot deploy and failed tasks are not replaced.",
            done=managers >= _FEWEST_MANAGERS_THAT_SURVIVE_A_LOSS,
            command="shoal node add --manager USER@HOST",
            link="/hosts?add=manager",
        ),
        ChecklistStep(
            id="backup",
            title="Schedule backups",
            reason="Without a backup, the data on a failed disk is lost.",
            done=bool(view.all_keyed(BackupSchedule)),
            command="shoal backup schedule @hourly --to s3://BUCKET/PREFIX --volumes",
            link="/backups?schedule=1",
        ),
        ChecklistStep(
            id="alerts",
            title="Add an alert channel",
            reason="Without one, nobody is notified when something breaks.",
            done=any(c.kind != ChannelKind.HEARTBEAT for c in view.all_keyed(AlertChannel)),
            command="shoal alerts add slack URL",
            link="/alerts?add=1",
        ),
    )
