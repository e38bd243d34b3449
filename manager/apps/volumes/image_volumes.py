"""A deploy's notices about anonymous volumes, such as those of an image's VOLUME.

Each is announced once. The managers know the volumes that a single replica keeps. For other
services only a task's node is certain to have the image, so it is queried once the task runs.
"""

import asyncio
import posixpath
from collections import defaultdict
from collections.abc import Container, Iterable, Iterator, Sequence

import msgspec
import structlog

from manager.agents.node_queries import AskAgent
from manager.orchestration.scheduler.anonymous_claims import pins_once_written
from manager.state.serving import is_wanted_and_running
from manager.state.view import View, adopted_volumes, has_one_pinned_replica
from shoal.common.clock import monotonic
from shoal.model.apps.versions import app_of, short_name
from shoal.model.errors import ClusterError
from shoal.model.formats.json_names import SwarmJSON
from shoal.model.objects import Service, Task
from shoal.model.shoal_labels import PIN_VOLUMES, UNPIN_PATHS, is_on
from shoal.model.volumes.locations import OutdatedCopy
from shoal.model.volumes.written_volumes import AppImageVolumes, ImageVolume

_log = structlog.get_logger(__name__)

_SECONDS = 5.0
"""Total timeout for all services, since the check delays the deploy's result."""


class _Mount(SwarmJSON, frozen=True):
    type: str
    destination: str


class _Container(SwarmJSON, frozen=True):
    mounts: tuple[_Mount, ...] | None


async def unannounced_volumes(
    view: View, names: Iterable[str], ask: AskAgent, unchanged: Container[str] = ()
) -> list[ImageVolume]:
    """Return the volumes that may hold data and had no notice yet, as far as nodes respond."""
    found: list[ImageVolume] = []
    deadline = monotonic() + _SECONDS
    for service in filter(None, map(view.service_named, names)):
        spec, task = service.spec, _running_task(view, service)
        record = view.keyed(AppImageVolumes, app_of(spec.labels))
        if record is None or not is_on(spec.labels, PIN_VOLUMES, default=True):
            continue
        adopted = adopted_volumes(view, service)
        paths = sorted(adopted.names) if adopted is not None else []
        if adopted is None and task is not None and spec.name not in unchanged:
            try:
                async with asyncio.timeout_at(deadline):
                    paths = await _unlisted_volumes(task, ask)
            except (ClusterError, TimeoutError, msgspec.MsgspecError) as error:
                _log.info("failed to read image's volumes", task=task.id, reason=repr(error))
        volumes = (
            ImageVolume(service=spec.name, path=path, is_kept=has_one_pinned_replica(spec))
            for path in paths
            if pins_once_written(view, spec, path)
        )
        found += (volume for volume in volumes if volume not in record.announced)
    return found


def image_volume_notices(view: View, volumes: Sequence[ImageVolume]) -> Iterator[str]:
    """Yield one notice for the volumes that are kept, and one for the others."""
    if kept := _listed(view, (volume for volume in volumes if volume.is_kept)):
        yield (
            f"anonymous volumes of {kept}: once a service has written there, it waits for that"
            " node instead of starting empty elsewhere. For a path without data, set the label"
            f" {UNPIN_PATHS}=PATH"
        )
    if unkept := _listed(view, (volume for volume in volumes if not volume.is_kept)):
        yield (
            f"anonymous volumes of {unkept}: each new task gets an empty one. To keep the data,"
            " mount a named volume (NAME:PATH)"
        )


def left_data_notices(view: View, names: Iterable[str]) -> Iterator[str]:
    """Yield a notice for each volume that a service's running task has left behind."""
    for service in filter(None, map(view.service_named, names)):
        if (task := _running_task(view, service)) is None:
            continue
        yield from (
            f"service {short_name(service.spec)} runs without its earlier data in {copy.path}:"
            f" that stays in volume {copy.volume} on {copy.hostname}"
            for copy in view.all_keyed(OutdatedCopy)
            if copy.path and copy.service == service.spec.name
            if copy.created_at >= task.created_at
        )


def _running_task(view: View, service: Service) -> Task | None:
    return next(filter(is_wanted_and_running, view.tasks_of_service(service.id)), None)


def _listed(view: View, volumes: Iterable[ImageVolume]) -> str:
    paths = defaultdict[str, list[str]](list)
    for volume in volumes:
        service = view.service_named(volume.service)
        paths[short_name(service.spec) if service else volume.service].append(volume.path)
    return ", ".join(f"{name} ({' '.join(own)})" for name, own in paths.items())


async def _unlisted_volumes(task: Task, ask: AskAgent) -> list[str]:
    spec, container = task.service_spec.task_template.container_spec, task.status.container
    if spec is None or container is None or task.node_id is None:
        return []
    _, body = await ask(task.node_id, f"/containers/{container.container_id}/json", {})
    mounts = msgspec.json.decode(body, type=_Container).mounts or ()
    volumes = {
        posixpath.normpath(mount.destination) for mount in mounts if mount.type == "volume"
    }
    return sorted(volumes - {posixpath.normpath(mount.target) for mount in spec.mounts})
