"""Makes consistent copies of the SQLite databases in a volume that is in use."""

import asyncio
import json
import os
import re
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from subprocess import DEVNULL, PIPE

import msgspec

from agent.backups.files.volume_walk import Visit
from shoal.common.aio.child_processes import child_process, isolated_python
from shoal.common.aio.copy_watch import in_watched_thread
from shoal.common.backup.restic import literal_pattern
from shoal.common.error_text import printable
from shoal.common.linux.background_work import OUT_OF_MEMORY, Rank, ranked_program
from shoal.model.errors import FailedPrecondition

_PROGRAM = Path(__file__).with_name("sqlite_program.py")
_JOURNALS = ("-wal", "-shm", "-journal")
_SMALLEST_PAGE = 512

Walk = Callable[[Visit], Awaitable[None]]
FileMounts = Mapping[str, tuple[str, str] | None]
"""For each path of a volume that is mounted by itself: the container's root and the path in it.

None if what lies beside it cannot be read there.
"""


class SqliteCopies(msgspec.Struct, frozen=True):
    """The copies in `directory`; `excludes` is a restic exclude file for their journals.

    `paths`: the databases and journals in the volume that the copies stand for.
    """

    directory: Path
    excludes: Path
    warnings: tuple[str, ...]
    paths: frozenset[str] = frozenset()


async def copy_databases(
    volume: Path,
    directory: Path,
    walk: Walk,
    mounts: FileMounts | None = None,
) -> SqliteCopies:
    """Copy a volume's databases into an empty directory. `walk` visits the volume's files."""
    if await _list_candidates(directory / "candidates", walk):
        warnings = await _copy_candidates(volume, directory, mounts)
    else:
        warnings = ()
        await asyncio.to_thread((directory / "copies.json").write_text, "{}")
    excludes = await in_watched_thread(_write_excludes, volume, directory)
    paths = await in_watched_thread(_replaced_paths, directory)
    return SqliteCopies(directory, excludes, warnings, paths)


async def _copy_candidates(
    volume: Path, directory: Path, mounts: FileMounts | None
) -> tuple[str, ...]:
    """Return the warnings."""
    command = (
        *isolated_python(_PROGRAM),
        str(volume),
        str(directory),
        json.dumps(mounts or {}),
    )
    async with (
        ranked_program(Rank.URGENT) as ranked,  # it holds the databases' read locks
        child_process(
            *ranked.launcher, *command, stdin=DEVNULL, stdout=PIPE, stderr=PIPE
        ) as process,
    ):
        skipped, errors = await process.communicate()
        if process.returncode and ranked.ran_out_of_memory():
            raise FailedPrecondition(f"the copy of a SQLite database failed: {OUT_OF_MEMORY}")
    if process.returncode:
        reason = printable(errors.decode(errors="replace"))
        raise FailedPrecondition(reason or "the copy of a SQLite database was killed")
    return tuple(printable(_warning(*json.loads(line))) for line in skipped.splitlines())


async def _list_candidates(file: Path, walk: Walk) -> bool:
    """Return whether there are any. The size of a database is a multiple of a page."""
    with await asyncio.to_thread(file.open, "w", encoding="ascii") as lines:

        def note(path: str, status: os.stat_result) -> None:
            if status.st_size and not status.st_size % _SMALLEST_PAGE:
                lines.write(f"{os.fsencode(path).hex()}\n")

        await walk(note)
        return lines.tell() > 0


def _replaced_paths(directory: Path) -> frozenset[str]:
    paths = json.loads((directory / "copies.json").read_bytes()).values()
    return frozenset(f"{path}{suffix}" for path in paths for suffix in ("", *_JOURNALS))


def _warning(path: str, reason: str | None) -> str:
    if reason is None:
        return (
            f"the copy of the SQLite database {path} lacks the commits in its write-ahead log"
            " (WAL), which is outside the volume: mount the database's directory, not the file"
        )
    return (
        f"the SQLite database {path} was saved as a plain file, which may be inconsistent:"
        f" {reason}"
    )


def _write_excludes(volume: Path, directory: Path) -> Path:
    """Leave out the journals: applied to a copy, they would corrupt it."""
    paths = json.loads((directory / "copies.json").read_bytes()).values()
    lines = (_pattern(f"{volume}/{path}{suffix}") for path in paths for suffix in _JOURNALS)
    file = directory / "excludes"
    file.write_bytes(os.fsencode("".join(f"{line}\n" for line in lines)))
    return file


def _pattern(path: str) -> str:
    """Return a line of an exclude file that matches this path; it cannot hold a line break."""
    return re.sub(r"[\r\n]", "?", literal_pattern(path)).replace("$", "$$")
