"""How full a host is: agents answer `GET /shoal/usage` with a line, or with `follow` many."""

from shoal.model.json_names import SwarmJSON

USAGE_PATH = "/shoal/usage"
USAGE_SECONDS = 2.0
"""The time between two lines."""


class HostUsage(SwarmJSON, frozen=True, kw_only=True):
    """Of the disk with the state `directory`; as in `df`, without what is reserved for root."""

    directory: str = ""
    disk_bytes: int = 0
    free_disk_bytes: int = 0
    inodes: int = 0
    free_inodes: int = 0
    is_disk_full: bool = False
    used_memory_bytes: int = 0
    release: str = ""
