"""Decides whether a data image is still needed to seed volumes. Pure.

A data image holds a project's large untracked files. It is deleted once every volume that it
was uploaded for has been seeded, to avoid two extra copies on disk.
"""

from collections.abc import Iterable

from manager.state.view import View, primary_of
from shoal.model.apps.files.project_binds import SeedState, content_digest, seed_images
from shoal.model.apps.service_images import image_names
from shoal.model.defaults import is_global, mounts_in
from shoal.model.objects import Node
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import TaskState
from shoal.model.volumes.locations import NodeVolumes, OutdatedCopy, copy_name


def volumes_to_ask(
    view: View, specs: Iterable[ServiceSpec], image: str
) -> list[tuple[Node, str]]:
    """Return the volumes that are seeded from an image, each with its node.

    Empty if the image is needed regardless: a volume does not exist yet, a task is about to
    start, or a global service will need it on nodes that join later.
    """
    names: set[str] = set()
    for spec in specs:
        seeded = {mount.source for mount in mounts_in(spec) if image in seed_images(mount)}
        if seeded and (is_global(spec) or _has_unstarted_task(view, spec.name, image)):
            return []
        names |= seeded
    found = [(node, name) for name in sorted(names) for node in _nodes_with(view, name)]
    return found if {name for _, name in found} == names else []


def is_done_with(state: SeedState | None, image: str) -> bool:
    """Whether a volume no longer needs the data image; False if its state is unknown."""
    return state is not None and (content_digest(image) in state.applied or state.is_written)


def _has_unstarted_task(view: View, service_name: str, image: str) -> bool:
    service = view.service_named(service_name)
    return service is not None and any(
        task.wanted
        and task.status.state < TaskState.RUNNING
        and image in image_names(task.service_spec)
        for task in view.tasks_of_service(service.id)
    )


def _nodes_with(view: View, volume: str) -> list[Node]:
    return [
        node
        for node in view.nodes()
        if (known := view.keyed(NodeVolumes, node.id)) is not None
        and volume in known.report.local
        and view.keyed(OutdatedCopy, copy_name(node.id, volume)) is None
        and primary_of(view, volume) in (None, node.id)
    ]
