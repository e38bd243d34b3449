"""Backup files in a directory; only their owner can read them."""

import asyncio
import os
from collections.abc import AsyncGenerator, AsyncIterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO

from shoal.common.aio.uninterrupted import open_in_thread
from shoal.common.linux.synced_files import sync_directory
from shoal.common.random_values import new_hex_id
from shoal.model.errors import FailedPrecondition

_CHUNK_BYTES = 1 << 20


class Directory:
    """Implements `Storage`. The directory is created with the first file."""

    def __init__(self, path: Path) -> None:
        self._path = path

    async def write(self, name: str, content: AsyncIterable[bytes]) -> None:
        path, partial = self._path / name, self._path / f".{new_hex_id()[:12]}.partial"
        with _errors("write", path):
            try:
                with await open_in_thread(lambda: _create(partial, path)) as file:
                    async for chunk in content:
                        await asyncio.to_thread(file.write, chunk)
                    await asyncio.to_thread(_finish, file, partial, path)
            finally:
                await asyncio.to_thread(partial.unlink, missing_ok=True)

    async def read(self, name: str) -> AsyncGenerator[bytes, None]:
        path = self._path / name
        with _errors("read", path), await open_in_thread(lambda: path.open("rb")) as file:
            while chunk := await asyncio.to_thread(file.read, _CHUNK_BYTES):
                yield chunk

    async def names(self, prefix: str) -> list[str]:
        with _errors("list", self._path):
            found = await asyncio.to_thread(os.listdir, self._path)
        return [name for name in found if name.startswith(prefix)]

    async def delete(self, name: str) -> None:
        with _errors("delete", self._path / name):
            await asyncio.to_thread((self._path / name).unlink, missing_ok=True)


def _create(partial: Path, path: Path) -> BinaryIO:
    if path.is_symlink() or (path.exists() and not path.is_file()):
        raise FailedPrecondition(f"{path} is a directory, link or device: name a regular file")
    partial.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    return os.fdopen(os.open(partial, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb")


def _finish(file: BinaryIO, partial: Path, path: Path) -> None:
    file.flush()
    os.fsync(file.fileno())
    partial.replace(path)
    sync_directory(path.parent)


@contextmanager
def _errors(verb: str, path: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise FailedPrecondition(f"cannot {verb} {path}: {error.strerror}") from error
