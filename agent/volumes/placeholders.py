"""The file that takes the place of a replicated volume's directory. Blocking.

`<volumes>/<name>` is a regular file on each node that has a copy. So mounting
`<name>/_data` fails, instead of giving a container an empty directory.
"""

from collections.abc import Mapping
from datetime import datetime
from pathlib import Path

import msgspec
import structlog

from shoal.common.linux.checked_reads import DamagedFile, read_json
from shoal.common.linux.synced_files import write_synced

_log = structlog.get_logger(__name__)

_MAX_BYTES = 16 << 20
_NOTE = "This is a replicated volume. Its files are in an image; `shoal volume ls` shows where."


class Placeholder(msgspec.Struct, frozen=True, kw_only=True):
    """The content of the file. `note` is for a person who looks for the volume's files."""

    note: str
    created_at: datetime
    labels: Mapping[str, str]


def write(file: Path, created_at: datetime, labels: Mapping[str, str]) -> None:
    """Write a placeholder, which the caller then renames to its place."""
    placeholder = Placeholder(note=_NOTE, created_at=created_at, labels=labels)
    write_synced(file, msgspec.json.encode(placeholder) + b"\n")


def read(entry: Path) -> Placeholder | None:
    """Return the placeholder at an entry of the volumes' directory, if it is one."""
    if not entry.is_file() or entry.stat().st_size > _MAX_BYTES:  # such as a user's archive
        return None
    try:
        return read_json(entry, Placeholder)
    except DamagedFile as damage:
        _log.warning("file is not a volume", path=str(entry), reason=damage.cause)
        return None
