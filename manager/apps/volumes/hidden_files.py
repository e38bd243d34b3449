"""Warns when a named volume hides files that a service's new image has changed.

An image fills a volume only while that is empty. The task's node has the volume and both
images, so it compares them once the new task runs.
"""

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from urllib.parse import urlencode

from manager.agents.node_queries import AskAgent, NodeQueries
from manager.state.serving import is_wanted_and_running
from manager.state.view import View
from shoal.model.api.routes.shoal_routes import HIDDEN_FILES
from shoal.model.apps.versions import app_of, short_name
from shoal.model.container import Mount
from shoal.model.defaults import image_of
from shoal.model.ids import NodeID
from shoal.model.objects import Service, Task
from shoal.model.rollouts import StoredStep
from shoal.model.states import TaskState
from shoal.model.volumes.local_volumes import volume_mounts

_SECONDS = 5.0
_NAMED = 3


async def hidden_file_warnings(
    view: View, steps: Mapping[str, StoredStep], ask: AskAgent
) -> list[str]:
    """Return a warning for each such volume of a rollout, as far as nodes respond."""
    queries = NodeQueries(ask, _SECONDS)
    async with asyncio.TaskGroup() as group:
        asked = [
            (service, mount, group.create_task(queries.read_or_none(node, target, list[str])))
            for name, step in steps.items()
            if (service := view.service_named(name)) is not None
            and service.id == step.service_id
            and service.spec_version != step.spec_version
            for mount, node, target in _questions(view, service)
        ]
    warnings: dict[str, str] = {}
    for service, mount, answer in asked:
        if files := answer.result():
            warnings.setdefault(mount.source, _warning(view, service, mount, files))
    return list(warnings.values())


def _questions(view: View, service: Service) -> Iterator[tuple[Mount, NodeID, str]]:
    image = image_of(service.spec)
    earlier = image_of(service.previous_spec) if service.previous_spec else image
    tasks = (t for t in view.tasks_of_service(service.id) if image_of(t.service_spec) == image)
    task = next(filter(_has_run, tasks), None)
    if earlier == image or task is None or not (task.node_id and task.status.container):
        return
    path = HIDDEN_FILES.path(id=task.status.container.container_id)
    for mount in volume_mounts(service.spec):
        if not (mount.volume_options and mount.volume_options.no_copy):
            query = urlencode({"path": mount.target, "earlier": earlier})
            yield mount, task.node_id, f"{path}?{query}"


def _has_run(task: Task) -> bool:
    return is_wanted_and_running(task) or task.status.state is TaskState.COMPLETE


def _warning(view: View, service: Service, mount: Mount, files: Sequence[str]) -> str:
    names = ", ".join(files[:_NAMED]) + (" and more" if len(files) > _NAMED else "")
    others = sorted(
        short_name(other.spec)
        for other in view.services_of_app(app_of(service.spec.labels))
        if other.id != service.id
        and any(used.source == mount.source for used in volume_mounts(other.spec))
    )
    shared = f", and build them into the image of {', '.join(others)} too" if others else ""
    return (
        f"service {short_name(service.spec)}: volume {mount.source} hides files that the new"
        f" image has changed in {mount.target} ({names}), because an image fills a volume only"
        f" once. To get the files of each image, remove that mount{shared}. For this image"
        " only, give the volume a new name. Either way, what the app wrote there stays behind"
        " in the old volume"
    )
