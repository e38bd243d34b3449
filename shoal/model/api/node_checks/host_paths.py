"""`GET /shoal/host-paths?path=...`: agents return a `PathState` for each absolute path."""

from collections.abc import Mapping
from enum import StrEnum

from shoal.model.formats.json_names import SwarmJSON
from shoal.model.ids import NodeID

MAX_PATHS = 20
"""Maximum number of paths per request."""


class PathKind(StrEnum):
    """The file type at a host path, after following symbolic links."""

    MISSING = "missing"
    EMPTY_DIRECTORY = "empty directory"
    DIRECTORY = "directory"
    FILE = "file"
    SOCKET = "socket"
    DEVICE = "device"
    UNKNOWN = "unknown"


class PathState(SwarmJSON, frozen=True, kw_only=True):
    """The state of one path on one host.

    Attributes:
        is_on_network: the path is, or would be created, on a network file system.
        error: why a missing path cannot be created, or why its kind is unknown.
        missing_share: the mount point of a share that has the path, and is not mounted. The
            path then counts as a directory.
    """

    kind: PathKind
    is_on_network: bool = False
    error: str = ""
    missing_share: str = ""

    @property
    def exists(self) -> bool:
        return self.kind not in (PathKind.MISSING, PathKind.UNKNOWN)

    @property
    def has_content(self) -> bool:
        return self.exists and self.kind is not PathKind.EMPTY_DIRECTORY


PathSurvey = Mapping[str, Mapping[NodeID, PathState]]
"""By path, its state on each node."""
