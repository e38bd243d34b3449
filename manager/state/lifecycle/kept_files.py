"""Decides which task gets the files of a container that has data outside volumes. Pure.

A task's status has the paths at which its node has found such data. A later task of the slot
continues with the container's files if its container settings are the same, as after a restart
under Docker. Otherwise it gets a copy of the data in each volume that is new at those paths.
Either way it runs on the same node, and starts after the earlier task has ended.
"""

import posixpath
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from manager.state.lifecycle.container_data import is_checked
from manager.state.serving import is_down
from manager.state.view import View, creation_order, has_one_pinned_replica, is_shutting_down
from shoal.model.apps.files.project_binds import seed_images
from shoal.model.container import Mount
from shoal.model.defaults import mounts_in
from shoal.model.formats.paths import is_within
from shoal.model.objects import Node, Service, Task
from shoal.model.services.constraints import first_unmet, parse_all
from shoal.model.shoal_labels import ignored_paths
from shoal.model.spec.service import ServiceSpec
from shoal.model.spec.task import ContainerSpec
from shoal.model.states import Availability, TaskState
from shoal.model.volumes.copies_label import labelled_volumes
from shoal.model.volumes.locations import NodeVolumes


class Handover(NamedTuple):
    """What a new task gets from the container of `source`.

    Attributes:
        paths: those with data that it gets.
        volumes: the new volumes that get a copy. Without any, it gets all files.
    """

    source: Task
    paths: tuple[str, ...]
    volumes: tuple[Mount, ...] = ()


def stored_paths(task: Task) -> tuple[str, ...]:
    """Return the paths at which the task's node has found data outside its volumes."""
    return task.status.container.data_paths if task.status.container is not None else ()


def handover(
    view: View, source: Task, spec: ServiceSpec, paths: Iterable[str]
) -> Handover | None:
    """Return what a task with `spec` would get of the data that `source` has at `paths`."""
    ignored = ignored_paths(spec.labels)
    wanted = tuple(p for p in paths if not any(is_within(p, top) for top in ignored))
    node = view.node(source.node_id) if source.node_id is not None else None
    if not wanted or node is None or source.desired_state is TaskState.REMOVE:
        return None
    if not is_checked(view, spec) or _is_sent_away(source, spec, node):
        return None
    if _container_of(spec) == _container_of(source.service_spec):
        return Handover(source, wanted)
    volumes = {
        path: mount
        for path in wanted
        if (mount := mount_at(spec, path)) and _can_fill(view, spec, mount, node)
    }
    unique = {mount.target: mount for mount in volumes.values()}
    return Handover(source, tuple(volumes), tuple(unique.values())) if volumes else None


def handover_in_slot(view: View, earlier: Iterable[Task], spec: ServiceSpec) -> Handover | None:
    """Return what a task with `spec` gets from the earlier tasks of its slot.

    Tasks that have failed in between are passed over, so that a rollback finds the files. Those
    that were left at a failover or a drain are outdated, and never come back.
    """
    later: list[Task] = []
    for task in sorted(earlier, key=creation_order, reverse=True):
        if found := handover(view, task, spec, stored_paths(task)):
            return None if any(_has_gone_on(other, found, spec) for other in later) else found
        later.append(task)
    return None


def handover_to(view: View, task: Task) -> Handover | None:
    """Return what a task that has not started yet gets. The service's present labels count."""
    service = view.service(task.service_id)
    if service is None:
        return None
    order = creation_order(task)
    slot = tasks_of_slot(view, task)
    earlier = (other for other in slot if creation_order(other) < order)
    return handover_in_slot(
        view, earlier, replace(task.service_spec, labels=service.spec.labels)
    )


def holders(view: View, service: Service) -> list[Task]:
    """Return the tasks that have data, and those that have ended but would pass it on."""
    found = []
    for task in filter(stored_paths, view.tasks_of_service(service.id)):
        if not task.ended:
            found.append(task)
        elif kept := handover_in_slot(view, tasks_of_slot(view, task), service.spec):
            found += [task] if kept.source is task and not kept.volumes else []
    return found


def tasks_of_slot(view: View, task: Task) -> list[Task]:
    return [
        other
        for other in view.tasks_of_service(task.service_id)
        if other.slot == task.slot and (task.slot or other.node_id == task.node_id)
    ]


def home_of(view: View, source: Task) -> Node | None:
    """Return the node on which a successor must run; None if the task has to leave it."""
    node = view.node(source.node_id) if source.node_id is not None else None
    if node is None or source.moves or node.spec.availability == Availability.DRAIN:
        return None
    return None if is_down(node) and not is_shutting_down(view, node.id) else node


def last_holder(slot: Sequence[Task]) -> Task | None:
    """Return the newest task with data, unless a later one runs. `slot` is sorted by age."""
    for task in reversed(slot):
        if stored_paths(task):
            return task
        if task.status.state is TaskState.RUNNING:
            break
    return None


def mount_at(spec: ServiceSpec, path: str) -> Mount | None:
    """Return the innermost mount that covers a path."""
    covering = (m for m in mounts_in(spec) if is_within(path, posixpath.normpath(m.target)))
    return max(covering, key=lambda mount: len(posixpath.normpath(mount.target)), default=None)


def _has_gone_on(later: Task, found: Handover, spec: ServiceSpec) -> bool:
    """Whether the slot has gone on without the files. Only a rollback returns to them."""
    source = found.source
    if later.status.container is None:
        return False
    is_last = not later.ended or later.status.timestamp > source.status.timestamp
    has_outlived = source.ended and is_last
    if _container_of(later.service_spec) != _container_of(spec):
        return has_outlived and bool(found.volumes)
    is_elsewhere = later.node_id != source.node_id
    return later.status.state is TaskState.RUNNING or (has_outlived and is_elsewhere)


def _is_sent_away(source: Task, spec: ServiceSpec, node: Node) -> bool:
    """Whether the owner has added a constraint that the node does not meet."""
    old, new = source.spec.placement, spec.task_template.placement
    added = {*(new.constraints if new else ())} - {*(old.constraints if old else ())}
    return first_unmet(parse_all(sorted(added)), node) is not None


def _can_fill(view: View, spec: ServiceSpec, mount: Mount, node: Node) -> bool:
    """Whether a mount is a whole local volume of one replica, which no other node has."""
    options = mount.volume_options
    driver = options.driver_config if options is not None else None
    if mount.type != "volume" or not mount.source or "{{" in mount.source or mount.read_only:
        return False
    if driver is not None and (driver.name not in ("", "local") or driver.options):
        return False
    if (options is not None and options.subpath) or any(seed_images(mount)):
        return False
    if not has_one_pinned_replica(spec) or mount.source in labelled_volumes(spec):
        return False
    return not any(
        mount.source in known.report.local
        for other in view.nodes()
        if other.id != node.id and (known := view.keyed(NodeVolumes, other.id))
    )


def _container_of(spec: ServiceSpec) -> ContainerSpec:
    container = spec.task_template.container_spec or ContainerSpec()
    return replace(container, mounts=tuple(sorted(container.mounts, key=lambda m: m.target)))
