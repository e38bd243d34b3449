"""The path rules of `docker cp`, for both directions. Pure."""

import posixpath
from typing import Literal, NamedTuple

from shoal.model.errors import InvalidArgument, NotFound

STREAM = "-"
Kind = Literal["directory", "file", "missing"]


class Place(NamedTuple):
    """Where a copy goes. Without a `name`, a directory's content goes into `directory`."""

    directory: str
    name: str

    @property
    def path(self) -> str:
        return posixpath.normpath(posixpath.join(*self))


def source_name(path: str) -> str:
    """Return the name of a source, or "" if the path means a directory's content.

    >>> [source_name(path) for path in ("a/b", "a/b/", "a/b/.", "..", "/")]
    ['b', 'b', '', '', '']
    """
    name = posixpath.basename(path.rstrip("/"))
    return "" if name in (".", "..") else name


class Destination(NamedTuple):
    """A destination as it was `written`, and its `path` with all symlinks resolved."""

    written: str
    path: str
    kind: Kind

    def place_of(self, source: str, *, is_directory: bool) -> Place:
        if self.kind == "directory":
            if not is_directory and not source_name(source):
                raise InvalidArgument(f"{source} is not a directory")
            return Place(self.path, source_name(source))
        if is_directory and self.kind == "file":
            raise InvalidArgument(
                f"cannot copy the directory {source} to the file {self.written}"
            )
        if not is_directory and self.written.endswith(("/", "/.")):
            raise NotFound(f"there is no directory {self.written}")
        return Place(*posixpath.split(self.path))
