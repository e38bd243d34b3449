"""The interface by which a rollout runs a canary before it writes a service."""

from enum import Enum, auto
from typing import Protocol

import msgspec

from manager.apps.plan.steps import ServiceStep
from shoal.model.api.apps import ServiceFailure


class CanaryStage(Enum):
    """What a canary means for its rollout. A service that gets no canary has `PASSED`."""

    RUNNING = auto()
    HELD = auto()
    PASSED = auto()
    FAILED = auto()


class CanaryStanding(msgspec.Struct, frozen=True, kw_only=True):
    """The state of one service's canary.

    Attributes:
        state: the word in the service's progress line, and `detail` the rest of that line.
        notice: for the user. It is sent once, even if it is returned repeatedly.
        failure: required with `FAILED`.
    """

    stage: CanaryStage
    state: str = "Canary"
    detail: str = ""
    notice: str = ""
    failure: ServiceFailure | None = None


class CanaryGate(Protocol):
    """Runs the canaries of one rollout. It keeps its state in the store.

    A new leader builds a new gate, and may repeat any call. All calls are for updates.
    """

    async def advance(self, step: ServiceStep) -> CanaryStanding:
        """Start or check the canary. The spec is written only after `PASSED`."""
        ...

    def harm(self, step: ServiceStep) -> str:
        """Return why the update that follows the canary must be rolled back, or ""."""
        ...

    async def end(self, step: ServiceStep, failure: ServiceFailure | None) -> None:
        """End the canary, if there is one: its service has succeeded, or has `failure`."""
        ...
