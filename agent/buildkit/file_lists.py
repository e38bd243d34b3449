"""A client's list of its files: whether it is a tree, and what has changed in it. Pure."""

from collections.abc import Sequence

import msgspec

from shoal.model import go_file_mode
from shoal.model.errors import InvalidArgument

_NOT_REGULAR = (
    go_file_mode.DIRECTORY | go_file_mode.SYMLINK | go_file_mode.FIFO | go_file_mode.SOCKET
)
SECOND = 10**9


class ListedFile(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A file, directory or link.

    Attributes:
        mode: with the bits of Go's os.FileMode.
        modified: in nanoseconds since 1970.
        link: the target of a symbolic link, or the first path of a file that has several.
    """

    path: str
    mode: int
    uid: int = 0
    gid: int = 0
    size: int = 0
    modified: int = 0
    link: str = ""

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
    """Refuse a list unless each path is new and lies in a directory that is listed before it.

    So no path leads through a symbolic link or out of the tree, and all can be written as they
    are.
    """
    directories, seen = {""}, dict[str, ListedFile]()
    for each in files:
        path = each.path
        name = path.rpartition("/")[2]
        if name in {"", ".", ".."} or "\0" in path + each.link or path in seen:
            raise InvalidArgument(f"the client lists an invalid or repeated path: {path!r}")
        if path.removesuffix(name) not in directories:
            raise InvalidArgument(f"the client lists {path!r}, but not its directory before it")
        if each.mode & go_file_mode.DEVICE:
            raise InvalidArgument(f"{path} is a device: it cannot be part of a build context")
        if each.is_hard_link and not (each.link in seen and seen[each.link].is_regular):
            raise InvalidArgument(
                f"{path} is a hard link to {each.link!r}, which is no listed file"
            )
        if each.is_directory:
            directories.add(f"{path}/")
        seen[path] = each


def has_true_times(files: Sequence[ListedFile]) -> bool:
    """Whether a file that changes gets another time.

    Nix and scripts for reproducible builds give all files the same whole second.
    """
    times = {each.modified for each in files if each.is_regular}
    return len(times) != 1 or bool(times.pop() % SECOND)


def unchanged_paths(before: Sequence[ListedFile], now: Sequence[ListedFile]) -> set[str]:
    """Return the paths that can stay in a copy. Hard links cannot: their file may be new."""
    directories = {each.path for each in before if each.is_directory}
    known = set(before)
    return {
        each.path
        for each in now
        if (each.path in directories if each.is_directory else each in known)
        and not each.is_hard_link
    }
