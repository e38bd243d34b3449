"""The problems of this host, as one file each in `<run>/problems`. Blocking, on a tmpfs.

Any daemon reports them. The agent sends them to the managers with its usage, and `shoal doctor`
reads them, also while no daemon runs. They survive a crash of their reporter but not a reboot,
and a full or read-only disk does not affect them. If the run directory itself is full, a
problem takes the place of a file that was reserved for that.
"""

import errno
import hashlib
import os
import threading
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

import msgspec
import structlog
from msgspec.structs import replace

from shoal.common.clock import SystemClock
from shoal.common.linux.synced_files import replace_file, staged_file
from shoal.model.api.host_problems import OF_DISK, HostProblem

_log = structlog.get_logger(__name__)

_RESERVED_FILES, _RESERVED_BYTES = 16, 4096
_ONLY_FOR_DISKS = 4
"""A full run directory causes many problems. They must leave room for its own."""


class HostProblems:
    """Reports, ends and lists the problems of the host with the run directory `run`.

    Each ID must have only one reporting process. Thread-safe.
    """

    def __init__(self, run: Path | str) -> None:
        self.run = Path(run)
        self._directory = self.run / "problems"
        self._lock = threading.Lock()

    def report(self, problem: HostProblem) -> None:
        """Add or update a problem, and log it if it is new. It keeps its first `since`."""
        file = self._file(problem.id)
        with self._lock:
            known = _read(file)
            since = known.since if known else problem.since or SystemClock().now()
            problem = replace(problem, since=since)
            if problem == known:
                return
            try:
                self._write(file, problem)
            except OSError as error:
                _log.error("cannot record a problem", id=problem.id, reason=str(error))
        if known is None:  # last, because the log may be on a disk that blocks
            _log.error("problem", id=problem.id, title=problem.title, reason=problem.reason)

    def _write(self, file: Path, problem: HostProblem) -> None:
        self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        content = msgspec.json.encode(problem)
        try:
            replace_file(file, content, sync="none")
        except OSError as error:
            if error.errno != errno.ENOSPC or not self._stage_reserved(file, problem.id):
                raise
            replace_file(file, content, sync="none")

    def _stage_reserved(self, file: Path, problem_id: str) -> bool:
        """Give the next write of `file` a reserved inode and block, if one is left."""
        first = 0 if problem_id.startswith(OF_DISK) else _ONLY_FOR_DISKS
        for reserved in self._reserved()[first:]:
            with suppress(FileNotFoundError):  # it is used up, maybe by another process
                reserved.rename(staged_file(file))
                return True
        return False

    def reserve_room(self) -> None:
        """Create the missing files that let problems be reported in a full run directory."""
        try:
            self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            for file in self._reserved():
                if not file.exists():
                    replace_file(file, bytes(_RESERVED_BYTES), sync="none")
        except OSError as error:
            _log.warning("cannot reserve room for problems", reason=str(error))

    def _reserved(self) -> list[Path]:
        return [self._directory / f"reserved-{number}" for number in range(_RESERVED_FILES)]

    def end(self, problem_id: str) -> None:
        """Remove a problem. Idempotent."""
        try:
            self._file(problem_id).unlink()
        except FileNotFoundError:
            return
        _log.info("problem ended", id=problem_id)

    def report_all(self, prefix: str, problems: Iterable[HostProblem]) -> None:
        """Report these problems, and end the others whose ID starts with `prefix`."""
        current = {problem.id: problem for problem in problems}
        for problem in current.values():
            self.report(problem)
        for problem in self.all():
            if problem.id.startswith(prefix) and problem.id not in current:
                self.end(problem.id)

    def all(self) -> tuple[HostProblem, ...]:
        """Return the problems, ordered by ID."""
        try:
            names = os.listdir(self._directory)  # much cheaper than `glob`, and called often
        except FileNotFoundError, NotADirectoryError, PermissionError:
            return ()
        files = (self._directory / name for name in names if name.endswith(".json"))
        found = filter(None, map(_read, files))
        return tuple(sorted(found, key=lambda problem: problem.id))

    def _file(self, problem_id: str) -> Path:
        digest = hashlib.sha256(problem_id.encode(errors="surrogateescape")).hexdigest()
        return self._directory / f"{digest[:32]}.json"


def _read(file: Path) -> HostProblem | None:
    try:
        return msgspec.json.decode(file.read_bytes(), type=HostProblem)
    except FileNotFoundError:
        return None
    except (OSError, msgspec.DecodeError) as error:
        _log.warning("cannot read a recorded problem", path=str(file), reason=str(error))
        return None
