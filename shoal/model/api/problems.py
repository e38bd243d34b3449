"""What is broken or at risk: `GET /shoal/v1/problems` lists `Problem`s, the worst first."""

from collections.abc import Mapping
from datetime import datetime
from enum import StrEnum
from typing import Any

from msgspec import field

from shoal.model.formats.json_names import FullJSON


class Severity(StrEnum):
    """Severity: critical is an outage, error a partial one, and warning a risk."""

    CRITICAL = "critical"
    ERROR = "error"
    WARNING = "warning"


class ProblemKind(StrEnum):
    """A problem's cause. Problems of equal severity are sorted in this order."""

    QUORUM_LOST = "quorum-lost"
    HOST_LOST = "host-lost"
    VOLUME_UNAVAILABLE = "volume-unavailable"
    NODE_UNREACHABLE = "node-unreachable"
    STORE_FILLING = "store-filling"
    DISK_FILLING = "disk-filling"
    REGISTRY_LOGIN = "registry-login"
    IMAGE_MISSING = "image-missing"
    PORT_TAKEN = "port-taken"
    NO_ROOM = "no-room"
    NO_HOST = "no-host"
    WRONG_SECRET = "wrong-secret"  # noqa: S105 - no password
    OUT_OF_MEMORY = "out-of-memory"
    UNHEALTHY = "unhealthy"
    CRASH_LOOP = "crash-loop"
    CANNOT_START = "cannot-start"
    TASK_FAILED = "task-failed"
    ROLLOUT_STUCK = "rollout-stuck"
    BELOW_REPLICAS = "below-replicas"
    ROLLED_BACK = "rolled-back"
    CANARY_HELD = "canary-held"
    AT_MAX_REPLICAS = "at-max-replicas"
    VOLUME_UNCONFIRMED = "volume-unconfirmed"
    VOLUME_ONE_COPY = "volume-one-copy"
    VOLUME_FILLING = "volume-filling"
    VOLUME_LEFT = "volume-left"
    ROUTE = "route"
    CERTIFICATE = "certificate"
    QUORUM_AT_RISK = "quorum-at-risk"
    BACKUP_OVERDUE = "backup-overdue"
    BACKUP_FAILED = "backup-failed"
    BACKUP_MISSING = "backup-missing"


NO_QUORUM, TWO_MANAGERS = "quorum", "managers"
"""The IDs of a lost quorum and of the risk of two managers. Others have their kinds too."""
NO_REPORT = "no-report"
"""The ID of the notice that the diagnosis lacks the reports of some nodes."""
PARTLY_UPDATED = "partly-updated/"
"""With an app's name, the ID of the problem that its services have different releases."""
SHUTDOWN = "shutdown/"
"""With a node's ID, the ID of the notice that it is shutting down or rebooting."""
ON_ONE_NODE = "one-node/"
"""With a service's name, the ID of the problem that all its replicas share a node."""
OF_UPDATE = "scheduled-update/"
"""With an app's name, the ID of the problem that its scheduled update has failed."""
OF_GIT = "git/"
"""With `APP/` and a commit or `source`, the ID of a problem of a deploy from git."""
OF_HOST = "on-host/"
"""With a node's ID and `/`, the start of the IDs of the problems that its host reports."""
NEVER_ALERTED = (ProblemKind.BACKUP_MISSING,)
"""Risks that are shown but not sent: every new volume has them, and so do upgraded clusters."""


class Request(FullJSON, frozen=True, kw_only=True):
    """A request to a manager's Docker socket; `path` includes the query."""

    method: str = "POST"
    path: str
    body: Mapping[str, Any] = field(default_factory=dict)


class Input(FullJSON, frozen=True, kw_only=True):
    """A value to prompt the user for; it goes into the request body under `name`."""

    name: str
    label: str
    value: str = ""
    secret: bool = False


class Action(FullJSON, frozen=True, kw_only=True):
    """A remedy: a request, a dashboard view, or only a command.

    Attributes:
        command: the equivalent shell command.
        link: a view, such as `/services/web/logs`.
        confirm: the confirmation prompt, if the request cannot be undone.
    """

    label: str
    command: str
    request: Request | None = None
    inputs: tuple[Input, ...] = ()
    link: str = ""
    confirm: str = ""


class Problem(FullJSON, frozen=True, kw_only=True):
    """One root cause and its effects.

    Attributes:
        id: stable while the problem lasts, across restarts and managers: `service/web`,
            `image/app:2`, `host/<node id>`, `quorum`.
        title: what is affected, and how.
        reason: why, in sentences.
        services: names of the affected services.
        hosts: names of the affected nodes.
        task_id: the most representative task; `exit_code` and `logs` are that task's.
    """

    id: str
    kind: ProblemKind
    severity: Severity
    title: str
    reason: str
    since: datetime | None = None
    services: tuple[str, ...] = ()
    hosts: tuple[str, ...] = ()
    task_id: str = ""
    exit_code: int | None = None
    logs: tuple[str, ...] = ()
    actions: tuple[Action, ...] = ()


def is_alerted(problem: Problem) -> bool:
    """Whether a problem that lasts becomes an alert."""
    is_notice = problem.id == NO_REPORT or problem.id.startswith(SHUTDOWN)
    return problem.kind not in NEVER_ALERTED and not is_notice
