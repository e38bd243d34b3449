"""Calculate how full the store (etcd) is, and when to warn, refuse or defragment. Pure.

Used by managers and by `shoal doctor`. Once etcd's file has reached its quota, etcd refuses all
writes. So managers refuse new objects earlier.
"""

from typing import override

import msgspec

MIB = 1 << 20
WARN_AT = 0.8
DATA_LIMIT = 0.9
"""The fraction of the quota that new objects may fill; the rest keeps the cluster running."""
FILE_LIMIT = 0.95
SMALL_DATA = 32 * MIB
MIN_RECLAIMED = 64 * MIB
READ_RATE = 16 * MIB
DISK_RESERVE = 16 * MIB
"""Disk space kept free for etcd's log and other files on the same disk."""


class StoreUsage(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The storage usage of one etcd member, in bytes.

    Attributes:
        quota: the maximum size of its file; 0 if unknown.
        file: the size of its file, including free pages.
        data: the part in use: objects, and their history since the last compaction.
        heap: memory that the process has allocated.
        log: bytes written to its Raft log since it started.
        is_limited_by_disk: `quota` is capped by free disk space rather than the setting.
    """

    quota: int
    file: int
    data: int
    heap: int = 0
    log: int = 0
    is_limited_by_disk: bool = False

    @property
    def fullness(self) -> float:
        """The fraction of the quota that is in use, from 0 to 1."""
        return self.data / self.quota if self.quota else 0.0

    @property
    def advice(self) -> str:
        """Advice on how to free space."""
        return _DISK_FULL_ADVICE if self.is_limited_by_disk else STORE_FULL_ADVICE

    @property
    def free_pages(self) -> int:
        """How much smaller defragmenting would make the file."""
        return max(self.file - self.data, 0)

    def has_room(self, size: int) -> bool:
        """Whether new data of this size leaves enough room to run the cluster."""
        return not self.quota or (
            self.data + size <= DATA_LIMIT * self.quota
            and self.file + size <= FILE_LIMIT * self.quota
        )

    @property
    def reading_seconds(self) -> float:
        """How long a new manager may need to read everything at one revision.

        History must not be compacted for that long.
        """
        return self.data / READ_RATE

    @property
    def defragmentation_due(self) -> bool:
        """Whether to defragment the file now.

        The member is blocked while its data is copied. So a small store is defragmented as soon
        as that saves space, and a large one only when the file nears the quota.
        """
        little = self.data <= SMALL_DATA
        if little and self.free_pages >= MIN_RECLAIMED:
            return True
        near = self.file >= (0.85 if little else DATA_LIMIT) * self.quota
        return (
            bool(self.quota)
            and near
            and self.free_pages >= (0.1 if little else 0.2) * self.quota
        )

    @override
    def __str__(self) -> str:
        """Format the usage like `84% full (26.9 of 32.0 MiB)`."""
        return (
            f"{self.fullness:.0%} full ({mebibytes(self.data)} of {mebibytes(self.quota)} MiB)"
        )


def mebibytes(size: int) -> str:
    """Format a size in MiB, with one decimal."""
    return f"{size / MIB:.1f}"


def within_disk(usage: StoreUsage, free: int) -> StoreUsage:
    """Return the usage with its quota limited to what fits on a disk with `free` bytes left."""
    reachable = usage.file + max(free - DISK_RESERVE, 0)
    if reachable >= usage.quota:
        return usage
    return msgspec.structs.replace(usage, quota=max(reachable, 1), is_limited_by_disk=True)


def store_warning(usage: StoreUsage, where: str) -> str:
    """Return the warning for users if the store is nearly full, else ""."""
    if usage.fullness < WARN_AT:
        return ""
    if usage.is_limited_by_disk:
        return f"the disk of {where} is nearly full, so the managers' store cannot grow"
    return (
        f"the managers' store is {usage} on {where}: new services, networks, secrets and"
        f" configs are refused from {DATA_LIMIT:.0%} on"
    )


_DISK_FULL_ADVICE = (
    "free some space on that host (`docker system df` shows what uses it; `docker image prune"
    " --all` deletes unused images)"
)
STORE_FULL_ADVICE = (
    "delete configs, secrets and services that are not needed (`docker config rm`, `docker"
    " secret rm`, `docker service rm`), or give managers a larger `store_quota`"
)
