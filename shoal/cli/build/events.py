"""Build progress events. Steps are numbered from 1 in start order."""

from collections.abc import Sequence
from typing import Literal

from msgspec import Struct

from shoal.model.errors import ClusterError

StepState = Literal["running", "done", "cached", "failed", "cancelled"]


class Step(Struct, frozen=True):
    """A step has started or ended."""

    number: int
    name: str
    state: StepState


class Output(Struct, frozen=True):
    """One line of a step's output, without the line ending."""

    number: int
    text: str


class Transfer(Struct, frozen=True):
    """Transfer progress of a context or layer. `total` is 0 if unknown."""

    number: int
    name: str
    current: int
    total: int


class BuildWarning(Struct, frozen=True):
    """A warning that does not stop the build."""

    text: str


class Shared(Struct, frozen=True):
    """The build that begins also makes the image of these other services."""

    services: Sequence[str]


BuildEvent = Step | Output | Transfer | BuildWarning | Shared


class BuildFailed(ClusterError):
    """A service's image could not be built. `last_lines` is output of the step that failed."""

    def __init__(self, service: str, reason: str, last_lines: Sequence[str] = ()) -> None:
        super().__init__(f"cannot build {service}: {reason}")
        self.service = service
        self.last_lines = tuple(last_lines)
