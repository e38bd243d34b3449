"""The current state of apps. Most commands read it, so this module loads few others.

GET  /shoal/v1/apps                 a list of AppStatus; `?all=1` adds apps without services
GET  /shoal/v1/apps/APP             AppStatus
"""

from datetime import datetime

from shoal.model.api.apps.canaries import CanaryStatus
from shoal.model.api.apps.review_apps import ReviewStatus
from shoal.model.autoscaling.api import ScalingStatus
from shoal.model.formats.json_names import SwarmJSON

JOB_STATES = ("scheduled", "completed")
"""A service in such a state needs no running task."""


class ServiceStatus(SwarmJSON, frozen=True, kw_only=True):
    """The current state of an app's service.

    Attributes:
        state: `running`, `completed`, `scheduled`, `starting`, `updating`, `rolling back`,
            `paused`, `failing`, `waiting`, `stopping` or `stopped`; `message` says why.
        activity: `upgrading data` or `restoring data` while a rollout keeps it stopped for
            that. Clients show it in place of `state`.
        down: it should have running tasks, but has none. Never true for a job.
        has_ended: it has a task that is not restarted, and that a start of its app replaces.
        running: tasks that run and are healthy; of a job, those that have completed.
        urls: where the ingress serves it; none while the ingress is off.
        ports: its published ports, as `ADDRESS:PORT/PROTOCOL`; ` on HOST` follows for a port
            that is published on one address.
        canary: its canary, until that has ended.
        scaling: set if it has `x-shoal-scale`.
        next_run: when a cron job starts next; not set during a run.
        run_started: when the run of a cron job started, while it is in progress.
        mode: `replicated`, `global`, `replicated-job` or `global-job`.
    """

    name: str
    id: str
    image: str
    state: str
    message: str = ""
    running: int = 0
    desired: int = 0
    urls: tuple[str, ...] = ()
    ports: tuple[str, ...] = ()
    down: bool = False
    has_ended: bool = False
    canary: CanaryStatus | None = None
    scaling: ScalingStatus | None = None
    next_run: datetime | None = None
    run_started: datetime | None = None
    mode: str = ""
    activity: str = ""

    @property
    def has_no_replicas(self) -> bool:
        """Whether it is scaled to 0, which a start of its app does not change."""
        return (self.state, self.mode, self.desired) == ("running", "replicated", 0)

    @property
    def shown_state(self) -> str:
        """The state in the command's tables and on the dashboard."""
        return self.activity or ("stopped" if self.has_no_replicas else self.state)

    @property
    def is_job(self) -> bool:
        return self.mode in ("replicated-job", "global-job")

    @property
    def is_lasting(self) -> bool:
        """Whether its tasks are among its app's replicas."""
        return not self.is_job and self.state not in JOB_STATES


class AppStatus(SwarmJSON, frozen=True, kw_only=True):
    """The current state of an app.

    Attributes:
        version: 0 if its services have parts of several.
        newest_version: the newest version that any of its services has.
        behind: the services that lack a release or a value which others have, or whose update
            is paused half way. The app is then partly updated. Empty while a deploy runs.
        review: set for a review app.
        has_only_settings: it has only variables or secrets; `?settings=1` lists such apps.
    """

    name: str
    version: int = 0
    services: tuple[ServiceStatus, ...] = ()
    behind: tuple[str, ...] = ()
    review: ReviewStatus | None = None
    has_only_settings: bool = False
    newest_version: int = 0
