"""Asks agents for the configurations of images, and about the files of volumes."""

from urllib.parse import urlencode

import structlog

from manager.agents.node_queries import AskAgent, NodeQueries
from manager.apps.plan.databases.findings import Place
from manager.apps.plan.steps import ServiceStep
from manager.cluster_objects.credentials import registry_auth_of
from manager.cluster_objects.image_logins import caller_logins
from manager.state.database_servers import clean_path
from manager.state.view import View, is_lost
from manager.store.encryption import Sealer
from shoal.model.api.node_checks.volume_content import VolumeContent
from shoal.model.api.routes.data_check_routes import (
    IMAGE_LAUNCH,
    POSTGRES_VERSIONS,
    VOLUME_CONTENT,
)
from shoal.model.apps.versions import app_of
from shoal.model.defaults import image_of, image_registry
from shoal.model.errors import ClusterError
from shoal.model.formats.image_reference import parse_reference
from shoal.model.ids import NodeID
from shoal.model.objects import Node
from shoal.model.programs.image_launch import ImageLaunch
from shoal.model.spec.service import ServiceSpec
from shoal.model.volumes.data_mounts import Storage

_log = structlog.get_logger(__name__)

_SECONDS = 10.0


def login_for(view: View, sealer: Sealer, step: ServiceStep, spec: ServiceSpec) -> str:
    """Return the login for a step's old or new image; none goes to another registry."""
    registry, service = image_registry(spec), step.before
    if step.credentials and image_registry(step.spec) == registry:
        return step.credentials
    of_source = caller_logins(view, sealer, app_of(spec.labels))
    login = of_source(parse_reference(image_of(spec))) if registry else ""
    if not login and service and image_registry(service.spec) == registry:
        return registry_auth_of(sealer, service)
    return login


class Evidence:
    """The queries of one plan. None stands for no answer."""

    def __init__(self, me: NodeID, ask: AskAgent) -> None:
        self._me = me
        self._queries = NodeQueries(ask, _SECONDS)

    async def image(self, node: Node, image: str, login: str) -> ImageLaunch | None:
        """Ask the node that would run the image, and then this one."""
        target = f"{IMAGE_LAUNCH.path()}?{urlencode({'image': image})}"
        hosts = [] if is_lost(node) else [node.id]
        if "@" in image and self._me not in hosts:  # a tag may differ from node to node
            hosts.append(self._me)
        for host in hosts:
            try:
                headers = {"X-Registry-Auth": login}
                return await self._queries.read(host, target, ImageLaunch, headers)
            except ClusterError as error:
                _log.info("image configuration not read", node=host, reason=str(error))
        return None

    async def content(
        self, node: Node, storage: Storage, path: str, *, whole: bool
    ) -> VolumeContent | None:
        """Return what the mount at `path` holds. Without `whole`, only its program is told."""
        if is_lost(node):
            return None
        directory = clean_path(storage.subpath)[1:]
        query = {"source": storage.source, "directory": directory, "path": path}
        target = f"{VOLUME_CONTENT.path()}?{urlencode({**query, 'whole': int(whole)})}"
        return await self._queries.read_or_none(node.id, target, VolumeContent)

    async def versions(self, node: Node, place: Place) -> dict[Place, str] | None:
        """Return the major versions of the data directories at and below a place."""
        if is_lost(node):
            return None
        query = urlencode({"source": place.source, "directory": place.directory})
        target = f"{POSTGRES_VERSIONS.path()}?{query}"
        found = await self._queries.read_or_none(node.id, target, dict[str, str])
        if found is None:
            return None
        return {place._replace(directory=path): major for path, major in found.items()}
