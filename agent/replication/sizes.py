"""How large a replicated volume's file system is made, and when it grows. Pure."""

from agent.replication.data_path import CHUNK, MAX_SIZE, Usage
from shoal.model.replication.records import ROOM_FACTOR

GROW_AT = 0.8
"""The share of the blocks or inodes in use at which a file system grows."""

BYTES_PER_INODE = 16 << 10
"""ext4 makes one inode for this many bytes."""

_BLOCK_GROUP = 128 << 20
"""ext4 adds inodes with each group, and ignores a last group that is too small."""


def whole_chunks(size: int) -> int:
    """Round a size up to what the data path accepts."""
    return min(-(-size // CHUNK) * CHUNK, MAX_SIZE)


def size_for_files(data: int, files: int, least: int) -> int:
    """Return the size for a converted directory: twice what its data and files need."""
    return whole_chunks(max(least, ROOM_FACTOR * max(data, files * BYTES_PER_INODE)))


def is_nearly_full(usage: Usage) -> bool:
    """Whether the file system should grow."""
    lacks_inodes = usage.inodes > 0 and usage.inodes_used >= GROW_AT * usage.inodes
    return usage.size < MAX_SIZE and (usage.used >= GROW_AT * usage.size or lacks_inodes)


def next_sizes(usage: Usage, more: int = 0) -> list[int]:
    """Return the sizes to try, largest first, so that `more` bytes fit without new growth."""
    least = max(int((usage.used + more) / GROW_AT) + CHUNK, usage.size + usage.size // 8)
    least = -(-least // _BLOCK_GROUP) * _BLOCK_GROUP
    sizes = {whole_chunks(max(least, 2 * usage.size)), whole_chunks(least)}
    return sorted(sizes, reverse=True)
