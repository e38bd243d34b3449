"""Removes a directory tree of any depth.

`shutil.rmtree` holds a descriptor and a whole path for each level, so a container's tree could
use up a daemon's descriptors or memory.
"""

import os
from contextlib import suppress
from pathlib import Path

from shoal.common.linux.programs import run_program

_SECONDS = 3600.0
_MAX_DEPTH = 64


def remove_deep_tree(directory: Path) -> None:
    """Remove a tree without following symbolic links, or raise `OSError`. Blocking."""
    try:
        _remove(str(directory), None, _MAX_DEPTH)
    except RecursionError:
        command = ("rm", "-rf", "--one-file-system", "--", str(directory))
        done = run_program(command, seconds=_SECONDS)
        if done.status:
            raise OSError(f"cannot remove {directory}: {done.output[-500:]}") from None


def _remove(name: str, parent: int | None, levels: int) -> None:
    if not levels:
        raise RecursionError
    directory = os.open(name, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=parent)
    try:
        for child in os.listdir(directory):
            with suppress(FileNotFoundError):  # deleted meanwhile
                try:
                    os.unlink(child, dir_fd=directory)
                except IsADirectoryError:
                    _remove(child, directory, levels - 1)
    except OSError as error:
        if isinstance(error.filename, str):
            error.filename = os.path.join(name, error.filename)
        raise
    finally:
        os.close(directory)
    os.rmdir(name, dir_fd=parent)
