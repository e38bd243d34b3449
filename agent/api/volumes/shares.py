"""`DELETE /shoal/v1/share?path=&node=`: a node stops expecting a share."""

from aiohttp import web

from agent.api.cluster import WORKER, ClusterGateway
from agent.plugins.shares import Shares
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.hop import HOP
from shoal.common.engine_http.router import handles
from shoal.model.api.routes import shoal_routes
from shoal.model.errors import InvalidArgument, not_a_manager


class ShareHandlers:
    """A request that names a node goes to that node through the manager."""

    def __init__(self, shares: Shares, cluster: ClusterGateway) -> None:
        self._shares = shares
        self._cluster = cluster

    @handles(shoal_routes.SHARE_FORGET)
    async def forget(self, call: Call) -> web.StreamResponse:
        if not (path := call.text("path")).startswith("/") or "\0" in path:
            raise InvalidArgument("path: give the share's absolute mount point", field="path")
        if call.text("node") and HOP not in call.request.headers:
            return await self._cluster.forward(call, not_a_manager(WORKER))
        await self._shares.forget(path)
        return call.empty()
