"""The rows of commands that wait long enough to show the progress of a copy."""

from shoal.model.api.routes import shoal_routes as api
from shoal.model.volumes.copy_progress import CopyProgress, RunningCopy
from tests.unit.shoal.cli.following.waiting_commands import START, Row, _backups

SLOW_COPY = RunningCopy(
    id="1",
    kind="backup",
    volume="data",
    node="w1",
    started_at=START,
    progress=CopyProgress(done=10**9, total=3 * 10**9, rate=2e7),
)
ROWS = [
    Row(
        "app backup --app shop",
        api.APP_BACKUP_CREATE,
        {
            api.APP_BACKUP_CREATE: {},
            api.APP_BACKUP_STATUS: _backups(*[{"is_busy": True}] * 40, {}),
            api.RUNNING_COPIES: [SLOW_COPY],
        },
        "Backup of volume data on w1: 1.0 GB of 3.0 GB, 20.0 MB/s, 1m40s left",
    ),
]
