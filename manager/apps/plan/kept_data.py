"""Tells the data outside volumes that a command loses from the data that new tasks get."""

import posixpath
from collections.abc import Iterable, Mapping, Sequence

from msgspec.structs import replace

from manager.cluster_objects.wait_until import wait_until
from manager.state.app_policies import kept_files
from manager.state.view import View
from manager.store.memory import Memory
from shoal.model.apps.files.project_binds import seed_images
from shoal.model.container import Mount
from shoal.model.defaults import mounts_in
from shoal.model.ids import ServiceID
from shoal.model.objects import Task
from shoal.model.sidecars import is_sidecar
from shoal.model.spec.service import ServiceSpec
from shoal.model.volumes.container_data import ContainerData, FoundData
from shoal.model.volumes.local_volumes import volume_mounts
from shoal.model.volumes.locations import NodeVolumes

_STATUS_SECONDS = 2.0
"""How long a node gets to put the result of a search into its task's status."""


def by_service(containers: Iterable[ContainerData]) -> dict[str, list[FoundData]]:
    """Return the containers' data by service ID, without the services that have none."""
    found: dict[str, list[FoundData]] = {}
    for data in containers:
        found.setdefault(data.service, []).extend(data.found)
    return {key: sorted(own, key=lambda data: data.path) for key, own in found.items() if own}


async def lost_data(
    memory: Memory,
    containers: Sequence[ContainerData],
    successors: Mapping[str, ServiceSpec],
    planned: Sequence[ServiceSpec] = (),
) -> dict[str, list[FoundData]]:
    """Return the data that new tasks would not get, by service ID.

    The leader decides by the tasks' statuses, so only what is stored there counts as kept.
    `successors` are the specs of the new tasks, and lack a service that loses containers.
    `planned` are all specs that the command writes.
    """

    def lost(*, as_stored: bool) -> list[ContainerData]:
        return [
            _without_kept(
                memory, data, successors.get(data.service), planned, as_stored=as_stored
            )
            for data in containers
        ]

    await wait_until(
        memory, lambda: lost(as_stored=True) == lost(as_stored=False), _STATUS_SECONDS
    )
    return by_service(lost(as_stored=True))


def _without_kept(
    view: View,
    data: ContainerData,
    spec: ServiceSpec | None,
    planned: Sequence[ServiceSpec],
    *,
    as_stored: bool,
) -> ContainerData:
    task = _task_of(view, data)
    if spec is None or task is None:
        return data
    found = [d for d in data.found if not (task.ended and _is_copied_by_hand(task, spec, d))]
    paths = [finding.path for finding in found if not finding.anonymous_volume]
    paths = [path for path in paths if not as_stored or path in kept_files.stored_paths(task)]
    files = {finding.path for finding in found if finding.directory not in ("", finding.path)}
    hidden = files & {posixpath.normpath(mount.target) for mount in volume_mounts(spec)}
    kept = set(_kept_paths(view, task, spec, paths, planned)) - hidden  # a volume is no file
    return replace(data, found=tuple(d for d in found if d.path not in kept))


def _kept_paths(
    view: View,
    task: Task,
    spec: ServiceSpec,
    paths: Sequence[str],
    planned: Sequence[ServiceSpec],
) -> Sequence[str]:
    if is_sidecar(spec) or not kept_files.home_of(view, task):
        return ()
    if task.ended:
        found = kept_files.handover_in_slot(view, kept_files.tasks_of_slot(view, task), spec)
    else:
        found = kept_files.handover(view, task, spec, paths)
    if found is None or found.source.id != task.id:
        return ()
    others = [s for s in (*planned, *(s.spec for s in view.services())) if s.name != spec.name]
    filled = [mount for mount in found.volumes if _stays_empty(view, task, mount, others)]
    return [
        p for p in found.paths if not found.volumes or kept_files.mount_at(spec, p) in filled
    ]


def _stays_empty(view: View, task: Task, mount: Mount, others: Iterable[ServiceSpec]) -> bool:
    """Whether a volume is new, and no other service could write to it or place it first."""
    known = view.keyed(NodeVolumes, task.node_id or "")
    if known is None or mount.source in known.report.other:
        return False
    is_shared = any(m.source == mount.source for spec in others for m in volume_mounts(spec))
    return known.report.lacks(mount.source) and not is_shared


def _is_copied_by_hand(task: Task, spec: ServiceSpec, data: FoundData) -> bool:
    """Whether the stopped service gets a folder of the project, as its problem advises."""
    old = {mount.source for mount in mounts_in(task.service_spec)}
    new = [m for m in mounts_in(spec) if m.source not in old and any(seed_images(m))]
    return bool(new) if data.has_image_files else kept_files.mount_at(spec, data.path) in new


def _task_of(view: View, data: ContainerData) -> Task | None:
    for task in view.tasks_of_service(ServiceID(data.service)):
        if task.status.container and task.status.container.container_id == data.container:
            return task
    return None
