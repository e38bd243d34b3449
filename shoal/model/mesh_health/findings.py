"""The result of a diagnosis."""

from collections.abc import Iterable
from enum import StrEnum

from shoal.model.formats.json_names import FullJSON
from shoal.model.formats.wording import first_names
from shoal.model.mesh import MeshPeer
from shoal.model.mesh_health.pairs import Pair, name_of_peer

_NAMED, _NAMED_PAIRS = 4, 3


class FindingLevel(StrEnum):
    """An error loses traffic, a warning is a risk, and a note needs no action."""

    ERROR = "error"
    WARNING = "warning"
    NOTE = "note"


class FindingKind(StrEnum):
    """A finding's cause. Findings of equal level are sorted in this order."""

    DEVICE = "device"
    UNREACHABLE = "unreachable"
    CLOSED_PORT = "closed-port"
    NO_PATH = "no-path"
    MTU_HOLE = "mtu-hole"
    QUORUM_RELAY = "quorum-relay"
    SINGLE_RELAY = "single-relay"
    SILENT_AGENT = "silent-agent"
    BEHIND_NAT = "behind-nat"
    USERSPACE = "userspace"


class MeshFinding(FullJSON, frozen=True, kw_only=True):
    """One cause, and the hosts that it affects.

    Attributes:
        address: the mesh address of the host at which to look first.
        hosts: the name of that host, then those of the other ends of the affected paths.
        title: what is wrong. Like `effect` and `remedy`, it has no final full stop.
    """

    kind: FindingKind
    level: FindingLevel
    address: str
    hosts: tuple[str, ...]
    title: str
    effect: str = ""
    remedy: str = ""

    @property
    def summary(self) -> str:
        return f"{self.title}. {self.effect}" if self.effect else self.title


def names_of(peers: Iterable[MeshPeer]) -> tuple[str, ...]:
    return tuple(map(name_of_peer, peers))


def listed_peers(peers: Iterable[MeshPeer]) -> str:
    return first_names(names_of(peers), _NAMED)


def listed_pairs(pairs: Iterable[Pair]) -> str:
    return first_names([" and ".join(names_of(pair.ends)) for pair in pairs], _NAMED_PAIRS)
