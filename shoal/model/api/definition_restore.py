"""Requests and responses of restoring an app that the cluster lacks. Only for admins.

    POST /shoal/v1/apps/APP/recovery/plan     DefinitionRestoreRequest -> DefinitionRestorePlan
    POST /shoal/v1/apps/APP/recovery/volumes  DefinitionRestoreRequest -> RestoreStatus
    POST /shoal/v1/apps/APP/recovery/deploy   DefinitionRestoreRequest -> DefinitionDeploy
    POST /shoal/v1/apps/APP/recovery/follow   lines of DeployEvent, of the app's last rollout

`plan` changes nothing.
A client sends them in this order. It leaves out `volumes` if the plan has none, and otherwise
sends `deploy` once that restore is `waiting` or `done`. No response has a value or a secret.
"""

from datetime import datetime

from shoal.model.api.volume_backups import BackupSource, PlannedVolume
from shoal.model.apps.risks import RiskyChange
from shoal.model.formats.json_names import FullJSON


class DefinitionRestoreRequest(FullJSON, frozen=True, kw_only=True):
    """Restore an app with its definition. The fields of `RestoreRequest` mean the same.

    Attributes:
        cluster: the start of the ID of the cluster whose backups are read.
        skipped_volumes: they keep their present data, or start empty.
        definition: that of the confirmed plan, like `snapshots`.
        confirmed, request_id, timeout: as in `DeployRequest`.
    """

    at: datetime | None = None
    backup: str = ""
    node: str = ""
    skip_backup: bool = False
    source: BackupSource | None = None
    cluster: str = ""
    skipped_volumes: tuple[str, ...] = ()
    definition: str = ""
    snapshots: tuple[str, ...] = ()
    confirmed: tuple[str, ...] | None = None
    request_id: str = ""
    timeout: int = 0


class DefinitionRestorePlan(FullJSON, frozen=True, kw_only=True):
    """What the restore would do. `definition` is restic's ID of the app's definition.

    `refusal` is as in `RestorePlan`.
    """

    app: str
    cluster: str
    definition: str
    refusal: str = ""
    volumes: tuple[PlannedVolume, ...] = ()
    effects: tuple[str, ...] = ()
    risks: tuple[RiskyChange, ...] = ()


class DefinitionDeploy(FullJSON, frozen=True, kw_only=True):
    """The stored deploy. `stopped` has the keys of the cron jobs that wait to be started."""

    version: int
    stopped: tuple[str, ...] = ()
