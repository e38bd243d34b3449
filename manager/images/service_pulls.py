"""Has a node fetch a service's image before it gets a task of the service."""

from manager.agents.connector import AgentConnector
from manager.images.copies import fetch_image
from manager.operations.credentials import registry_auth_of
from manager.operations.image_logins import source_login
from manager.state.serving import is_deployed_app
from manager.state.view import View
from manager.store.encryption import Sealer
from shoal.common.engine_http.callers import acting_as
from shoal.model.access.audit import SHOAL
from shoal.model.apps.versions import app_of
from shoal.model.defaults import image_of
from shoal.model.objects import Node, Service


async def fetch_for_service(
    view: View, agents: AgentConnector, sealer: Sealer, node: Node, service: Service
) -> None:
    """Use the login that a task would get. The image's name must have a digest."""
    spec = service.spec
    login = registry_auth_of(sealer, service) or source_login(view, sealer, spec)
    for_app = is_deployed_app(view, app_of(spec.labels))
    with acting_as(SHOAL):
        await fetch_image(agents, node, image_of(spec), for_app=for_app, login=login)
