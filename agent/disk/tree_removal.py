"""Removes directories that containers, builds or images have filled."""

import asyncio
import contextlib
import errno
import os
import tempfile
from collections.abc import AsyncIterator
from pathlib import Path

from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.linux.deep_trees import remove_deep_tree
from shoal.common.linux.mountinfo import mount_points_below


def remove_tree(directory: Path) -> None:
    """Remove a directory tree, if it exists. Blocking.

    Symbolic links are not followed. Very deep trees are removed with `rm`.

    Raises:
        OSError: something cannot be removed; or something is mounted in the tree, which is
            then left as it is.
    """
    if mounted := mounts_in(directory):
        raise OSError(errno.EBUSY, "a file system is still mounted", str(mounted[0]))
    with contextlib.suppress(FileNotFoundError):
        remove_deep_tree(directory)


def mounts_in(directory: Path) -> list[Path]:
    """Return the mount points below a directory, whose path may have symbolic links."""
    return mount_points_below(Path(os.path.realpath(directory)))


def remove_path(path: Path) -> None:
    """Remove a file if it exists, or the directory that damage has put in its place."""
    try:
        path.unlink(missing_ok=True)
    except IsADirectoryError:
        remove_tree(path)


def remove_tree_if_possible(directory: Path) -> None:
    """Remove as much of a directory as can be removed."""
    with contextlib.suppress(OSError):
        remove_tree(directory)


@contextlib.asynccontextmanager
async def temporary_directory(parent: Path) -> AsyncIterator[Path]:
    """Create a temporary directory, and remove it on exit or cancellation."""
    made: list[Path] = []
    try:
        await uninterrupted(
            asyncio.to_thread(lambda: made.append(Path(tempfile.mkdtemp(dir=parent))))
        )
        yield made[0]
    finally:
        for directory in made:
            await uninterrupted(asyncio.to_thread(remove_tree, directory))
