"""Asks agents for the configurations of images, and the versions of PostgreSQL's files."""

from urllib.parse import urlencode

import structlog

from manager.agents.node_queries import AskAgent, NodeQueries
from manager.apps.plan.databases.findings import Place
from manager.state.view import is_lost
from shoal.model.api.node_checks.image_launch import ImageLaunch
from shoal.model.api.routes.shoal_routes import IMAGE_LAUNCH, POSTGRES_VERSIONS
from shoal.model.errors import ClusterError
from shoal.model.ids import NodeID
from shoal.model.objects import Node

_log = structlog.get_logger(__name__)

_SECONDS = 10.0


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
