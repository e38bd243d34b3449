"""The files that deploys have sent to a volume, which the app has since written to. Pure.

The client compares them with its folder to find the edits that are safe to send.
"""

import posixpath

from shoal.model.formats.json_names import SwarmJSON

SMALL_FILE_BYTES = 1 << 20
"""Up to this size, a file is cheap enough to read at every deploy."""
SNIFFED_BYTES = 8192


class SentFile(SwarmJSON, frozen=True, kw_only=True):
    """A file or symlink as a deploy sent it.

    Attributes:
        digest: SHA-256, in hex, of its content or target.
        modified: its modification time in the volume, in seconds.
        is_changed: the app has changed or deleted it.
        present: the digest of the app's version, if that is small.
    """

    path: str
    digest: str
    size: int = 0
    modified: int = 0
    is_tracked: bool = False
    is_changed: bool = False
    present: str = ""


class SentFiles(SwarmJSON, frozen=True, kw_only=True):
    """The sent files in one node's volume, except the untracked files of databases.

    Attributes:
        app_groups: each `group_of` in which the app has created, changed or deleted a file.
        crowded: directories with too many entries to tell; all their groups are the app's.
        is_partial: there are more files than these.
    """

    files: tuple[SentFile, ...] = ()
    app_groups: frozenset[str] = frozenset()
    crowded: frozenset[str] = frozenset()
    is_partial: bool = False


class FileNames(SwarmJSON, frozen=True, kw_only=True):
    """The first of `count` paths in a volume."""

    first: tuple[str, ...] = ()
    count: int = 0


class EditReport(SwarmJSON, frozen=True, kw_only=True):
    """How the client's folder differs from `SentFiles`.

    Attributes:
        replaced, added: the untracked files that the deploy writes.
        conflicts: edited files that are not sent, to keep what the app wrote.
    """

    replaced: FileNames = FileNames()
    added: FileNames = FileNames()
    conflicts: FileNames = FileNames()


def group_of(path: str) -> str:
    """Return the pattern of the files that probably serve the same purpose.

    >>> group_of("conf.d/site.conf"), group_of("16384")
    ('conf.d/*.conf', '*')
    """
    return posixpath.join(posixpath.dirname(path), f"*{posixpath.splitext(path)[1]}")


def is_text(start: bytes) -> bool:
    """Whether a file that starts with these `SNIFFED_BYTES` is text."""
    return b"\0" not in start
