"""Validates a client's file list and finds what changed in it. Pure."""

from collections.abc import Sequence

import msgspec

from shoal.model.errors import InvalidArgument
from shoal.model.formats import go_file_mode

_NOT_REGULAR = (
    go_file_mode.DIRECTORY | go_file_mode.SYMLINK | go_file_mode.FIFO | go_file_mode.SOCKET
)
SECOND = 10**9
_SMALL_FILES, _SMALL_BYTES = 1000, 16 << 20


class ListedFile(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A file, directory or link.

    Attributes:
        mode: with the bits of Go's os.FileMode.
        modified: in nanoseconds since 1970.
        link: the target of a symbolic link, or the first path of a hard-linked file.
        capability: the value of its attribute `security.capability`.
        change_id: differs after any change of the file; empty if the client does not send it.
    """

    path: str
    mode: int
    uid: int = 0
    gid: int = 0
    size: int = 0
    modified: int = 0
    link: str = ""
    capability: bytes = b""
    change_id: bytes = b""

    @property
    def is_directory(self) -> bool:
        return bool(self.mode & go_file_mode.DIRECTORY)

    @property
    def is_regular(self) -> bool:
        return not (self.mode & _NOT_REGULAR or self.link)

    @property
    def is_hard_link(self) -> bool:
        return bool(self.link) and not self.mode & _NOT_REGULAR


def check_tree(files: Sequence[ListedFile]) -> None:
    """Refuse a list unless each path is unique and follows its parent directory.

    So no path goes through a symbolic link or outside the tree, and all are safe to write.
    """
    directories, seen = {""}, dict[str, ListedFile]()
    for file in files:
        path = file.path
        name = path.rpartition("/")[2]
        if name in {"", ".", ".."} or "\0" in path + file.link or path in seen:
            raise InvalidArgument(f"the client lists an invalid or repeated path: {path!r}")
        if path.removesuffix(name) not in directories:
            raise InvalidArgument(f"the client lists {path!r}, but not its directory before it")
        if file.mode & go_file_mode.DEVICE:
            raise InvalidArgument(f"{path} is a device: it cannot be part of a build context")
        if file.is_hard_link and not (file.link in seen and seen[file.link].is_regular):
            raise InvalidArgument(
                f"{path} is a hard link to {file.link!r}, which is not a listed file"
            )
        if file.is_directory:
            directories.add(f"{path}/")
        seen[path] = file


def unverified_paths(files: Sequence[ListedFile]) -> set[str]:
    """Return the files that must be sent again even if the list shows no change.

    Without a `change_id`, only size and mtime reveal a change. An mtime in whole seconds proves
    nothing: npm, Nix and archives set such times. Other times can be forged too, so a small
    directory is always sent.
    """
    unknown = [file for file in files if file.is_regular and file.size and not file.change_id]
    is_small = len(unknown) <= _SMALL_FILES and sum(f.size for f in unknown) <= _SMALL_BYTES
    return {file.path for file in unknown if is_small or not file.modified % SECOND}


def unchanged_paths(before: Sequence[ListedFile], now: Sequence[ListedFile]) -> set[str]:
    """Return the paths that need no transfer; hard links are always recreated."""
    directories = {file.path for file in before if file.is_directory}
    known, unverified = set(before), unverified_paths(now)
    return {
        file.path
        for file in now
        if (file.path in directories if file.is_directory else file in known)
        and not file.is_hard_link
        and file.path not in unverified
    }
