"""Updates the copy of a client's directory and its digests, transferring only changed files.

The client's list is not trusted; `file_lists.check_tree` makes its paths safe to write. That
relies on the copy matching its last list, so nothing else may write there, and a copy whose
update failed must not be used again. A changed file is replaced, never written to.
"""

import asyncio
import os
import stat
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from pathlib import Path

from agent.build.builder.sources.files import read_file
from agent.build.builder.sources.known_files import ContextDigests
from agent.build.builder.sources.source_reader import Origin
from agent.build.buildkit.file_lists import SECOND, changed_paths, check_tree
from agent.build.buildkit.file_sync import Chunk, FileTransfer
from agent.disk import state_files
from agent.disk.tree_removal import remove_path
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.model.dockerfile.build_protocol import CAPABILITY, ListedFile
from shoal.model.errors import FailedPrecondition, InvalidArgument
from shoal.model.formats import go_file_mode

_MAX_SIZE = 64 << 30
_NEW, _BEGUN = os.O_CREAT | os.O_EXCL, os.O_APPEND


async def update_copy(
    root: Path,
    before: Sequence[ListedFile],
    now: Sequence[ListedFile],
    transfer: FileTransfer,
    on_received: Callable[[int], None] = lambda _: None,
) -> None:
    """Update a directory from `before` to `now`. The digests are in a file beside it.

    If `before` is empty, the directory is emptied or created first.

    Raises:
        ClusterError: the list is invalid, or a file cannot be received or written.
    """
    try:
        update = await uninterrupted(asyncio.to_thread(_Update, root, before, now))
        total = 0
        async for chunks in transfer.read_contents(update.wanted):
            size = sum(len(chunk.data) for chunk in chunks)
            total += size
            _check_size(total)  # files may be larger than listed
            await uninterrupted(asyncio.to_thread(update.write, chunks))
            on_received(size)
        await uninterrupted(asyncio.to_thread(update.finish))
    except OSError as error:
        raise FailedPrecondition(f"the client's files cannot be stored: {error}") from error


def origin_of(root: Path) -> Origin:
    """Return a copy that is up to date as the origin of sources."""
    return Origin(root=root, load_known=partial(ContextDigests, _digests_file(root)))


def _digests_file(root: Path) -> Path:
    return root.with_name(f"{root.name}.digests")


class _Update:
    """Starts by removing what has changed, and creating what needs no content. Blocking.

    Attributes:
        wanted: the files whose content is needed, by list index.
    """

    def __init__(
        self, root: Path, before: Sequence[ListedFile], now: Sequence[ListedFile]
    ) -> None:
        check_tree(now)
        _check_size(sum(file.size for file in now if file.is_regular))
        if not before:
            state_files.empty(root)
            remove_path(_digests_file(root))
        self._root = str(root)
        self._digests = ContextDigests(_digests_file(root))
        self._begun: set[str] = set()
        changed = changed_paths(before, now)
        old = [file for file in before if file.path in changed and _is_copied(file)]
        new = {n: f for n, f in enumerate(now) if f.path in changed and _is_copied(f)}
        staying = _directories_of(old) & _directories_of(new.values())
        touched = changed | {path.rpartition("/")[0] for path in changed}
        self.wanted = {n: file for n, file in new.items() if file.is_regular and file.size}
        self._links = [file for file in new.values() if file.is_hard_link]
        self._directories = [file for file in now if file.path in touched and file.is_directory]
        for file in reversed(old):
            if file.path not in staying:
                (os.rmdir if file.is_directory else os.unlink)(f"{self._root}/{file.path}")
                self._digests.forget(*_split(file.path))
        for number, file in new.items():
            if not (number in self.wanted or file.is_hard_link or file.path in staying):
                self._create(file)

    def _create(self, file: ListedFile) -> None:
        path = f"{self._root}/{file.path}"
        if file.is_directory:
            os.mkdir(path)
        elif file.is_regular:
            self.write([Chunk(file, b"", is_last=True)])
        else:
            if file.mode & go_file_mode.SYMLINK:
                os.symlink(file.link, path)
            else:
                os.mkfifo(path)
            _set_attributes(path, file)

    def write(self, chunks: Iterable[Chunk]) -> None:
        for chunk in chunks:
            file, data = chunk.file, chunk.data
            flags = os.O_RDWR | os.O_NOATIME | (_BEGUN if file.path in self._begun else _NEW)
            target = os.open(f"{self._root}/{file.path}", flags, file.mode & 0o777)
            try:
                while data:
                    data = data[os.write(target, data) :]
                if chunk.is_last:
                    _set_file_attributes(target, file)
                    self._digests.add(*_split(file.path), read_file(target))
                else:
                    self._begun.add(file.path)
            finally:
                os.close(target)

    def finish(self) -> None:
        for file in self._links:
            os.link(f"{self._root}/{file.link}", f"{self._root}/{file.path}")
            self._digests.forget(*_split(file.link))  # it was known as a file with one name
        for file in self._directories:
            _set_attributes(f"{self._root}/{file.path}", file)
        self._digests.save()


def _check_size(size: int) -> None:
    if size > _MAX_SIZE:
        raise InvalidArgument(f"the build context is larger than {_MAX_SIZE >> 30} GiB")


def _is_copied(file: ListedFile) -> bool:
    return not file.mode & go_file_mode.SOCKET  # a socket is useless in an image


def _directories_of(files: Iterable[ListedFile]) -> set[str]:
    return {file.path for file in files if file.is_directory}


def _split(path: str) -> tuple[bytes, bytes]:
    directory, _, name = os.fsencode(f"/{path}").rpartition(b"/")
    return directory, name


def _set_attributes(path: str, file: ListedFile) -> None:
    os.lchown(path, file.uid, file.gid)
    if not file.mode & go_file_mode.SYMLINK:
        os.chmod(path, go_file_mode.to_permissions(file.mode))
    os.utime(path, _times(file), follow_symlinks=False)


def _set_file_attributes(descriptor: int, file: ListedFile) -> None:
    """Set those of a new regular file. Each change is a write to the journal, so look first."""
    status, permissions = os.fstat(descriptor), go_file_mode.to_permissions(file.mode)
    if (status.st_uid, status.st_gid) != (file.uid, file.gid):
        os.fchown(descriptor, file.uid, file.gid)
    if stat.S_IMODE(status.st_mode) != permissions:
        os.fchmod(descriptor, permissions)
    if file.capability:
        os.setxattr(descriptor, CAPABILITY, file.capability)  # after chown, which clears it
    os.utime(descriptor, _times(file))


def _times(file: ListedFile) -> tuple[int, int]:
    seconds = file.modified // SECOND  # layers have one-second resolution
    return seconds, seconds
