"""Has a node fetch a service's image before it gets a task of the service."""

from collections.abc import Iterable

from manager.agents.connector import AgentConnector
from manager.cluster_objects.credentials import registry_auth_of
from manager.cluster_objects.image_logins import source_login
from manager.images.copies import fetch_image
from manager.state.pull_policies import is_never_pulled
from manager.state.serving import is_deployed_app
from manager.state.view import View
from manager.store.encryption import Sealer
from shoal.common.engine_http.callers import acting_as
from shoal.model.access.audit import SHOAL
from shoal.model.apps.files.project_binds import is_data_image
from shoal.model.apps.service_images import image_names
from shoal.model.apps.versions import app_of
from shoal.model.defaults import image_of, image_registry
from shoal.model.formats.image_reference import parse_reference
from shoal.model.objects import Node, Service
from shoal.model.spec.service import ServiceSpec


def task_login(view: View, sealer: Sealer, service: Service) -> str:
    """Return the `X-Registry-Auth` that a task of the service would get."""
    return registry_auth_of(sealer, service) or source_login(view, sealer, service.spec)


async def fetch_for_service(
    view: View, agents: AgentConnector, sealer: Sealer, node: Node, service: Service
) -> None:
    """Use the login that a task would get. The image's name must have a digest."""
    await _fetch(view, agents, sealer, node, service, [image_of(service.spec)])


async def fetch_all_for_service(
    view: View, agents: AgentConnector, sealer: Sealer, node: Node, service: Service
) -> None:
    await _fetch(view, agents, sealer, node, service, fetchable_images(service.spec))


def fetchable_images(spec: ServiceSpec) -> list[str]:
    """Return the images that each task runs or mounts, if their names have a digest."""
    return [name for name in image_names(spec) if "@" in name and not is_data_image(name)]


async def _fetch(
    view: View,
    agents: AgentConnector,
    sealer: Sealer,
    node: Node,
    service: Service,
    names: Iterable[str],
) -> None:
    spec = service.spec
    login = task_login(view, sealer, service)
    for_app = is_deployed_app(view, app_of(spec.labels))
    with acting_as(SHOAL):
        for name in names:
            own_login = login if parse_reference(name).domain == image_registry(spec) else ""
            is_local = name == image_of(spec) and is_never_pulled(view, spec)
            await fetch_image(
                agents, node, name, for_app=for_app, login=own_login, skips_registry=is_local
            )
