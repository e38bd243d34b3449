"""How long a rollout waits for its backup, and whether the last one took longer. Pure."""

import math
from collections import defaultdict
from collections.abc import Iterable, Iterator

from manager.apps.plan.steps import ServiceStep
from manager.state.view import View
from shoal.model.apps.backup_or_restore import LONGER_WAIT, DataWork, wait_text
from shoal.model.backups.backup_work import MOST_ON_A_NODE, BackupWork
from shoal.model.backups.volume_backups import VolumeBackupRecord
from shoal.model.shoal_labels import BACKUP_WAIT, duration
from shoal.model.spec.service import ServiceSpec


def labelled_wait(view: View, app: str, steps: Iterable[ServiceStep]) -> int:
    """Return the seconds of the longest label that the app will have; 0 without one."""
    specs: dict[str, ServiceSpec | None] = {
        service.spec.name: service.spec for service in view.services_of_app(app)
    }
    specs |= {step.spec.name: step.spec_change[1] for step in steps}
    waits = (duration(spec.labels, BACKUP_WAIT) for spec in specs.values() if spec)
    return max((math.ceil(wait.total_seconds()) for wait in waits if wait), default=0)


def slow_backup_notices(view: View, work: DataWork) -> Iterator[str]:
    wait, seconds = work.longest_wait, _last_seconds(view, work.app)
    if wait is not None and round(seconds) > wait.total_seconds():
        yield (
            f"the last backup of {work.app} took {wait_text(seconds)}, but this deploy waits"
            f" only {wait_text(wait.total_seconds())}, so it may fail. {LONGER_WAIT}"
        )


def _last_seconds(view: View, app: str) -> float:
    """Return the least time for the app's last backups: the dumps, and then the files."""
    times = defaultdict[str, defaultdict[str, list[float]]](lambda: defaultdict(list))
    for record in view.all_keyed(VolumeBackupRecord):
        if record.app == app and record.last and record.origin:
            work = view.keyed(BackupWork, record.id.partition("/")[2])
            if work is not None and work.seconds is not None:
                times[record.last.method][record.origin.node_id].append(work.seconds)
    return sum(
        max(max(*on_node, sum(on_node) / MOST_ON_A_NODE) for on_node in by_node.values())
        for by_node in times.values()
    )
