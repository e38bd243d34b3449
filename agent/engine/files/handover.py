"""Gives a task's new container the files of an ended one that has data outside its volumes.

The managers choose the two (`manager.state.lifecycle.kept_files`). Each step can be repeated
after a crash of the agent or the host, and the files are in one of the containers at all times.
"""

import asyncio
import os
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path

from agent.disk.tree_removal import remove_path
from agent.engine.bundle_preparation import ROOT
from agent.engine.container import Container
from agent.engine.records import MountPoint
from agent.runtime.oci import rootfs
from agent.volumes import image_content
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.linux import libc
from shoal.common.linux.synced_files import sync_directory
from shoal.model.errors import Conflict

Layers = Callable[[str], Awaitable[Sequence[Path]]]


async def move_files(old: Container, new: Container) -> None:
    """Make the writable layer of `old` that of `new`, which has never run."""
    async with new.lock, old.lock:
        await old.leftovers.settle()
        if _can_give(old, new):
            new.change(data_paths=old.record.data_paths)
            await uninterrupted(asyncio.to_thread(_move, old.directory, new.directory))
            old.change(data_paths=())


async def fill_volume(
    old: Container, new: Container, mount: MountPoint, layers: Layers
) -> None:
    """Copy what `old` has written below a mount of `new` into that volume, if it is empty.

    The volume also gets the files of the new image there, as any new volume does. `old` keeps
    its files, for a rollback.
    """
    async with new.lock, old.lock:
        await old.leftovers.settle()
        if _can_give(old, new):
            stack = (old.directory / ROOT / rootfs.UPPER, *await layers(new.record.image_id))
            await uninterrupted(asyncio.to_thread(_fill, new.directory / ROOT, stack, mount))


def _can_give(old: Container, new: Container) -> bool:
    is_free = not (old.may_run or old.removed or new.removed or new.state.started_at)
    return is_free and bool(old.record.data_paths)


def _move(old: Path, new: Path) -> None:
    """The overlay's other directories move too, because the kernel may have tied them to it."""
    if (old / ROOT / rootfs.UPPER).exists():
        rootfs.unmount(old / ROOT)
        _discard(new / ROOT)
        os.rename(old / ROOT, new / ROOT)
        sync_directory(new)


def _fill(scratch: Path, layers: Sequence[Path], mount: MountPoint) -> None:
    target, marker = Path(mount.source), image_content.marker_of(mount.source)
    _discard(scratch)
    if not (marker.exists() or image_content.is_empty(target)):
        return
    try:
        root = rootfs.mount(scratch, layers)
        if not image_content.has_directory(root, mount.destination):
            raise Conflict(
                f"volume {mount.name} cannot get the last container's files, because"
                f" {mount.destination} is no directory there: mount it at the file's directory"
            )
        marker.touch()
        image_content.copy(
            mount.name, root, mount.destination, target, "the last container's files"
        )
        libc.sync_file_system(target)
        marker.unlink()
    finally:
        _discard(scratch)


def _discard(root: Path) -> None:
    rootfs.unmount(root)
    remove_path(root)
