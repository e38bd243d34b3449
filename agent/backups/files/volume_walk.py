"""Lists the files of a volume that a container may be changing. Blocking."""

import os
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from pathlib import Path

from agent.backups.databases.detection import below

Visit = Callable[[str, os.stat_result], None]
"""Gets the path of a regular file in a volume, and its status."""


def files_in(
    volume: Path, left_out: Collection[str] = ()
) -> Iterator[tuple[str, os.stat_result]]:
    """Yield all entries but directories. Follows no symbolic link, and skips `left_out`."""
    pending = [""]
    while pending:
        parent = pending.pop()
        prefix = f"{parent}/" if parent else ""
        with (
            suppress(OSError),  # it has vanished; the copy reports any other cause
            below(volume, parent) as directory,
            os.scandir(directory) as entries,
        ):
            for entry in entries:
                if (path := prefix + entry.name) in left_out:
                    continue
                if entry.is_dir(follow_symlinks=False):
                    pending.append(path)
                    continue
                try:
                    status = entry.stat(follow_symlinks=False)
                except OSError:
                    continue
                yield path, status
