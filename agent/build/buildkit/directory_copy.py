"""Updates the copy of a client's directory, transferring only changed files.

The client's list is not trusted; `file_lists.check_tree` makes its paths safe to write. That
relies on the copy matching its last list, so nothing else may write there, and a copy whose
update failed must not be used again.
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
    """Update a directory from `before` to `now`.

    If `before` is empty, the directory is emptied or created first.

    Raises:
        ClusterError: the list is invalid, or a file cannot be received or written.
    """
    try:
        new = await uninterrupted(asyncio.to_thread(_change_entries, root, before, now))
        wanted = {n: file for n, file in new.items() if file.is_regular and file.size}
        total = 0
        async for chunks in transfer.read_contents(wanted):
            size = sum(len(data) for _, data in chunks)
            total += size
            _check_size(total)  # files may be larger than listed
            await uninterrupted(asyncio.to_thread(_append, root, chunks))
            on_received(size)
        touched = [file for n, file in enumerate(now) if n in new or file.is_directory]
        await uninterrupted(asyncio.to_thread(_set_attributes, root, touched))
    except OSError as error:
        raise FailedPrecondition(f"the client's files cannot be stored: {error}") from error


def _change_entries(
    root: Path, before: Sequence[ListedFile], now: Sequence[ListedFile]
) -> dict[int, ListedFile]:
    """Recreate changed entries without content; return them by list index."""
    check_tree(now)
    _check_size(sum(file.size for file in now if file.is_regular))
    if not before:
        state_files.empty(root)
    kept = unchanged_paths(before, now)
    for each in reversed(before):
        if each.path not in kept and _is_copied(each):
            (os.rmdir if each.is_directory else os.unlink)(f"{root}/{each.path}")
    new = {n: file for n, file in enumerate(now) if file.path not in kept and _is_copied(file)}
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
        target = os.open(f"{root}/{file.path}", os.O_WRONLY | os.O_APPEND)
        try:
            written = 0
            while written < len(data):
                written += os.write(target, data[written:])
        finally:
            os.close(target)


def _set_attributes(root: Path, files: Sequence[ListedFile]) -> None:
    for file in files:
        path = f"{root}/{file.path}"
        os.lchown(path, file.uid, file.gid)
        if not file.mode & go_file_mode.SYMLINK:
            os.chmod(path, go_file_mode.to_permissions(file.mode))
        if file.capability and not (file.is_directory or file.mode & go_file_mode.SYMLINK):
            os.setxattr(path, CAPABILITY, file.capability)  # after chown, which clears it
        seconds = file.modified // SECOND  # layers have one-second resolution
        os.utime(path, (seconds, seconds), follow_symlinks=False)
