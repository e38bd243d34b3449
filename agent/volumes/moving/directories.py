"""Opens the directories of a tree name by name, and follows no symbolic link. Blocking."""

import os

from agent.volumes.moving.messages import Location, PassFailed

_DIRECTORY = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW


def checked(name: bytes) -> bytes:
    """Return a name from another node, unless it would lead out of its directory."""
    if name in (b"", b".", b"..") or b"/" in name or b"\0" in name:
        raise PassFailed(f"{name!r} is not the name of a file")
    return name


def path_of(directory: int, name: bytes = b".") -> bytes:
    """Return a path for calls that take no descriptor of a directory."""
    return b"/proc/self/fd/%d/%s" % (directory, name)


class Directories:
    """Keeps the directories on the last path open, as the next path usually shares them."""

    def __init__(self, root: str) -> None:
        self._descriptors = [os.open(root, _DIRECTORY & ~os.O_NOFOLLOW)]
        self._names: list[bytes] = []

    def open(self, path: Location) -> int:
        """Return a descriptor that is valid until the next call."""
        while tuple(self._names) != path[: len(self._names)]:
            self._names.pop()
            os.close(self._descriptors.pop())
        for name in path[len(self._names) :]:
            parent = self._descriptors[-1]
            self._descriptors.append(os.open(checked(name), _DIRECTORY, dir_fd=parent))
            self._names.append(name)
        return self._descriptors[-1]

    def close(self) -> None:
        while self._descriptors:
            os.close(self._descriptors.pop())
