"""Validates a client's file list and finds what changed in it. Pure."""

from collections.abc import Sequence

from shoal.model.dockerfile.build_protocol import ListedFile
from shoal.model.errors import InvalidArgument
from shoal.model.formats import go_file_mode

SECOND = 10**9
_SMALL_FILES, _SMALL_BYTES = 1000, 16 << 20


def check_tree(files: Sequence[ListedFile]) -> None:
    """Refuse a list unless each path is unique and follows its parent directory.

    So no path goes through a symbolic link or outside the tree, and all are safe to write.
    """
    directories, seen = {""}, dict[str, ListedFile]()
    for file in files:
        path = file.path
        parent, slash, name = path.rpartition("/")
        if name in {"", ".", ".."} or "\0" in path + file.link or path in seen:
            raise InvalidArgument(f"the client lists an invalid or repeated path: {path!r}")
        if parent + slash not in directories:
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
    unknown = [file for file in files if not file.change_id and file.is_regular and file.size]
    is_small = len(unknown) <= _SMALL_FILES and sum(f.size for f in unknown) <= _SMALL_BYTES
    return {file.path for file in unknown if is_small or not file.modified % SECOND}


def changed_paths(before: Sequence[ListedFile], now: Sequence[ListedFile]) -> set[str]:
    """Return the paths that are new, gone or may differ, with the hard links to them."""
    changed = {file.path for file in set(before).symmetric_difference(now)}
    changed |= unverified_paths(now)
    return changed | {file.path for file in now if file.link in changed and file.is_hard_link}
