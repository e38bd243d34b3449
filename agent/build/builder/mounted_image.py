"""Mounts an image's files for a build: to copy from them, or to write the next layer."""

import asyncio
import errno
import os
import stat
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

from agent.disk.tree_removal import remove_tree
from agent.engine.files.copy import LayerTimes, layer_of
from agent.images.written_files import WrittenFiles
from agent.runtime.oci import rootfs
from agent.runtime.oci.rootfs import open_inside
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.model.errors import InvalidArgument


class MountedImage:
    """A mounted image. Writes go to a new layer; the image does not change."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.root = directory / rootfs.MERGED

    def is_changed(self) -> bool:
        """Whether anything was written."""
        return any((self._directory / rootfs.UPPER).iterdir())

    async def make_directory(self, path: str, owner: tuple[int, int] | None = None) -> None:
        """Make a directory unless it exists; without `owner`, it belongs to root."""
        await asyncio.to_thread(rootfs.create_workdir, self.root, path, owner)

    async def has_file(self, path: str) -> bool:
        """Whether the path exists and is not a directory."""
        return await asyncio.to_thread(self._has_file, path)

    def _has_file(self, path: str) -> bool:
        try:
            descriptor = open_inside(self.root, path, os.O_PATH)
        except OSError:
            return False
        try:
            return not stat.S_ISDIR(os.fstat(descriptor).st_mode)
        finally:
            os.close(descriptor)

    @asynccontextmanager
    async def layer(
        self, latest: int | None = None
    ) -> AsyncIterator[AsyncIterator[bytes] | None]:
        """Yield the written files as an archive for a layer, or None if nothing was written.

        `latest` caps file modification times; see `LayerTimes`.
        """
        upper = self._directory / rootfs.UPPER
        paths = await asyncio.to_thread(_paths_below, upper)
        if not paths:
            yield None
            return
        async with layer_of(upper, paths, LayerTimes(latest=latest)) as archive:
            yield archive

    def written_files(self, latest: int | None) -> WrittenFiles:
        """Return the layer's directory, so the image store can adopt its files."""
        return WrittenFiles(
            directory=self._directory / rootfs.UPPER,
            unmount=partial(rootfs.unmount, self._directory),
            packed_time=LayerTimes(latest=latest).packed,
        )


@asynccontextmanager
async def mount_layers(directory: Path, layers: Sequence[Path]) -> AsyncIterator[MountedImage]:
    """Mount layers, topmost first. After the block they are unmounted and removed."""

    def mount() -> None:
        (directory / "nothing").mkdir(parents=True)
        rootfs.mount(directory, layers or [directory / "nothing"], is_volatile=True)

    def unmount() -> None:
        rootfs.unmount(directory)
        remove_tree(directory)

    try:
        await uninterrupted(asyncio.to_thread(mount))
        yield MountedImage(directory)
    finally:
        await uninterrupted(asyncio.to_thread(unmount))


def _paths_below(upper: Path) -> list[str]:
    """List all paths under `upper`, each directory before its contents."""
    found, waiting = [], [""]  # no recursion: a Dockerfile controls the directory depth
    while waiting:
        parent = waiting.pop()
        try:
            with os.scandir(f"{upper}{parent}") as entries:
                for entry in entries:
                    found.append(f"{parent}/{entry.name}")
                    if entry.is_dir(follow_symlinks=False):
                        waiting.append(found[-1])
        except OSError as error:
            if error.errno != errno.ENAMETOOLONG:
                raise
            raise InvalidArgument("a path is too long: nest directories less deeply") from error
    return sorted(found)
