"""Warns about an image's VOLUME paths that have no mount in the service's spec.

Such an anonymous volume survives an update only for a single replica on the same node. Only a
task's node is certain to have the image, so it is queried once the task runs.
"""

import asyncio
import posixpath
from collections.abc import Container, Iterable, Sequence

import msgspec
import structlog

from manager.agents.node_queries import AskAgent
from manager.serving import is_wanted_and_running
from manager.view import View, adopted_volumes
from shoal.common.clock import monotonic
from shoal.model.apps.versions import short_name
from shoal.model.errors import ClusterError
from shoal.model.formats.json_names import SwarmJSON
from shoal.model.objects import Service, Task
from shoal.model.shoal_labels import PIN_VOLUMES
from shoal.model.volumes.data_mounts import data_mounts
from shoal.model.volumes.locations import OutdatedCopy

_log = structlog.get_logger(__name__)

_SECONDS = 5.0
"""Total timeout for all services, since the check delays the deploy's result."""


class _Mount(SwarmJSON, frozen=True):
    type: str
    destination: str


class _Container(SwarmJSON, frozen=True):
    mounts: tuple[_Mount, ...] | None


async def image_volume_notices(
    view: View, names: Iterable[str], ask: AskAgent, unchanged: Container[str] = ()
) -> list[str]:
    """Return a notice for each changed service with an unmounted VOLUME, if nodes respond."""
    notices = []
    deadline = monotonic() + _SECONDS
    for service in filter(None, map(view.service_named, names)):
        task = next(filter(is_wanted_and_running, view.tasks_of_service(service.id)), None)
        if task is None:
            continue
        try:
            async with asyncio.timeout_at(deadline):
                paths = (
                    [] if service.spec.name in unchanged else await _unlisted_volumes(task, ask)
                )
        except (ClusterError, TimeoutError, msgspec.MsgspecError) as error:
            _log.info("failed to read the image's volumes", task=task.id, reason=repr(error))
            continue
        notices += [_notice(view, service, paths)] if paths else []
        notices += [
            f"service {short_name(service.spec)} runs without its earlier data in {copy.path}:"
            f" that stays in volume {copy.volume} on {copy.hostname}"
            for copy in view.all_keyed(OutdatedCopy)
            if copy.path and copy.service == service.spec.name
            if copy.created_at >= task.created_at
        ]
    return notices


def _notice(view: View, service: Service, paths: Sequence[str]) -> str:
    start = f"service {short_name(service.spec)}: its image has VOLUME {' and '.join(paths)}"
    where = paths[0] if len(paths) == 1 else "PATH"
    advice = f"to keep its data, mount a named volume (NAME:{where})"
    adopted = adopted_volumes(view, service)
    if adopted is None or any(path not in adopted.names for path in paths):
        return f"{start}, and each new task gets a new one: {advice}"
    if not data_mounts(service.spec, read_only=True):  # the label would unpin those too
        advice += (
            f"; to get the image's files with each task, set the label {PIN_VOLUMES}=false"
        )
    return (
        f"{start}, which is kept across updates on {adopted.hostname} but starts empty on any"
        f" other node: {advice}"
    )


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
