"""Decides which task gets the files that a container has outside its volumes. Pure.

A later task of the slot continues with them if its container settings are the same, and it runs
on the same node, as after a restart under Docker. That needs no knowledge of the files.

A task's status also has the paths at which its node has recognized data. Only that keeps a
successor on the node, and makes it start after the earlier task has ended. If the settings have
changed, the successor gets a copy of that data in each volume that is new at those paths.
"""

import posixpath
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from manager.state.app_policies.container_data import is_checked
from manager.state.serving import is_down, is_on_down_node
from manager.state.stop_times import stop_limit
from manager.state.view import View, creation_order, has_one_pinned_replica, is_shutting_down
from shoal.model.apps.files.project_binds import seed_images
from shoal.model.container import Mount
from shoal.model.defaults import mounts_in
from shoal.model.formats.paths import is_within
from shoal.model.ids import ServiceID
from shoal.model.objects import Node, Service, Task
from shoal.model.services.constraints import first_unmet, parse_all
from shoal.model.shoal_labels import ignored_paths
from shoal.model.spec.service import ServiceSpec
from shoal.model.spec.task import ContainerSpec
from shoal.model.states import Availability, TaskState
from shoal.model.stored_causes import Why, parse_cause
from shoal.model.volumes.copies_label import labelled_volumes
from shoal.model.volumes.locations import NodeVolumes

_RESTARTS_PER_RECREATION = 1_000_000
"""`force_update` counts both restarts and `--force-recreate`, in its lower and upper digits. So
each task's spec tells the two apart, and a manager of any release preserves that.
"""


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
    if has_same_container(spec, source.service_spec):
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


def has_files(task: Task) -> bool:
    """Whether the task's node can give its writable layer to a later task."""
    return task.status.container is not None and task.status.container.has_files


def slots_with_files(view: View, service: ServiceID) -> dict[object, list[Task]]:
    """Return the tasks that have files, oldest first. `slot_name` gives the keys."""
    slots: dict[object, list[Task]] = {}
    for task in sorted(filter(has_files, view.tasks_of_service(service)), key=creation_order):
        slots.setdefault(slot_name(task), []).append(task)
    return slots


def slot_name(task: Task) -> object:
    return task.slot or task.node_id


def file_source(view: View, task: Task, slot: Sequence[Task]) -> Task | None:
    """Return the task whose files a new one gets on the same node. `slot` is sorted by age.

    Tasks of a release that has failed are passed over, so that its rollback finds the files. So
    are those that stood in on other nodes during a reboot.
    """
    service, order = view.service(task.service_id), creation_order(task)
    if service is None or not is_checked(view, service.spec):
        return None
    earlier = [
        other
        for other in slot
        if creation_order(other) < order and other.desired_state is not TaskState.REMOVE
        if other.status.state is not TaskState.FAILED or _is_restart(task, other)
    ]
    last = last_with_files(view, earlier)
    if last is None or not _is_restart(task, last):
        return None
    if task.node_id in (None, last.node_id):
        return last
    here = last_with_files(view, (other for other in earlier if other.node_id == task.node_id))
    is_back = here is not None and parse_cause(here.moves).kind is Why.SHUTTING_DOWN
    return here if here is not None and is_back and _is_restart(task, here) else None


def last_with_files(view: View, slot: Iterable[Task]) -> Task | None:
    """Return the task that has the slot's current files. `slot` is sorted by age."""
    last = None
    for task in filter(has_files, slot):
        if last is None or not _has_outlived(view, last, task):
            last = task
    return last


def leaves_files(view: View, task: Task) -> bool:
    """Whether a task is stopping because its slot starts again on another node."""
    service = view.service(task.service_id)
    if task.wanted or not has_files(task) or service is None:
        return False
    if task.moves:
        return True
    if not task.slot or task.desired_state is TaskState.REMOVE:
        return False
    if not passes_files(task, service.spec):
        return False
    node = view.node(task.node_id) if task.node_id is not None else None
    if node is not None and node.spec.availability == Availability.DRAIN:
        return True
    return any(
        other.wanted and other.node_id not in (None, task.node_id)
        for other in tasks_of_slot(view, task)
    )


def passes_files(earlier: Task, spec: ServiceSpec) -> bool:
    """Whether a task with `spec` may continue with the files of an earlier one."""
    old = earlier.service_spec
    return _recreations(spec) == _recreations(old) and has_same_container(spec, old)


def has_same_container(one: ServiceSpec, other: ServiceSpec) -> bool:
    return _container_of(one) == _container_of(other)


def recreating_count(spec: ServiceSpec) -> int:
    """Return a `force_update` whose tasks get no files, unlike those of the next number."""
    return (_recreations(spec) + 1) * _RESTARTS_PER_RECREATION


def _recreations(spec: ServiceSpec) -> int:
    return spec.task_template.force_update // _RESTARTS_PER_RECREATION


def _is_restart(task: Task, earlier: Task) -> bool:
    return passes_files(earlier, task.service_spec)


def _has_outlived(view: View, old: Task, new: Task) -> bool:
    """Whether a task has run on after its successor's end, and not only until it stopped."""
    if not new.ended or old.status.state is TaskState.ORPHANED:
        return False
    if not old.ended:
        return old.wanted and not is_on_down_node(view, old)
    if old.status.state is not TaskState.SHUTDOWN:
        return old.status.timestamp > new.status.timestamp
    is_later = old.status.timestamp > new.status.timestamp + stop_limit(view, old.service_spec)
    return is_later and new.replaces == old.id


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
    if not has_same_container(later.service_spec, spec):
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
