"""Reduce the memory that the kernel and the C library hold for a process.

Starting a program leaves memory in use that it never needs again: pages of libraries that only
the dynamic linker and the imports have read, and holes in the heap. The supervisor needs almost
none of the libraries' pages later, and forked children map those they use for themselves.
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

_transfers = 0  # of the whole process, like the heap
_has_started = False


def limit_heap() -> None:
    """Use a single heap in this process and its children, and return large blocks when freed.

    Call it before there are threads: each would get a heap of its own, though they mostly wait
    for the interpreter's lock anyway. By default the C library also keeps freed memory for
    reuse once a large block was freed, so what the start needed for a moment would stay for
    ever.
    """
    libc.LIBC.mallopt(_M_ARENA_MAX, 1)
    _return_blocks_from(_LARGE)


@contextmanager
def bulk_transfer() -> Iterator[None]:
    """Reuse large buffers until the last transfer has ended. For the event loop's thread.

    Under `limit_heap` the kernel maps and clears new pages for each copy of each chunk.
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
    """Keep code that a daemon has imported late out of collections, like that of its start.

    Each collection of all objects stops all threads, for a time that grows with their number.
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
    """The memory that a program holds only because it has started.

    Create it before there are threads: a thread that loads a library changes the mappings.
    """

    def __init__(self) -> None:
        smaps = Path("/proc/self/smaps").read_text().splitlines()
        self._libraries = tuple(unchanged_libraries(smaps))

    def release(self) -> None:
        """Return holes in the heap, and pages of libraries that are unchanged from their files.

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
            begin, end = (int(each, 16) for each in first.split("-"))
            library = rest[0] in ("r--p", "r-xp") and len(rest) > 4 and ".so" in rest[4]
        elif library and first == "Anonymous:" and rest[0] == "0":
            yield begin, end - begin
