"""The volumes of a service whose data is on one host's disk. Pure.

Tasks with such a volume are pinned to the node that has it
(`manager.orchestration.scheduler.volume_hosts`) and update stop-first, so that two versions
share files only if the user allows it.
"""

import re
from collections.abc import Callable, Mapping

from shoal.model import shoal_labels
from shoal.model.container import Mount
from shoal.model.nodes.plugins import is_volume_plugin
from shoal.model.objects import Service, Task
from shoal.model.services.template import Context, expand, is_per_task
from shoal.model.spec.service import ServiceSpec
from shoal.model.spec.task import TaskSpec
from shoal.model.states import UpdateOrder
from shoal.model.volumes.database_mounts import exclusive_database_files

_IN_MEMORY = ("ramfs", "tmpfs")
_ON_SERVERS = (
    *("9p", "ceph", "cifs", "davfs", "efs", "gfs2", "glusterfs", "lustre"),
    *("nfs", "nfs4", "ocfs2", "rclone", "s3fs", "smb3", "sshfs"),
)
IsShared = Callable[[str], bool]
"""Called with a volume plugin's name; returns whether its scope is `global`."""


def local_volumes(spec: ServiceSpec, is_shared: IsShared = lambda _: True) -> tuple[str, ...]:
    """Return the volumes that pin a service to nodes; names may have placeholders.

    There are none if the label `shoal.volumes.pin` is false. Plugin volumes are included only
    if `is_shared` reports a local scope.
    """
    return _names(spec.task_template, spec.labels, is_shared)


def volumes_of_task(
    task: Task, current: ServiceSpec, is_shared: IsShared = lambda _: True
) -> tuple[str, ...]:
    """Return a task's local volumes, using the labels of the `current` service spec.

    Placeholders are expanded, except node placeholders, since no node is chosen yet.
    """
    names = _names(task.spec, current.labels, is_shared)
    if not names:
        return ()
    context = _context(task.service_id, task.service_spec, str(task.slot or task.node_id))
    return tuple(filter(None, (expand(name, context) for name in names)))


def volumes_of_slot(service: Service, slot: int, is_shared: IsShared) -> dict[str, str]:
    """Map the expanded names of a slot's local volumes to their mount sources."""
    context = _context(service.id, service.spec, str(slot))
    return {
        expand(source, context): source for source in local_volumes(service.spec, is_shared)
    }


def _context(service_id: str, spec: ServiceSpec, slot: str) -> Context:
    return Context(
        service_id=service_id,
        service_name=spec.name,
        service_labels=spec.labels,
        node_id="{{.Node.ID}}",
        node_hostname="{{.Node.Hostname}}",
        node_architecture="{{.Node.Platform.Architecture}}",
        task_slot=slot,
    )


def volume_mounts(spec: ServiceSpec) -> list[Mount]:
    """Return a service's mounts of named volumes, whether they are local or not."""
    container = spec.task_template.container_spec
    mounts = container.mounts if container is not None else ()
    return [mount for mount in mounts if mount.type == "volume" and mount.source]


def may_be_same(one: str, other: str) -> bool:
    """Whether two volume names can be equal for some values of their placeholders."""
    if not other or "{{" not in one + other:
        return one == other
    starts = zip(*(name.partition("{{")[0] for name in (one, other)), strict=False)
    ends = zip(*(reversed(name.rpartition("}}")[2]) for name in (one, other)), strict=False)
    return all(x == y for x, y in (*starts, *ends))


def is_named_by_node(volume: str) -> bool:
    """Whether a name from `volumes_of_task` differs from node to node."""
    return "{{" in volume


def is_on_local_disk(driver: str, options: Mapping[str, str]) -> bool:
    """Whether a volume with this driver and options stores its data on the local disk.

    Only for drivers with the scope `local`. Network storage plugins such as rclone report that
    scope too, because each host keeps its own volume list, so they are recognized by name.
    """
    kind = options.get("type", "").lower().removeprefix("fuse.")
    words = re.split(r"[-_.]", driver.lower().rpartition("/")[2].partition(":")[0])
    return {kind, *words}.isdisjoint((*_IN_MEMORY, *_ON_SERVERS))


def is_network_filesystem(filesystem: str) -> bool:
    """Whether a mount type, such as `nfs4` or `fuse.sshfs`, is a network file system."""
    return filesystem.removeprefix("fuse.") in (
        *_ON_SERVERS,
        "afs",
        "beegfs",
        "gpfs",
        "juicefs",
    )


def volume_warnings(spec: ServiceSpec) -> list[str]:
    """Return a warning for each setting that a local volume or a database's files override."""
    orders = [config.order for config in (spec.update_config, spec.rollback_config) if config]
    overlaps = shoal_labels.is_on(spec.labels, shoal_labels.OVERLAP)
    asks_start_first = UpdateOrder.START_FIRST in orders and not overlaps
    warnings = []
    if asks_start_first and (files := exclusive_database_files(spec)):
        warnings.append(
            "the order start-first has no effect: two database servers would corrupt"
            f" {files[0].description}, so the old task stops first. To end this warning, set"
            " the order to stop-first"
        )
    if not (volumes := local_volumes(spec)):
        return warnings
    cause = f"has no effect: tasks with the local volume {volumes[0]} stay on their node"
    unpin = f"if its data may be lost, set the label {shoal_labels.PIN_VOLUMES}=false"
    if asks_start_first and not warnings:
        warnings.append(
            f"the order start-first {cause} and stop first; if two tasks may use the volume at"
            f" once, set `x-shoal-overlap: true` or the label {shoal_labels.OVERLAP}=true"
        )
    if shoal_labels.is_on(spec.labels, shoal_labels.REBALANCE):
        warnings.append(f"{shoal_labels.REBALANCE} {cause}; {unpin}")
    return warnings


def _names(
    template: TaskSpec, labels: Mapping[str, str], is_shared: IsShared
) -> tuple[str, ...]:
    container = template.container_spec
    if container is None or not container.mounts:
        return ()
    if not shoal_labels.is_on(labels, shoal_labels.PIN_VOLUMES, default=True):
        return ()
    return tuple(
        dict.fromkeys(mount.source for mount in container.mounts if _is_local(mount, is_shared))
    )


def _is_local(mount: Mount, is_shared: IsShared) -> bool:
    if mount.type != "volume" or not mount.source:
        return False
    if is_per_task(mount.source):
        return False
    driver = mount.volume_options.driver_config if mount.volume_options is not None else None
    if driver is not None and is_volume_plugin(driver.name) and is_shared(driver.name):
        return False
    return driver is None or is_on_local_disk(driver.name, driver.options)
