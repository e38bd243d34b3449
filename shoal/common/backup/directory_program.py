"""The blocking calls on a backup directory, and a program that makes them for its parent.

Runs in isolated Python, so it imports only the standard library and two helpers.
"""

import marshal
import os
import stat
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from queue import SimpleQueue
from typing import Any, BinaryIO

from shoal.common.linux.synced_files import sync_directory
from shoal.path_errors import raise_path_errors

LENGTH_BYTES = 4
PROGRESS = 0
"""The number of a message that answers no request, but shows that the directory responds."""
_THREADS = 4
_FILES_PER_PROGRESS = 50
_sending = threading.Lock()


class DirectoryFiles:
    """Each method is one call. The caller chooses a number for each file that it opens."""

    def __init__(self, progress: Callable[[], None] = lambda: None) -> None:
        self._progress = progress
        self._open: dict[int, BinaryIO] = {}
        self._unfinished: dict[int, Path] = {}

    def create(self, handle: int, partial: str, target: str) -> bool:
        """Open `partial` for writing; return False if it may not replace `target`."""
        path = Path(target)
        if path.is_symlink() or (path.exists() and not path.is_file()):
            return False
        _make_directory(path.parent)
        descriptor = os.open(partial, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        self._open[handle] = os.fdopen(descriptor, "wb")
        self._unfinished[handle] = Path(partial)
        return True

    def write(self, handle: int, chunk: bytes) -> None:
        self._open[handle].write(chunk)

    def room(self, handle: int) -> tuple[int, int]:
        """Return the free and total bytes of a file's disk; zeros if a share does not say."""
        try:
            found = os.fstatvfs(self._open[handle].fileno())
        except OSError:
            return 0, 0
        return found.f_bavail * found.f_frsize, found.f_blocks * found.f_frsize

    def finish(self, handle: int, target: str) -> None:
        with self._open.pop(handle) as file:
            file.flush()
            os.fsync(file.fileno())
        self._unfinished[handle].replace(target)
        del self._unfinished[handle]
        sync_directory(Path(target).parent)

    def open(self, handle: int, path: str, offset: int) -> None:
        file = self._open[handle] = Path(path).open("rb")  # noqa: SIM115 - until `close`
        if offset:  # a pipe cannot seek
            file.seek(offset)

    def read(self, handle: int, size: int) -> bytes:
        return self._open[handle].read(size)

    def close(self, handle: int) -> None:
        """Close a file, and delete it if it is unfinished. Idempotent."""
        try:
            if (file := self._open.pop(handle, None)) is not None:
                file.close()
        finally:
            if (partial := self._unfinished.pop(handle, None)) is not None:
                partial.unlink(missing_ok=True)

    def close_all(self) -> None:
        for handle in {*self._open, *self._unfinished}:
            with suppress(OSError):  # its caller has failed already
                self.close(handle)

    def sizes(self, root: str, name: str) -> dict[str, int]:
        found: dict[str, int] = {}
        for file, size in _sizes(Path(root), name, self._progress):
            found[file] = size
            if len(found) % _FILES_PER_PROGRESS == 0:
                self._progress()
        return found

    def folders(self, path: str) -> list[str]:
        try:
            return [entry.name for entry in Path(path).iterdir() if entry.is_dir()]
        except FileNotFoundError:
            return []

    def names(self, path: str) -> list[str]:
        return os.listdir(path)

    def delete(self, path: str) -> None:
        Path(path).unlink(missing_ok=True)


def _make_directory(path: Path) -> None:
    """Create a directory and its parents, so that they survive a power cut."""
    if not path.exists():
        _make_directory(path.parent)
        path.mkdir(mode=0o700, exist_ok=True)
        sync_directory(path.parent)


def _sizes(root: Path, name: str, progress: Callable[[], None]) -> Iterator[tuple[str, int]]:
    with suppress(FileNotFoundError):
        status = (root / name).stat()
        if not stat.S_ISDIR(status.st_mode):
            yield name, status.st_size
            return
        progress()
        for entry in (root / name).iterdir():
            yield from _sizes(root, f"{name}/{entry.name}", progress)


def encode(message: tuple[Any, ...]) -> bytes:
    """Frame `(number, method, arguments)`, or the reply `(number, result, error)`."""
    data = marshal.dumps(message)
    return len(data).to_bytes(LENGTH_BYTES) + data


def decode(data: bytes | bytearray) -> Any:
    return marshal.loads(data)  # noqa: S302 - between two processes of the same code


def _send(*message: object) -> None:
    data = memoryview(encode(message))
    with _sending, suppress(BrokenPipeError):  # the parent has ended
        while data:
            data = data[os.write(sys.stdout.fileno(), data) :]


def _serve(files: DirectoryFiles, requests: SimpleQueue[Any]) -> None:
    for number, method, arguments in iter(requests.get, None):
        try:
            _send(number, getattr(files, method)(*arguments), None)
        except OSError as error:
            _send(number, None, (error.errno, error.strerror))
        except (KeyError, ValueError) as error:  # such as a file that was closed meanwhile
            _send(number, None, (None, repr(error)))


def main() -> None:
    """Serve until the input ends. Then delete the unfinished files."""
    files, requests = DirectoryFiles(lambda: _send(PROGRESS, None, None)), SimpleQueue[Any]()
    threads = [threading.Thread(target=_serve, args=(files, requests)) for _ in range(_THREADS)]
    for thread in threads:
        thread.start()
    with suppress(EOFError):  # the parent has ended in the middle of a request
        while length := int.from_bytes(sys.stdin.buffer.read(LENGTH_BYTES)):
            requests.put(decode(sys.stdin.buffer.read(length)))
    for _ in threads:
        requests.put(None)
    for thread in threads:
        thread.join()
    files.close_all()


if __name__ == "__main__":
    raise_path_errors()
    main()
