"""Saves a volume's files or a dump as a restic snapshot, and restores the files."""

import asyncio
from collections.abc import AsyncIterable, AsyncIterator, Callable, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from pathlib import Path

import msgspec

from agent.backups.files.holes import punch_holes
from agent.backups.files.link_targets import mend_links
from agent.backups.files.listing import ListedFile
from agent.backups.files.read_errors import ReadErrors
from agent.backups.files.sparse_restore import largest_files, restore_sparsely
from agent.backups.files.sqlite_copies import SqliteCopies
from agent.disk.xfs_attributes import ACL_ALIASES
from shoal.common.aio.child_processes import isolated_python
from shoal.common.aio.copy_watch import begin_counting, in_watched_thread
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.backup.restic import (
    Restic,
    ResticError,
    latest_other_files,
    literal_pattern,
    tag_arguments,
)
from shoal.common.error_text import printable
from shoal.common.line_buffer import LineBuffer
from shoal.common.linux.disk_space import room_of
from shoal.model.backups.volume_jobs import IncompleteSnapshot
from shoal.model.errors import FailedPrecondition
from shoal.model.formats.wording import first_names
from shoal.model.volumes.snapshot_content import FILES_DIRECTORY, SnapshotContent

_VIEW = Path(__file__).with_name("view_program.py")
_SOME_UNREAD = 3


class Summary(msgspec.Struct, frozen=True):
    """The last message of `restic backup --json`."""

    snapshot_id: str
    total_bytes_processed: int
    data_added: int


class _Status(msgspec.Struct, frozen=True):
    """A message of `restic backup --json` about its progress. The total grows with its scan."""

    bytes_done: int
    total_bytes: int = 0


async def save_files(
    restic: Restic,
    volume: Path,
    tags: Mapping[str, str],
    copies: SqliteCopies | None = None,
    excluded: Sequence[str] = (),
    at: datetime | None = None,
    view: Sequence[str] = (),
) -> Summary:
    """Save a volume's directory, whose files may change or vanish meanwhile. `at` is in UTC.

    A `view` from `view_of` replaces the default one, so it must show the `copies`.
    """
    arguments = ["backup", "--json", *tag_arguments(tags), volume.name]
    arguments += (f"--exclude={pattern}" for pattern in excluded)
    if at is not None:
        arguments.append(f"--time={at:%Y-%m-%d %H:%M:%S}")
    if copies is not None:
        arguments.append(f"--exclude-file={copies.excludes}")
    view = view or view_of(volume, "ro", copies.directory if copies is not None else None)
    found: list[Summary] = []
    errors = ReadErrors(volume)
    try:
        async with restic.output(
            *arguments, cwd=volume.parent, wrapper=view, on_error_line=errors.examine
        ) as output:
            await _read_summary(output, found)
    except ResticError as error:
        if error.status != _SOME_UNREAD or not found or not errors.count:
            raise
        if errors.unread:
            raise IncompleteSnapshot(
                f"snapshot {found[0].snapshot_id[:8]} lacks files that cannot be read, such as"
                f" {printable(errors.unread)}: check the node's disk",
                found[0].snapshot_id,
            ) from error
    return _only(found)


async def save_dump(
    restic: Restic, name: str, dump: AsyncIterable[bytes], tags: Mapping[str, str]
) -> Summary:
    """Save a stream as the file `name`. If the stream raises, there is no snapshot."""
    arguments = ("backup", "--json", "--stdin", f"--stdin-filename=/{name}")
    found: list[Summary] = []
    async with restic.output(*arguments, *tag_arguments(tags), stdin=dump) as output:
        await _read_summary(output, found)
    return _only(found)


async def content_of(restic: Restic, snapshot: str) -> SnapshotContent:
    """Read a snapshot's tags."""
    # Not `restic cat snapshot`: in 0.19, it garbles each `%` of the tags.
    found = await restic.snapshots(snapshot)
    if not found:
        raise FailedPrecondition(
            f"cannot read snapshot {snapshot[:8]}: it is missing or damaged. Choose another"
            " backup"
        )
    return SnapshotContent.of(found[0].tags)


async def with_latest_other_files(
    restic: Restic, snapshot: str, content: SnapshotContent
) -> SnapshotContent:
    """Prefer the other files that were read after a dump to those that its tags name."""
    snapshots = await restic.snapshots() if content.other_files else ()
    latest = latest_other_files(snapshot, content, snapshots)
    return msgspec.structs.replace(content, other_files=latest)


async def restore_files(
    restic: Restic,
    snapshot: str,
    directory: Path,
    *,
    only: Sequence[str] = (),
    size: int | None = None,
    warn: Callable[[str], None] | None = None,
) -> Path:
    """Restore a snapshot into an empty directory; return the volume's directory in it.

    `size` is that of the snapshot, if it is known. `warn` is told of links that stay broken.
    """
    flags = await restic.run("restore", "--help")
    can_skip_zeros = b"--sparse" in flags  # since 0.15
    arguments = ("restore", f"--target={directory}", *["--sparse"] * can_skip_zeros)
    arguments += tuple(f"--include={pattern}" for pattern in only)
    if b"--exclude-xattr" in flags:  # restic 0.18 removes the attributes that a snapshot lacks
        arguments += tuple(f"--exclude-xattr={name}" for name in ACL_ALIASES)
    large: list[ListedFile] = []
    if not can_skip_zeros and not only:
        room = (await asyncio.to_thread(room_of, directory)).usable
        large = await largest_files(restic, snapshot, size, room)
        arguments += tuple(f"--exclude={literal_pattern(file.path)}" for file in large)
    async with restic.output(
        *arguments, "--", snapshot, wrapper=view_of(directory, "restore")
    ) as lines:
        async for _ in lines:
            continue
    restored = directory / FILES_DIRECTORY
    if restored.is_symlink() or not restored.is_dir():
        raise FailedPrecondition(f"snapshot {snapshot[:8]} does not have a volume's files")
    if not can_skip_zeros:
        await uninterrupted(in_watched_thread(punch_holes, restored))
        await restore_sparsely(restic, snapshot, large, directory)
    broken = await uninterrupted(in_watched_thread(mend_links, restored))
    if broken and warn is not None:
        warn(
            "restic before 0.16.1 cannot store the target of a symbolic link if it is not"
            f" UTF-8. Create these links again: {printable(first_names(broken, 10))}"
        )
    return restored


def view_of(
    directory: Path,
    mode: str,
    copies: Path | None = None,
    instant: Path | None = None,
    left_out: Sequence[str] = (),
) -> Sequence[str]:
    """Return the words before a command that is to run in a view; see `view_program`."""
    return (
        *isolated_python(_VIEW),
        mode,
        str(directory),
        str(copies or "-"),
        str(instant or "-"),
        *(f"--without={path}" for path in left_out),
    )


async def _read_summary(output: AsyncIterator[bytes], found: list[Summary]) -> None:
    """Add the summary to `found`, where it stays if restic then reports an error."""
    buffer = LineBuffer()
    meter = begin_counting()
    async for chunk in output:
        for line in buffer.feed(chunk):
            message = line[line.find(b"{") :]
            with suppress(msgspec.MsgspecError):  # another kind of message
                status = msgspec.json.decode(message, type=_Status)
                meter.advance_to(status.bytes_done)
                meter.total = status.total_bytes or None
            with suppress(msgspec.MsgspecError):
                found.append(msgspec.json.decode(message, type=Summary))


def _only(found: Sequence[Summary]) -> Summary:
    if len(found) != 1:
        raise FailedPrecondition("restic did not report the snapshot that it saved")
    return found[0]
