"""Requests and responses for canary releases.

    GET  /shoal/v1/apps/APP/canaries    a list of CanaryStatus with current request counts;
                                        empty for an unknown app
    POST /shoal/v1/apps/APP/promote     CanaryDecision -> lines of DeployEvent
    POST /shoal/v1/apps/APP/abort       CanaryDecision -> lines of DeployEvent

A manager without canaries ignores `CanaryOptions`, so a client that asks for a hold requests
the list first. Such a manager answers 404.
"""

from datetime import datetime

from shoal.model.canary.request_counts import RequestCounts
from shoal.model.formats.json_names import FullJSON, SwarmJSON


class CanaryOptions(SwarmJSON, frozen=True, kw_only=True):
    """The canary options of a deploy, an edit or a change of settings; at most one is set.

    Attributes:
        skip: update without a canary.
        share: hold with this percentage of the visitors on the new version.
        preview: hold with all replicas of the new version, and no visitors.
    """

    skip: bool = False
    share: int | None = None
    preview: bool = False

    @property
    def holds(self) -> bool:
        return self.share is not None or self.preview


class CanaryDecision(FullJSON, frozen=True, kw_only=True):
    """Promotes or aborts all canaries of an app; with `version`, only if they are of it.

    `confirmed` is as in a `DeployRequest`.
    """

    version: int = 0
    confirmed: tuple[str, ...] | None = None


class CanaryStatus(FullJSON, frozen=True, kw_only=True):
    """The latest canary of a service.

    Attributes:
        candidate: the full name of the temporary service that runs the new version.
        version: the app's version that it runs.
        mode: `automatic`, `hold` or `preview`.
        phase: `starting`, `serving`, `promoting`, `promoted`, `rolled back`, `aborted` or
            `skipped`.
        is_held: it waits for a promotion or an abort.
        image: of the candidate; empty once that is removed. `running` and `desired` count its
            tasks.
        message: the result in a sentence; before that, why the counts are incomplete.
        old, new: final once there is a result. Before that, only the list of canaries has them.
        is_counted: false for a preview, whose requests the ingress does not count.
        preview_urls: they contain the preview key, so `AppStatus` and viewers never get them.
    """

    service: str
    service_id: str
    candidate: str = ""
    candidate_id: str = ""
    version: int = 0
    mode: str = ""
    phase: str = ""
    is_held: bool = False
    share: int = 0
    image: str = ""
    running: int = 0
    desired: int = 0
    started_at: datetime | None = None
    message: str = ""
    is_judged: bool = False
    is_counted: bool = True
    old: RequestCounts = RequestCounts()
    new: RequestCounts = RequestCounts()
    preview_urls: tuple[str, ...] = ()
