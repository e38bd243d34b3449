"""Reduce the memory that the kernel and the C library hold for a process.

Startup leaves memory that is never needed again: library pages that only the dynamic linker and
imports read, and holes in the heap. The supervisor later needs almost none of those pages, and
forked children map the ones they use.
"""

import ctypes
import gc
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

from shoal.common.linux import libc

_MADV_DONTNEED = 4
_M_ARENA_MAX = -8
_M_TRIM_THRESHOLD = -1
_M_MMAP_THRESHOLD = -3
_LARGE = 128 << 10
_LARGE_IN_TRANSFERS = 16 << 20
STARTUP_SECONDS = 2.0
"""After this time a program has loaded what it needs."""

_transfers = 0  # process-wide, like the heap
_has_started = False


def limit_heap() -> None:
    """Make malloc use a single arena, and return large freed blocks to the kernel.

    Call it before starting threads, or each gets its own heap. By default the C library also
    keeps freed memory after a large block is freed, so the startup peak would never be
    returned.
    """
    libc.LIBC.mallopt(_M_ARENA_MAX, 1)
    _return_blocks_from(_LARGE)


@contextmanager
def bulk_transfer() -> Iterator[None]:
    """Let malloc reuse large buffers during transfers. Event loop thread only.

    Otherwise, under `limit_heap`, the kernel maps and clears new pages for each chunk.
    """
    global _transfers
    _transfers += 1
    _return_blocks_from(_LARGE_IN_TRANSFERS)
    try:
        yield
    finally:
        _transfers -= 1
        if not _transfers:
            _return_blocks_from(_LARGE)
            libc.LIBC.malloc_trim(0)


def _return_blocks_from(size: int) -> None:
    libc.LIBC.mallopt(_M_MMAP_THRESHOLD, size)
    libc.LIBC.mallopt(_M_TRIM_THRESHOLD, size)


def return_free_memory() -> None:
    """Collect garbage and return free pages to the kernel, after work that needed many."""
    gc.collect()
    libc.LIBC.malloc_trim(0)


def freeze_imported() -> None:
    """Exclude lazily imported code from garbage collection, like startup code.

    A full collection pauses all threads, for longer the more objects there are.
    """
    if _has_started:
        gc.collect()
        gc.freeze()


def limit_read_size(transport: object) -> None:
    """Make an asyncio transport read into a small buffer that comes from the heap.

    By default it allocates 256 KB for each read. A block of that size is mapped separately,
    which costs 17 of the 21 microseconds of a read.
    """
    if hasattr(transport, "max_size"):
        transport.max_size = _LARGE // 2


class StartupMemory:
    """Memory that a program needs only during startup.

    Create it before there are threads: a thread that loads a library changes the mappings.
    """

    def __init__(self) -> None:
        smaps = Path("/proc/self/smaps").read_text().splitlines()
        self._libraries = tuple(unchanged_libraries(smaps))

    def release(self) -> None:
        """Release free heap pages and unmodified library pages to the kernel.

        The kernel reads pages again when they are used. Python's garbage is collected first;
        the garbage collector ignores all remaining objects from then on.
        """
        global _has_started
        _has_started = True
        freeze_imported()
        libc.LIBC.malloc_trim(0)
        for begin, size in self._libraries:
            libc.LIBC.madvise(ctypes.c_void_p(begin), ctypes.c_size_t(size), _MADV_DONTNEED)


def unchanged_libraries(smaps: Iterable[str]) -> Iterator[tuple[int, int]]:
    """Yield address and size of read-only mappings of `.so` files without modified pages.

    Relocated data (RELRO) is read-only too, but its pages differ from the file's.
    """
    begin = end = 0
    library = False
    for line in smaps:
        first, *rest = line.split()
        if not first.endswith(":"):
            begin, end = (int(bound, 16) for bound in first.split("-"))
            library = rest[0] in ("r--p", "r-xp") and len(rest) > 4 and ".so" in rest[4]
        elif library and first == "Anonymous:" and rest[0] == "0":
            yield begin, end - begin
