"""Mounts a volume whose options a deploy has changed, with the options of the task.

Old and new tasks overlap during an update, so each gets its own mount of a share or directory.
That mount is one of the container's prepared mounts, and ends with them. A tmpfs has its files
in the mount, so tasks go on sharing it, and only its size changes.
"""

from pathlib import Path

from msgspec.structs import replace

from agent.engine.records import Record
from agent.volumes.local_driver import Volumes
from agent.volumes.records import Volume
from shoal.common.linux import libc
from shoal.common.linux.programs import run_program
from shoal.model.errors import InvalidArgument
from shoal.model.nodes.plugins import is_volume_plugin
from shoal.model.volumes.option_changes import (
    can_change,
    follows_tasks,
    is_bind,
    is_tmpfs,
    tmpfs_size,
)


def as_of_task(volume: Volume, record: Record, directory: Path) -> Volume | None:
    """Return the volume with a task's options and mount point; None if it keeps its own."""
    for number, mount in enumerate(record.host_config.mounts if record.owner else ()):
        given = mount.volume_options
        driver = given.driver_config if given and mount.source == volume.name else None
        if given is None or driver is None or is_volume_plugin(driver.name):
            continue
        if follows_tasks(volume.labels, given.labels) and can_change(
            volume.options, driver.options
        ):
            own = str(directory / f"{record.id}-volume{number}")
            mountpoint = volume.mountpoint if is_tmpfs(driver.options) else own
            return replace(volume, options=driver.options, mountpoint=mountpoint)
    return None


def mount_for_task(volumes: Volumes, volume: Volume) -> None:
    """Mount a result of `as_of_task`, and record its options once they work. Blocking."""
    if is_tmpfs(volume.options):
        volumes.mount(volume)
        if volumes.get(volume.name).options != volume.options:
            _resize(volume)
    else:
        Path(volume.mountpoint).parent.mkdir(mode=0o700, exist_ok=True)
        Path(volume.mountpoint).mkdir(exist_ok=True)
        volumes.mount(volume)
        if is_bind(volume.options):
            # Otherwise its unmount would reach the mounts below the source, also later ones.
            libc.mount(None, volume.mountpoint, libc.MS_SLAVE | libc.MS_REC)
    volumes.record_options(volume.name, volume.options)


def _resize(volume: Volume) -> None:
    size = tmpfs_size(volume.options)
    answer = run_program(["mount", "-o", f"remount,{size}", "--", volume.mountpoint])
    if answer.status != 0:
        reason = answer.output.partition("\n")[0]
        raise InvalidArgument(
            f"failed to mount local volume {volume.name} with {size}, which must be valid and"
            f" hold its present files: {reason}",
            field="Options",
        )
