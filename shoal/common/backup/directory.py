"""Backup files in a directory; only their owner can read them."""

import asyncio
import os
import stat
import sys
from collections.abc import AsyncGenerator, AsyncIterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO

from shoal.common.aio.uninterrupted import open_in_thread
from shoal.common.linux.synced_files import sync_directory
from shoal.common.random_values import new_hex_id
from shoal.model.errors import FailedPrecondition

PARTIAL = ".partial"
"""The suffix of a file that is being written."""
_CHUNK_BYTES = 1 << 20


class Directory:
    """Implements `Storage`. The directory is created with the first file."""

    def __init__(self, path: Path) -> None:
        self._path = path

    async def write(self, name: str, content: AsyncIterable[bytes]) -> None:
        path = self._path / name
        partial = path.parent / f".{new_hex_id()[:12]}{PARTIAL}"
        with _errors("write", path):
            try:
                with await open_in_thread(lambda: _create(partial, path)) as file:
                    async for chunk in content:
                        await asyncio.to_thread(file.write, chunk)
                    await asyncio.to_thread(_finish, file, partial, path)
            finally:
                await asyncio.to_thread(partial.unlink, missing_ok=True)

    async def read(
        self, name: str, offset: int = 0, length: int | None = None
    ) -> AsyncGenerator[bytes, None]:
        path, left = self._path / name, sys.maxsize if length is None else length
        with _errors("read", path), await open_in_thread(lambda: path.open("rb")) as file:
            if offset:  # a pipe cannot seek
                file.seek(offset)
            while chunk := await asyncio.to_thread(file.read, min(left, _CHUNK_BYTES)):
                left -= len(chunk)
                yield chunk

    async def sizes(self, prefix: str) -> dict[str, int]:
        with _errors("list", self._path / prefix):
            return await asyncio.to_thread(lambda: dict(_sizes(self._path, prefix.rstrip("/"))))

    async def folders(self, folder: str) -> list[str]:
        with _errors("list", self._path / folder):
            return await asyncio.to_thread(_folders, self._path / folder)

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
    _make_directory(partial.parent)
    return os.fdopen(os.open(partial, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb")


def _make_directory(path: Path) -> None:
    """Create a directory and its parents, so that they survive a power cut."""
    if not path.exists():
        _make_directory(path.parent)
        path.mkdir(mode=0o700, exist_ok=True)
        sync_directory(path.parent)


def _sizes(root: Path, name: str) -> Iterator[tuple[str, int]]:
    with suppress(FileNotFoundError):
        status = (root / name).stat()
        if not stat.S_ISDIR(status.st_mode):
            yield name, status.st_size
            return
        for entry in (root / name).iterdir():
            yield from _sizes(root, f"{name}/{entry.name}")


def _folders(path: Path) -> list[str]:
    try:
        return [entry.name for entry in path.iterdir() if entry.is_dir()]
    except FileNotFoundError:
        return []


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
