"""Check that no backup of the cluster is overdue."""

from collections.abc import Iterable

import msgspec

from shoal.cli.doctor.agent_api import ask_agent
from shoal.cli.doctor.finding import CheckedHost, Finding, ok, warning
from shoal.model.api.routes.shoal_routes import BACKUP_STATUS
from shoal.model.backups.take_over import TAKE_OVER_COMMAND
from shoal.model.cluster_backups import BackupStatus


def backup(host: CheckedHost) -> Iterable[Finding]:
    answer = ask_agent(host, BACKUP_STATUS.path())
    if answer is None:
        return [ok("no manager responds on this host, and only managers track backups")]
    return [judge_backup(msgspec.convert(answer, BackupStatus))]


def judge_backup(status: BackupStatus) -> Finding:
    if status.paused:
        return warning(
            "backups are paused until this cluster takes over",
            f"if the old cluster is gone, run `{TAKE_OVER_COMMAND}`",
        )
    if status.overdue and status.error:
        return warning(status.overdue, "`shoal status` has the fix")
    if status.overdue:
        command = "now" if status.schedule is not None else "FILE"
        return warning(status.overdue, f"take one: `shoal backup {command}`")
    if status.last_at is None:
        return ok("no backup was taken yet: see `shoal backup --help`")
    return ok(f"the last backup was taken at {status.last_at:%Y-%m-%d %H:%M} UTC")
