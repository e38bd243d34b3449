"""A client's list of its files: whether it is a tree, and what has changed in it. Pure."""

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
        link: the target of a symbolic link, or the first path of a file that has several.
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


def unverified_paths(files: Sequence[ListedFile]) -> set[str]:
    """Return the files that must be sent again even if the list shows no change.

    Without a `change_id`, only size and time show one. A time in whole seconds proves nothing:
    npm, Nix and archives set such times. Other times can be set, too, so a directory that is
    quick to send is always sent.
    """
    unknown = [each for each in files if each.is_regular and each.size and not each.change_id]
    is_small = len(unknown) <= _SMALL_FILES and sum(f.size for f in unknown) <= _SMALL_BYTES
    return {each.path for each in unknown if is_small or not each.modified % SECOND}


def unchanged_paths(before: Sequence[ListedFile], now: Sequence[ListedFile]) -> set[str]:
    """Return the paths that can stay in a copy. Hard links cannot: their file may be new."""
    directories = {each.path for each in before if each.is_directory}
    known, unverified = set(before), unverified_paths(now)
    return {
        each.path
        for each in now
        if (each.path in directories if each.is_directory else each in known)
        and not each.is_hard_link
        and each.path not in unverified
    }
