"""What a plan's images mean for the files of its databases. Pure."""

from enum import Enum, auto
from typing import NamedTuple

from msgspec import Struct

from shoal.model.apps.risks import RiskyChange
from shoal.model.formats.paths import is_within
from shoal.model.ids import NodeID


class Place(NamedTuple):
    """A directory of a node.

    Attributes:
        type: `volume` or `bind`.
        source: the volume's name, also that of an anonymous one, or the host path.
        directory: relative to the source, including a mount's subpath; "" for the top.
    """

    type: str
    source: str
    directory: str = ""

    @property
    def description(self) -> str:
        if self.type == "bind":
            return f"host path {self.source}/{self.directory}".rstrip("/")
        inside = f" (directory {self.directory})" if self.directory else ""
        return f"volume {self.source}{inside}"

    def contains(self, other: Place) -> bool:
        is_below = is_within(f"/{other.directory}", f"/{self.directory}")
        return self.source == other.source and is_below


class Mismatch(Struct, frozen=True, kw_only=True):
    """A planned service has another major version than its files, or looks elsewhere.

    Attributes:
        service: its full name.
        files_major: the content of `PG_VERSION`, such as `16` or `9.6`.
        pgdata: the data directory in the new container.
        new_place: where `pgdata` is; None if no lasting mount covers it.
        is_started: its command is the server's. Otherwise it is a script.
    """

    service: str
    node_id: NodeID
    files: Place
    files_major: str
    image_major: str
    pgdata: str
    new_place: Place | None
    is_started: bool


class Effect(Enum):
    """What a transition asks of the user.

    Attributes:
        RISK: a confirmation.
        CONVERSION: nothing, because the user chose an image or setting that converts the files.
    """

    RISK = auto()
    CONVERSION = auto()


class Transition(Struct, frozen=True, kw_only=True):
    """A change of a database's image that is never refused, and that Shoal does not convert.

    Attributes:
        service: its full name.
        sources: the volumes and host paths that may have its files.
    """

    service: str
    sources: frozenset[str]
    effect: Effect
    text: str


class Findings(Struct, frozen=True, kw_only=True):
    """The certain mismatches of a plan, and the changes that only may be harmful.

    `suspected` are the mismatches behind some of the `risks`.
    """

    mismatches: tuple[Mismatch, ...] = ()
    suspected: tuple[Mismatch, ...] = ()
    risks: tuple[RiskyChange, ...] = ()
    transitions: tuple[Transition, ...] = ()
