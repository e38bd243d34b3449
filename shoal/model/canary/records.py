"""The stored state of a canary. Pure.

starting -> serving -> promoting -> promoted
    |          |           '------> rolled back
    '----------'------------------> rolled back, aborted, skipped
"""

from collections.abc import Mapping
from datetime import datetime
from enum import StrEnum

import msgspec

from shoal.model.canary.request_counts import RequestCounts
from shoal.model.canary.settings import CanarySettings
from shoal.model.formats.json_names import FullJSON
from shoal.model.ids import ServiceID
from shoal.model.objects import KeyedObject

CANDIDATE_OF_LABEL = "io.shoal.canary-of"
"""Service label that Shoal sets (`SERVICE`): This temporary service runs a
[canary](docs/guides/canary-releases.md) of the named service.
"""
PREVIEW_PARAMETER = "shoal-preview"
"""The query parameter that has the preview key."""


class CanaryMode(StrEnum):
    """Who ends a canary: the judge (`automatic`), or `shoal promote` and `shoal abort`."""

    AUTOMATIC = "automatic"
    HOLD = "hold"
    PREVIEW = "preview"


class CanaryPhase(StrEnum):
    """The phase of a canary. The candidate gets requests while `serving` and `promoting`.

    While `promoting`, the service itself is updated, so some of its tasks are new too.
    `skipped`: there was no room for the candidate, so the service is updated without one.
    """

    STARTING = "starting"
    SERVING = "serving"
    PROMOTING = "promoting"
    PROMOTED = "promoted"
    ROLLED_BACK = "rolled back"
    ABORTED = "aborted"
    SKIPPED = "skipped"


FAILED_PHASES = (CanaryPhase.ROLLED_BACK, CanaryPhase.ABORTED)


class CanaryResult(FullJSON, frozen=True, kw_only=True):
    """Why a canary has stopped serving its share.

    Attributes:
        message: a sentence with the numbers, such as "no harm seen in 140 requests".
        is_judged: there were enough requests to compare the versions.
    """

    message: str
    is_judged: bool = False
    old: RequestCounts = RequestCounts()
    new: RequestCounts = RequestCounts()


class FailedTask(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """A task of a candidate that was rolled back. `node` is a name."""

    id: str = ""
    name: str = ""
    node: str = ""
    log_lines: tuple[str, ...] = ()


class Canary(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The latest canary of a service, keyed by service ID. It outlives its candidate.

    Attributes:
        rollout: the `uid` of the app's rollout. The canary ends when that does.
        app_version: the number of the app's version that the candidate runs.
        spec_version: of the service when the canary began; a later change supersedes it.
        candidate: the temporary service. Each canary has a new one.
        settings: those of the new spec, with the share of `--canary`.
        share: the percentage of visitors that the new version gets now. The judge changes it,
            and may set it to 0 for a few seconds.
        generation: part of the sticky cookie's value; a new one assigns all visitors again.
        preview_key: requests with this key reach the candidate; empty for an automatic canary.
        started_at: when it began to serve.
        deadline: when it is rolled back if it still has no result; None during a hold.
    """

    table = "canary"

    app: str
    rollout: str
    app_version: int
    spec_version: int
    candidate: ServiceID
    mode: CanaryMode = CanaryMode.AUTOMATIC
    settings: CanarySettings = CanarySettings()
    phase: CanaryPhase = CanaryPhase.STARTING
    share: int = 0
    generation: int = 0
    preview_key: str = ""
    started_at: datetime | None = None
    deadline: datetime | None = None
    result: CanaryResult | None = None
    failed_task: FailedTask | None = None

    @property
    def service_id(self) -> ServiceID:
        return ServiceID(self.id.partition("/")[2])

    @property
    def is_routed(self) -> bool:
        """Whether the ingress sends requests to the candidate."""
        return self.phase in (CanaryPhase.SERVING, CanaryPhase.PROMOTING)

    @property
    def planned_share(self) -> int:
        """The percentage that the candidate is sized for; 0 if the judge chooses the share."""
        return 100 if self.mode is CanaryMode.PREVIEW else self.settings.share or 0

    @property
    def is_resizable(self) -> bool:
        """Whether the candidate's replicas follow those of the service, and its own load."""
        return self.phase is CanaryPhase.SERVING and self.planned_share > 0

    @property
    def gives_way(self) -> bool:
        """Whether its candidate is removed if an update of its app needs that room."""
        return self.mode is CanaryMode.AUTOMATIC or self.phase is CanaryPhase.PROMOTING

    @property
    def has_ended(self) -> bool:
        return not self.is_routed and self.phase is not CanaryPhase.STARTING

    @property
    def has_failed(self) -> bool:
        return self.phase in (CanaryPhase.ROLLED_BACK, CanaryPhase.ABORTED)

    @property
    def is_held(self) -> bool:
        """Whether it waits for `shoal promote` or `shoal abort`."""
        return self._serves_by_hand and self.deadline is None

    @property
    def awaits_routes(self) -> bool:
        """Whether its hold begins once the ingress has loaded its routes."""
        return self._serves_by_hand and self.deadline is not None

    @property
    def _serves_by_hand(self) -> bool:
        return self.phase is CanaryPhase.SERVING and self.mode is not CanaryMode.AUTOMATIC


def is_candidate(labels: Mapping[str, str]) -> bool:
    """Whether a service with these labels is the candidate of a canary."""
    return CANDIDATE_OF_LABEL in labels
