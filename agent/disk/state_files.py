"""Writes this host's state files, buffering them while the disk is full or read-only.

Two ways to write a record:

* `keep` records what already happened: a container exited or was removed, an image was
  untagged, an assignment arrived. It never fails for lack of space: the record stays in memory
  and in the run directory (a tmpfs that survives an agent restart), and `run` writes it to disk
  once there is space.
* `write` is for new user requests. It fails on a full disk, because a power cut would lose a
  record that is only in memory.

Records are small files that are always replaced as a whole. Used for container records, the
image catalog and the agent's journal.
"""

import asyncio
import errno
import hashlib
import os
import threading
from collections.abc import Callable, Mapping
from pathlib import Path

import msgspec
import structlog

from agent.disk.tree_removal import remove_tree
from shoal.common.host.damaged_files import DamagedFiles
from shoal.common.linux.checked_reads import parse_checked, read_checked
from shoal.common.linux.listings import matching
from shoal.common.linux.synced_files import remove_file, replace_file

_log = structlog.get_logger(__name__)

_REFUSALS = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EROFS, errno.EIO})
_RETRY_SECONDS = 1.0

Write = Callable[[Path, bytes], None]


class _PendingRecord(msgspec.Struct, frozen=True, kw_only=True):
    """A record that is not on disk yet, as stored in the run directory."""

    file: str
    content: bytes


class StateFiles:
    """Reads and writes state files ("records"); thread-safe.

    `directory` is on a tmpfs and holds the records that are not on disk yet. `damaged` handles
    damaged files; by default, the parent of `directory` is both state and run directory.
    """

    def __init__(self, directory: Path, damaged: DamagedFiles | None = None) -> None:
        self.damaged = damaged or DamagedFiles(directory.parent, directory.parent)
        self._directory = directory
        self._lock = threading.Lock()  # held while a pending record is written or replaced
        self._pending: dict[Path, bytes] = dict(_read_pending(directory))
        self._reason = os.strerror(errno.ENOSPC)
        self._wake: Callable[[], None] = lambda: None

    @property
    def reason(self) -> str:
        """Why records are not on disk yet; empty if all are."""
        return self._reason if self._pending else ""

    def read(self, file: Path) -> bytes:
        """Return a record's latest content, even if unwritten; OSError if missing."""
        pending = self._pending.get(file)
        return file.read_bytes() if pending is None else pending

    def read_checked[T](self, file: Path, parse: Callable[[bytes], T]) -> T:
        """Parse a record's latest content; raises as `checked_reads.read_checked` does."""
        pending = self._pending.get(file)
        if pending is None:
            return read_checked(file, parse)
        return parse_checked(file, pending, parse)

    def write(self, file: Path, content: bytes, write: Write) -> None:
        """Write a record to disk by calling `write`; OSError if the disk refuses."""
        if file not in self._pending:
            write(file, content)
            return
        with self._lock:
            write(file, content)
            self._drop_pending(file)

    def keep(self, file: Path, content: bytes, write: Write) -> None:
        """Write a record using `write`; if the disk is full, queue it for a retry.

        Raises:
            OSError: for other reasons than a full, read-only or failing disk.
        """
        if file not in self._pending:
            try:
                write(file, content)
            except OSError as error:
                if error.errno not in _REFUSALS:
                    raise
            else:
                return
        with self._lock:
            self._write_or_keep_pending(file, content, write)

    def keep_always(self, file: Path, content: bytes, write: Write) -> None:
        """Like `keep`, but retry after any error, such as a lack of file descriptors."""
        try:
            self.keep(file, content, write)
        except OSError:
            with self._lock:
                self._write_or_keep_pending(file, content, write)

    def remove(self, file: Path) -> None:
        """Delete a record. Idempotent."""
        with self._lock:
            self._drop_pending(file)
            remove_file(file)

    async def run(self) -> None:
        """Write pending records to disk as soon as it accepts them, until cancelled."""
        loop = asyncio.get_running_loop()
        has_pending = asyncio.Event()

        def wake() -> None:
            loop.call_soon_threadsafe(has_pending.set)

        self._wake = wake
        while True:
            if not self._pending:
                await has_pending.wait()
            has_pending.clear()
            await asyncio.sleep(_RETRY_SECONDS)
            await asyncio.to_thread(self.flush)

    def flush(self) -> None:
        """Try once to write all pending records to disk."""
        for file in tuple(self._pending):
            with self._lock:
                if (content := self._pending.get(file)) is not None:
                    self._write_or_keep_pending(file, content, replace)

    def _write_or_keep_pending(self, file: Path, content: bytes, write: Write) -> None:
        try:
            write(file, content)
        except FileNotFoundError:
            self._drop_pending(file)  # its directory was removed, and the object with it
        except OSError as error:
            self._keep_pending(file, content, error)
        else:
            self._drop_pending(file)

    def _keep_pending(self, file: Path, content: bytes, error: OSError) -> None:
        if not self._pending:
            _log.error(
                "disk does not accept state files", path=str(file), reason=error.strerror
            )
        changed = self._pending.get(file) != content
        self._pending[file], self._reason = content, os.strerror(error.errno or 0)
        self._wake()
        if changed:
            try:
                self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
                entry = msgspec.json.encode(_PendingRecord(file=str(file), content=content))
                replace(self._pending_path(file), entry)
            except OSError as run_error:  # the record is still in memory
                _log.error("run directory does not accept state files", reason=str(run_error))

    def _drop_pending(self, file: Path) -> None:
        if self._pending.pop(file, None) is None:
            return
        self._pending_path(file).unlink(missing_ok=True)
        if not self._pending:
            _log.info("disk accepts state files again")

    def _pending_path(self, file: Path) -> Path:
        return self._directory / hashlib.sha256(str(file).encode()).hexdigest()[:32]


def replace(file: Path, content: bytes) -> None:
    """Replace a state file, so that a power cut leaves the old content or the new."""
    replace_file(file, content, sync="content")


def empty(directory: Path) -> None:
    """Create a directory, or empty it in place, which works on a full disk."""
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    for entry in tuple(directory.iterdir()):
        if entry.is_dir() and not entry.is_symlink():
            remove_tree(entry)
        else:
            entry.unlink()


def _read_pending(directory: Path) -> Mapping[Path, bytes]:
    """Read the records that an earlier agent could not write to disk."""
    pending_records = {}
    for path in matching(directory, "*") if directory.is_dir() else ():
        if path.suffix:
            path.unlink()  # incomplete; the previous version of the record is still there
            continue
        try:
            pending = msgspec.json.decode(path.read_bytes(), type=_PendingRecord)
        except OSError, msgspec.DecodeError:
            continue
        if Path(pending.file).parent.is_dir():
            pending_records[Path(pending.file)] = pending.content
        else:
            path.unlink(missing_ok=True)
    return pending_records
