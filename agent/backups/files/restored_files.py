"""Samples a large snapshot for a restore test, and checks the restored files."""

import random
import re
from pathlib import Path, PurePosixPath
from subprocess import DEVNULL, PIPE

import msgspec

from agent.backups.databases.detection import DATABASES, matches
from agent.backups.databases.own_files import REDIS_FILES
from agent.backups.files import snapshots
from agent.backups.files.listing import ListedFile, listed_files
from shoal.common.aio.child_processes import child_process, isolated_python
from shoal.common.backup.restic import Restic, literal_pattern
from shoal.common.error_text import printable
from shoal.common.linux.background_work import OUT_OF_MEMORY, Rank, ranked_program
from shoal.model.errors import FailedPrecondition, Unavailable
from shoal.model.formats.wording import counted

SAMPLED_ABOVE = 1 << 30
SAMPLE_BYTES = 256 << 20
_SAMPLE_FILES = 200
_PROGRAM = Path(__file__).with_name("integrity_program.py")
_SQLITE = re.compile(r".*\.(db|sqlite)3?(-wal|-journal)?")
_MARKERS = {marker for database in DATABASES.values() for marker in database.markers}
_MARKER_DEPTH = 4
"""As deep as `data_directories` searches."""


class Sample(msgspec.Struct, frozen=True):
    """Some of a snapshot's `total` files. Of `too_large`, only the beginning is read."""

    files: tuple[ListedFile, ...]
    total: int
    too_large: str = ""

    @property
    def size(self) -> int:
        return sum(file.size for file in self.files)


class _Found(msgspec.Struct, frozen=True):
    files: int
    databases: int
    unchecked: int
    damage: str


async def choose_sample(restic: Restic, snapshot: str, rng: random.Random) -> Sample | None:
    """Return random files, and those named like SQLite's; None if a server needs them all."""
    databases: list[ListedFile] = []
    drawn: list[ListedFile] = []
    total, too_large = 0, ""
    async with listed_files(restic, snapshot) as files:
        async for file in files:
            path = PurePosixPath(file.path)
            if _is_of_server(path.parts[2:]):  # after `/` and the volume's directory
                return None
            total += 1
            if not file.has_exact_path:
                continue
            if _SQLITE.fullmatch(path.name) and len(databases) < _SAMPLE_FILES:
                databases.append(file)
            elif file.size > SAMPLE_BYTES:
                too_large = too_large or file.path
            elif len(drawn) < _SAMPLE_FILES:
                drawn.append(file)
            elif (place := rng.randrange(total)) < _SAMPLE_FILES:
                drawn[place] = file
    rng.shuffle(drawn)
    while sum(file.size for file in drawn) > SAMPLE_BYTES:
        drawn.pop()
    return Sample((*databases, *drawn), total, too_large)


def _is_of_server(parts: tuple[str, ...]) -> bool:
    if not 0 < len(parts) <= _MARKER_DEPTH:
        return False
    return parts[-1] in _MARKERS or matches(parts[0], REDIS_FILES)


async def restore_sample(restic: Restic, snapshot: str, sample: Sample, directory: Path) -> str:
    """Restore and check a sample in an empty directory; return what was checked."""
    checked = [f"a sample of {counted(sample.total, 'file')}"]
    if sample.files:
        patterns = [literal_pattern(file.path) for file in sample.files]
        files = await snapshots.restore_files(restic, snapshot, directory, only=patterns)
        checked.append(await check_files(files, at_least=len(patterns)))
    if sample.too_large:
        async with restic.output("dump", "--", snapshot, sample.too_large) as output:
            size = 0
            while size < SAMPLE_BYTES and (chunk := await anext(output, b"")):
                size += len(chunk)
        checked.append("the beginning of a large file")
    if len(checked) == 1:
        raise Unavailable("restic cannot select any of the files by its name")
    return f"{checked[0]}: {', '.join(checked[1:])}"


async def check_files(files: Path, at_least: int = 0) -> str:
    """Check the SQLite databases among restored files; return what was checked."""
    command = (*isolated_python(_PROGRAM), str(files))
    async with (
        ranked_program(Rank.BACKGROUND) as ranked,
        child_process(
            *ranked.launcher, *command, stdin=DEVNULL, stdout=PIPE, stderr=PIPE
        ) as process,
    ):
        output, errors = await process.communicate()
        if process.returncode and ranked.ran_out_of_memory():
            raise Unavailable(f"the check of the restored files failed: {OUT_OF_MEMORY}")
    if process.returncode:
        reason = printable(errors.decode(errors="replace"))
        raise Unavailable(reason or "the check of the restored files was killed")
    found = msgspec.json.decode(output, type=_Found)
    if found.damage:
        raise FailedPrecondition(printable(" ".join(found.damage.split())))
    if found.files < at_least:
        raise FailedPrecondition(f"restic restored {found.files} of {at_least} files")
    parts = [counted(found.files, "file")]
    if intact := found.databases - found.unchecked:
        parts.append(counted(intact, "intact SQLite database"))
    if found.unchecked:
        parts.append(f"{counted(found.unchecked, 'SQLite database')} that Shoal cannot check")
    return ", ".join(parts)
