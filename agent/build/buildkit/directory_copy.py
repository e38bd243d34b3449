"""Brings the copy of a client's directory up to date: only changed files travel.

The client's list is not trusted; `file_lists.check_tree` makes its paths safe to write. That
relies on the copy being as its last list says, so nothing else writes there, and a copy whose
update has failed must not be used again.
"""

import asyncio
import os
from collections.abc import Callable, Sequence
from pathlib import Path

from agent.build.buildkit.file_lists import SECOND, ListedFile, check_tree, unchanged_paths
from agent.build.buildkit.file_sync import Chunks, FileTransfer
from agent.disk import state_files
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.model.build_protocol import CAPABILITY
from shoal.model.errors import FailedPrecondition, InvalidArgument
from shoal.model.formats import go_file_mode

_MAX_SIZE = 64 << 30


async def update_copy(
    root: Path,
    before: Sequence[ListedFile],
    now: Sequence[ListedFile],
    transfer: FileTransfer,
    on_received: Callable[[int], None] = lambda _: None,
) -> None:
    """Change a directory that has the files `before`; without any, it is emptied or made.

    Raises:
        ClusterError: the list is invalid, or a file cannot be received or written.
    """
    try:
        new = await uninterrupted(asyncio.to_thread(_change_entries, root, before, now))
        wanted = {n: each for n, each in new.items() if each.is_regular and each.size}
        total = 0
        async for chunks in transfer.read_contents(wanted):
            size = sum(len(data) for _, data in chunks)
            total += size
            _check_size(total)  # files may be larger than listed
            await uninterrupted(asyncio.to_thread(_append, root, chunks))
            on_received(size)
        touched = [each for n, each in enumerate(now) if n in new or each.is_directory]
        await uninterrupted(asyncio.to_thread(_set_attributes, root, touched))
    except OSError as error:
        raise FailedPrecondition(f"the client's files cannot be stored: {error}") from error


def _change_entries(
    root: Path, before: Sequence[ListedFile], now: Sequence[ListedFile]
) -> dict[int, ListedFile]:
    """Remove what has changed, and create it without content. Return that by its numbers."""
    check_tree(now)
    _check_size(sum(each.size for each in now if each.is_regular))
    if not before:
        state_files.empty(root)
    kept = unchanged_paths(before, now)
    for each in reversed(before):
        if each.path not in kept and _is_copied(each):
            (os.rmdir if each.is_directory else os.unlink)(f"{root}/{each.path}")
    new = {n: each for n, each in enumerate(now) if each.path not in kept and _is_copied(each)}
    for each in new.values():
        _create(root, each)
    return new


def _check_size(size: int) -> None:
    if size > _MAX_SIZE:
        raise InvalidArgument(f"the build context is larger than {_MAX_SIZE >> 30} GiB")


def _is_copied(file: ListedFile) -> bool:
    return not file.mode & go_file_mode.SOCKET  # a socket is useless in an image


def _create(root: Path, file: ListedFile) -> None:
    path = f"{root}/{file.path}"
    if file.is_directory:
        os.mkdir(path)
    elif file.mode & go_file_mode.SYMLINK:
        os.symlink(file.link, path)
    elif file.mode & go_file_mode.FIFO:
        os.mkfifo(path)
    elif file.is_hard_link:
        os.link(f"{root}/{file.link}", path)
    else:
        os.close(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600))


def _append(root: Path, chunks: Chunks) -> None:
    for file, data in chunks:
        with open(f"{root}/{file.path}", "ab") as target:
            target.write(data)


def _set_attributes(root: Path, files: Sequence[ListedFile]) -> None:
    for each in files:
        path = f"{root}/{each.path}"
        os.lchown(path, each.uid, each.gid)
        if not each.mode & go_file_mode.SYMLINK:
            os.chmod(path, go_file_mode.to_permissions(each.mode))
        if each.capability and not (each.is_directory or each.mode & go_file_mode.SYMLINK):
            os.setxattr(path, CAPABILITY, each.capability)  # after chown, which clears it
        seconds = each.modified // SECOND  # layers have no finer times
        os.utime(path, (seconds, seconds), follow_symlinks=False)
