"""Decompresses zstd with the `zstd` program, because this Python has no module for it."""

import asyncio
import contextlib
import os
import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from shoal.common.aio.uninterrupted import open_in_thread
from shoal.model.errors import InvalidArgument, Unimplemented

_MAGIC = b"\x28\xb5\x2f\xfd"
_SKIPPABLE_MAGIC = b"\x2a\x4d\x18"  # after one of the bytes 0x50 to 0x5f
_CHUNK = 1 << 18


def is_zstd(head: bytes) -> bool:
    """Whether a stream starts as zstd, possibly with a skippable frame as pzstd writes."""
    is_skippable = head[1:4] == _SKIPPABLE_MAGIC and head[0] >> 4 == 5
    return head.startswith(_MAGIC) or is_skippable


@asynccontextmanager
async def decompressed(file: Path) -> AsyncIterator[int]:
    """Yield a file descriptor to read the decompressed content from.

    Raises:
        InvalidArgument: at the end of the block, if the stream is broken.
    """
    source = await open_in_thread(lambda: file.open("rb"))
    plain, sink = os.pipe()
    try:
        child = await asyncio.create_subprocess_exec(
            *("zstd", "-d", "-c", "-q"),
            stdin=source,
            stdout=sink,
            stderr=asyncio.subprocess.PIPE,
        )
    except FileNotFoundError as error:
        os.close(plain)
        raise Unimplemented(
            "zstd is not installed on this host: apt-get install zstd"
        ) from error
    except BaseException:
        os.close(plain)
        raise
    finally:
        source.close()
        os.close(sink)
    try:
        yield plain
    except BaseException:
        with contextlib.suppress(ProcessLookupError):
            child.kill()
        raise
    finally:
        os.close(plain)
        _, errors = await child.communicate()
    if child.returncode not in (0, -signal.SIGPIPE):  # SIGPIPE: the caller did not read it all
        reason = errors.decode(errors="replace").strip()
        raise InvalidArgument(f"the zstd stream is broken: {reason}")


async def chunks(plain: int) -> AsyncIterator[bytes]:
    """Yield chunks from a file descriptor until EOF."""
    while chunk := await asyncio.to_thread(os.read, plain, _CHUNK):
        yield chunk
