"""Refuses to deploy a replicated volume through a manager that would ignore its label."""

from collections.abc import Iterator, Mapping

from shoal.cli.client.api import Client, UnknownRoute
from shoal.cli.compose.project import Project
from shoal.model.api.routes.shoal_routes import REPLICATED_VOLUME_LIST
from shoal.model.errors import FailedPrecondition, PermissionDenied
from shoal.model.shoal_labels import COPIES
from shoal.model.volumes.copies_label import wants_copies


async def check_manager_replicates(client: Client, project: Project) -> None:
    if not any(wants_copies({COPIES: str(value)}) for value in _label_values(project.document)):
        return
    # COMPAT(peer 0.2): A manager before 0.3 would ignore the label.
    try:
        await client.send("GET", REPLICATED_VOLUME_LIST.path())
    except (UnknownRoute, PermissionDenied) as error:  # unknown routes are for admins
        raise FailedPrecondition(
            f"the label {COPIES} needs Shoal 0.3, and {client.url} would keep one copy only:"
            " upgrade the cluster, or remove the label"
        ) from error


def _label_values(element: object) -> Iterator[object]:
    """Yield the label's values, of top-level volumes and of single mounts."""
    if isinstance(element, Mapping):
        if COPIES in element:
            yield element[COPIES]
        element = list(element.values())
    for inner in element if isinstance(element, list) else ():
        yield from _label_values(inner)
