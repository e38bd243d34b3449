"""The volumes of a service whose data is on one host's disk. Pure.

Tasks with such a volume stay on the host that has it
(`manager.orchestration.scheduler.volume_hosts`), and update stop-first, so that two versions
use the same files at once only if the user allows it.
"""

import re
from collections.abc import Callable, Mapping

from shoal.model import shoal_labels
from shoal.model.container import Mount
from shoal.model.objects import Service, Task
from shoal.model.plugins import is_volume_plugin
from shoal.model.spec.service import ServiceSpec
from shoal.model.spec.task import TaskSpec
from shoal.model.states import UpdateOrder
from shoal.model.template import Context, expand

_IN_MEMORY = ("ramfs", "tmpfs")
_ON_SERVERS = (
    *("9p", "ceph", "cifs", "davfs", "efs", "gfs2", "glusterfs", "lustre"),
    *("nfs", "nfs4", "ocfs2", "rclone", "s3fs", "smb3", "sshfs"),
)
_NEW_FOR_EACH_TASK = (".Task.ID", ".Task.Name")
IsShared = Callable[[str], bool]
"""Whether the plugin of this name has the scope `global`."""


def local_volumes(spec: ServiceSpec, is_shared: IsShared = lambda _: True) -> tuple[str, ...]:
    """Return the names of the volumes that tie a service to hosts, with their placeholders.

    There are none if the label `shoal.volumes.pin` is false. Volumes of plugins count only for
    a caller who knows their scopes.
    """
    return _names(spec.task_template, spec.labels, is_shared)


def volumes_of_task(
    task: Task, current: ServiceSpec, is_shared: IsShared = lambda _: True
) -> tuple[str, ...]:
    """Return a task's local volumes; `current` is the spec of its service, whose labels count.

    Placeholders are replaced, except those for the node, which is yet to be chosen.
    """
    names = _names(task.spec, current.labels, is_shared)
    if not names:
        return ()
    context = _context(task.service_id, task.service_spec, str(task.slot or task.node_id))
    return tuple(filter(None, (expand(each, context) for each in names)))


def volumes_of_slot(service: Service, slot: int, is_shared: IsShared) -> dict[str, str]:
    """Return the sources of a service's local volumes, by the names of `volumes_of_task`."""
    context = _context(service.id, service.spec, str(slot))
    return {expand(each, context): each for each in local_volumes(service.spec, is_shared)}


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
    """Whether two names of volumes can be equal, whatever their placeholders stand for."""
    if not other or "{{" not in one + other:
        return one == other
    starts = zip(*(name.partition("{{")[0] for name in (one, other)), strict=False)
    ends = zip(*(reversed(name.rpartition("}}")[2]) for name in (one, other)), strict=False)
    return all(x == y for x, y in (*starts, *ends))


def is_named_by_node(volume: str) -> bool:
    """Whether a name from `volumes_of_task` differs from node to node."""
    return "{{" in volume


def is_on_local_disk(driver: str, options: Mapping[str, str]) -> bool:
    """Whether a volume with this driver and these options keeps data that only its host has.

    It is for drivers of the scope `local`. Plugins for file servers, rclone's for example, have
    that scope too, because each host keeps its own list of volumes: their names show it.
    """
    kind = options.get("type", "").lower().removeprefix("fuse.")
    words = re.split(r"[-_.]", driver.lower().rpartition("/")[2].partition(":")[0])
    return {kind, *words}.isdisjoint((*_IN_MEMORY, *_ON_SERVERS))


def is_network_filesystem(filesystem: str) -> bool:
    """Whether a mount's type, such as `nfs4` or `fuse.sshfs`, is that of a file server."""
    return filesystem.removeprefix("fuse.") in (
        *_ON_SERVERS,
        "afs",
        "beegfs",
        "gpfs",
        "juicefs",
    )


def volume_warnings(spec: ServiceSpec) -> list[str]:
    """Return a sentence for each setting that has no effect because of a local volume."""
    if not (volumes := local_volumes(spec)):
        return []
    orders = [each.order for each in (spec.update_config, spec.rollback_config) if each]
    overlaps = shoal_labels.is_on(spec.labels, shoal_labels.OVERLAP)
    cause = f"has no effect: tasks with the local volume {volumes[0]} stay on their host"
    unpin = f"if its data may be lost, set the label {shoal_labels.PIN_VOLUMES}=false"
    warnings = []
    if UpdateOrder.START_FIRST in orders and not overlaps:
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
        dict.fromkeys(each.source for each in container.mounts if _is_local(each, is_shared))
    )


def _is_local(mount: Mount, is_shared: IsShared) -> bool:
    if mount.type != "volume" or not mount.source:
        return False
    if "{{" in mount.source and any(each in mount.source for each in _NEW_FOR_EACH_TASK):
        return False
    driver = mount.volume_options.driver_config if mount.volume_options is not None else None
    if driver is not None and is_volume_plugin(driver.name) and is_shared(driver.name):
        return False
    return driver is None or is_on_local_disk(driver.name, driver.options)
