"""Gives a task's new container the files of the one before it, outside their volumes.

The managers choose the two (`manager.state.app_policies.kept_files`). An ended container's
writable layer is renamed, and a running one's is copied. Each step can be repeated after a
crash of the agent or the host, and the files are in one of the containers at all times.
"""

import asyncio
import os
import threading
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from agent.disk.room_guard import room_guard
from agent.disk.tree_removal import remove_path
from agent.engine.bundle_preparation import ROOT
from agent.engine.container import Container
from agent.engine.files import late_changes, layer_files, left_files, pid_files
from agent.engine.records import Attempt, LayerHistory, LiveCopy, MountPoint
from agent.runtime.oci import rootfs
from agent.volumes import image_content
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.linux import libc
from shoal.common.linux.synced_files import sync_directory
from shoal.model.errors import Conflict
from shoal.model.task_labels import SERVICE_ID_LABEL
from shoal.model.volumes.container_data import LeftBecause, LeftFiles

Layers = Callable[[str], Awaitable[Sequence[Path]]]

_START_SECONDS = 1.0
"""How long a program may be starting after its task has counted as ready without a check."""
_CLOCK_TICK_SECONDS = 0.1
"""By how much a file's time can be earlier than the recorded start of its program."""


def may_write(container: Container) -> bool:
    """Whether a container runs, or may be started again by its node or a user."""
    return container.may_run or container.awaits_restart or container.restarting_by_user


async def take_files(old: Container, new: Container, history: LayerHistory) -> None:
    """Make the writable layer of `old`, or a copy of it, that of `new`, which does not run.

    Raises:
        ResourceExhausted, OSError: the copy has failed.
    """
    if old.removed or old.record.layer.is_gone:
        return
    if may_write(old):
        async with new.lock:
            await new.leftovers.settle()
            history = replace(history, copy=await _copy_files(old, new))
    new.change(layer=history, data_paths=old.record.data_paths)
    await finish_move(old, new)


async def give_back(old: Container, new: Container) -> None:
    """Undo `take_files`, so that `new` starts from its image for a trial."""
    new.change_layer(attempt=Attempt.TRIAL)
    await finish_move(old, new)


async def finish_move(old: Container, new: Container) -> None:
    """Put the layer where the record of `new`, which does not run, says that it belongs."""
    async with new.lock, old.lock:
        await new.leftovers.settle()
        await old.leftovers.settle()
        if not (old.removed or new.removed):
            await uninterrupted(_finish_move(old, new))


async def _finish_move(old: Container, new: Container) -> None:
    history, is_gone = new.record.layer, old.record.layer.is_gone
    if history.attempt is Attempt.TRIAL:
        if is_gone:
            await asyncio.to_thread(_move, new.directory, old.directory)
            # The history names `old` as its source, which must not become its own.
            old.change(layer=replace(history, attempt=Attempt.NONE, source=""))
        await asyncio.to_thread(_discard, new.directory / ROOT)
    elif history.attempt is not Attempt.NONE and not (history.is_copy or is_gone):
        await asyncio.to_thread(_move, old.directory, new.directory)
        old.change(layer=LayerHistory(is_gone=True), data_paths=())


async def start_clean(old: Container, new: Container, because: LeftBecause) -> None:
    """Let `new` go on without the files of `old`, which keeps them for its owner."""
    if new.record.layer.attempt is Attempt.FILES_AGAIN:
        await give_back(old, new)
    await note_left(old, because)
    new.change(layer=LayerHistory(source=old.id), data_paths=())


async def note_left(container: Container, because: LeftBecause) -> None:
    """Record which files a container's successor lacks. Those of a start are made again."""
    history, started_at = container.record.layer, container.state.started_at
    delay = 0 if history.has_served else _START_SECONDS
    first, last = (
        at.timestamp() + delay if at else 0 for at in (history.ready_at, history.last_ready_at)
    )
    began = started_at.timestamp() - _CLOCK_TICK_SECONDS if started_at else last

    def is_after_start(time: float) -> bool:
        return time > first and not began <= time <= last

    paths = await _in_thread(partial(left_files.written, _layer_of(container), is_after_start))
    container.change_layer(left=left_files.summarized(paths), left_because=because)


async def remove_pid_files(container: Container, before: float) -> list[str]:
    """Delete those that an ended container has written before a Unix time."""
    async with container.lock:
        await container.leftovers.settle()
        if container.may_run or container.removed:
            return []
        await asyncio.to_thread(rootfs.unmount, container.directory / ROOT)
        layer = _layer_of(container)
        return await _in_thread(partial(pid_files.remove_pid_files, layer, before))


async def catch_up(old: Container, new: Container) -> None:
    """Look at what `old`, which has ended, has changed since `new` got a copy of its files.

    `new` gets the files that are new, and the changes to those that it does not use. `old`
    keeps its layer after any change, because the program may have read the earlier content.
    """
    async with new.lock, old.lock:
        await old.leftovers.settle()
        copy = new.record.layer.copy
        if copy is None or old.removed or new.removed or old.record.layer.is_gone:
            return
        layer = _layer_of(old)
        find = partial(left_files.changed_after_copy, layer, _layer_of(new), copy)
        if changed := await _in_thread(find):
            left = left_files.summarized(changed)
            old.change_layer(left=left, left_because=LeftBecause.LATE_CHANGES)
        new.change_layer(copy=None)
        if not changed:
            await asyncio.to_thread(libc.sync_file_system, new.directory)  # the only copy
            old.change(layer=LayerHistory(is_gone=True), data_paths=())
            await uninterrupted(asyncio.to_thread(_discard, old.directory / ROOT))
        elif new.state.running:
            root = new.directory / ROOT / rootfs.MERGED
            await _in_thread(partial(late_changes.update_unused, layer, root, changed, copy))
            await _in_thread(partial(left_files.add_missing, layer, root, changed))


def left_in(containers: Iterable[Container]) -> Iterator[LeftFiles]:
    """Yield the files that ended containers have, and their successors lack."""
    for container in containers:
        layer, ended_at = container.record.layer, container.state.finished_at
        if layer.left and layer.left_because and ended_at and not container.may_run:
            yield LeftFiles(
                service=container.record.config.labels.get(SERVICE_ID_LABEL, ""),
                container=container.id,
                ended_at=ended_at,
                because=layer.left_because,
                paths=layer.left,
            )


async def fill_volume(
    old: Container, new: Container, mount: MountPoint, layers: Layers
) -> None:
    """Copy what `old` has written below a mount of `new` into that volume, if it is empty.

    The volume also gets the files of the new image there, as any new volume does. `old` keeps
    its files, for a rollback.
    """
    async with new.lock, old.lock:
        await old.leftovers.settle()
        if _can_fill(old, new):
            stack = (old.directory / ROOT / rootfs.UPPER, *await layers(new.record.image_id))
            await uninterrupted(asyncio.to_thread(_fill, new.directory / ROOT, stack, mount))


def _can_fill(old: Container, new: Container) -> bool:
    is_free = not (old.may_run or old.removed or new.removed or new.state.started_at)
    return is_free and bool(old.record.data_paths)


def _layer_of(container: Container) -> Path:
    return container.directory / ROOT / rootfs.UPPER


async def _in_thread[T](work: Callable[[threading.Event], T]) -> T:
    """Run work that ends early once its event is set. No thread outlives a cancellation."""
    stop = threading.Event()
    running = asyncio.get_running_loop().run_in_executor(None, work, stop)
    try:
        return await asyncio.shield(running)
    finally:
        stop.set()
        await uninterrupted(asyncio.wait([running]))


async def _copy_files(old: Container, new: Container) -> LiveCopy:
    try:
        async with room_guard(new.directory, "a copy of the last container's files"):
            return await _in_thread(partial(_copy, old, new))
    except BaseException:
        await uninterrupted(asyncio.to_thread(_discard, new.directory / ROOT))
        raise


def _copy(old: Container, new: Container, stop: threading.Event) -> LiveCopy:
    _discard(new.directory / ROOT)
    (layer := _layer_of(new)).mkdir(parents=True)
    began = layer.stat().st_ctime_ns
    entries = layer_files.walk(_layer_of(old), stop)
    kept = (entry for entry in entries if not pid_files.belongs_to_process(entry))
    layer_files.copy_entries(kept, layer, stop)
    layer.touch()
    return LiveCopy(container=old.id, began=began, ended=layer.stat().st_ctime_ns)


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
