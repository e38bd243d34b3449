"""Decompresses the archive of a `docker cp`, as a part of `copy_program`."""

import bz2
import gzip
import lzma
import re
import tarfile
import zlib
from collections.abc import Callable, Iterator
from compression import zstd
from typing import Any, Final

from shoal.common.tar.stream import ZSTD, ChunkStream, chunks_of

_HEAD: Final = 10
_OPENERS: Final[dict[bytes, Callable[[Any], Any]]] = {
    rb"\x1f\x8b\x08": gzip.open,
    rb"BZh.1AY&SY": bz2.open,
    rb"\xfd7zXZ|\x5d\0\0\x80": lzma.open,
    ZSTD.pattern: zstd.open,
}


def decompressed(source: ChunkStream) -> ChunkStream:
    """Return the plain archive. Reading it raises `tarfile.ReadError` if it is damaged."""
    for magic, opener in _OPENERS.items():
        if re.match(magic, source.peek(_HEAD)):
            return ChunkStream(_checked(chunks_of(opener(source))))
    return source


def _checked(chunks: Iterator[bytes]) -> Iterator[bytes]:
    try:
        yield from chunks
    except (OSError, EOFError, zlib.error, lzma.LZMAError, zstd.ZstdError) as error:
        raise tarfile.ReadError(str(error)) from error
