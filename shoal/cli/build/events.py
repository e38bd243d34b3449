"""What a build reports. Steps are numbered from 1 in the order in which they start."""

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
    """A line that a step's command has printed, without its line end."""

    number: int
    text: str


class Transfer(Struct, frozen=True):
    """Bytes of a context or a layer have arrived. `total` is 0 if it is not known."""

    number: int
    name: str
    current: int
    total: int


class BuildWarning(Struct, frozen=True):
    """Something that the user should know, although the build goes on."""

    text: str


BuildEvent = Step | Output | Transfer | BuildWarning


class BuildFailed(ClusterError):
    """A service's image could not be built. `last_lines` is output of the step that failed."""

    def __init__(self, service: str, reason: str, last_lines: Sequence[str] = ()) -> None:
        super().__init__(f"cannot build {service}: {reason}")
        self.service = service
        self.last_lines = tuple(last_lines)
