"""The volumes of a service whose data is on one host's disk. Pure.

Tasks with such a volume stay on the host that has it (`manager.scheduler.volume_hosts`), and
update stop-first, so that two versions never use the same files at once.
"""

from collections.abc import Mapping

from shoal.model import shoal_labels
from shoal.model.container import Mount
from shoal.model.spec.service import ServiceSpec

_IN_MEMORY = ("ramfs", "tmpfs")
_ON_SERVERS = (
    *("9p", "ceph", "cifs", "davfs", "efs", "gfs2", "glusterfs", "lustre"),
    *("nfs", "nfs4", "ocfs2", "rclone", "s3fs", "smb3", "sshfs"),
)
_NEW_FOR_EACH_TASK = (".Task.ID", ".Task.Name")


def local_volumes(spec: ServiceSpec) -> tuple[str, ...]:
    """Return the names of the volumes that tie a service to hosts, with their placeholders.

    There are none if the label `shoal.volumes.pin` is false.
    """
    container = spec.task_template.container_spec
    if container is None or not container.mounts:
        return ()
    if not shoal_labels.is_on(spec.labels, shoal_labels.PIN_VOLUMES, default=True):
        return ()
    return tuple(dict.fromkeys(each.source for each in container.mounts if _is_local(each)))


def is_on_local_disk(driver: str, options: Mapping[str, str]) -> bool:
    """Whether a volume with this driver and these options keeps data that only its host has."""
    kind = options.get("type", "").lower().removeprefix("fuse.")
    return driver in ("", "local") and kind not in (*_IN_MEMORY, *_ON_SERVERS)


def _is_local(mount: Mount) -> bool:
    if mount.type != "volume" or not mount.source:
        return False
    if "{{" in mount.source and any(each in mount.source for each in _NEW_FOR_EACH_TASK):
        return False
    driver = mount.volume_options.driver_config if mount.volume_options is not None else None
    return driver is None or is_on_local_disk(driver.name, driver.options)
