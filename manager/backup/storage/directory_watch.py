"""Reports a backup directory that does not respond on this manager, which may become leader."""

from pathlib import Path
from typing import NoReturn

from manager.state.view import View
from shoal.common.backup.directory_process import silent_directories
from shoal.common.host.host_problems import HostProblems
from shoal.common.host.share_watch import FOR_BACKUPS, watch_shares
from shoal.model.cluster_backups import BackupSchedule


async def watch_backup_directory(view: View, run: Path | str) -> NoReturn:
    async def scheduled() -> set[Path]:
        places = (schedule.spec.destination for schedule in view.all_keyed(BackupSchedule))
        return {Path(place.location) for place in places if place.location.startswith("/")}

    await watch_shares(HostProblems(run), FOR_BACKUPS, scheduled, silent_directories)
