"""How full a host is: agents answer `GET /shoal/usage` with a line, or with `follow` many."""

from datetime import datetime

from shoal.model.formats.json_names import SwarmJSON

USAGE_PATH = "/shoal/usage"
USAGE_SECONDS = 2.0
"""The time between two lines."""
HEALTH_TRIAL_PATH = "/shoal/health-trial"
"""With a container's id: a `HealthCheck` ahead of its first regular one, or no content."""


class FailingRoute(SwarmJSON, frozen=True, kw_only=True):
    """A router of this host's ingress whose latest `requests` got mostly 5xx `errors`.

    `status` is the most frequent of those.
    """

    service: str
    router: str
    requests: int
    errors: int
    status: int
    since: datetime
    last_error_at: datetime


class HostUsage(SwarmJSON, frozen=True, kw_only=True):
    """Of the disk with the state `directory`; as in `df`, without what is reserved for root.

    `failing_tasks` still run, but their last health check has failed. `audit_entries` and
    `inventory_changes` count since the agent's start. `images` also shows the copies from other
    hosts, which come without an event. `unreachable_nodes` do not answer through VXLAN.
    """

    directory: str = ""
    disk_bytes: int = 0
    free_disk_bytes: int = 0
    inodes: int = 0
    free_inodes: int = 0
    is_disk_full: bool = False
    used_memory_bytes: int = 0
    release: str = ""
    failing_tasks: tuple[str, ...] = ()
    audit_entries: int = 0
    inventory_changes: int = 0
    images: int = 0
    cpu_percent: int | None = None
    failing_routes: tuple[FailingRoute, ...] = ()
    unreachable_nodes: tuple[str, ...] = ()


class HealthCheck(SwarmJSON, frozen=True):
    """One probe, as in `State.Health.Log` of a container."""

    exit_code: int = 0
    output: str = ""
