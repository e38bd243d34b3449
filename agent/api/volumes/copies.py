"""`/shoal/copies`: the calls of a replicated volume's primary to the node of its other copy."""

from collections.abc import Callable

from aiohttp import web

from agent.replication.peers import (
    Confirm,
    Hashes,
    Inspect,
    Peer,
    PeerRequest,
    Reserve,
    Seal,
    Serve,
)
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.common.pki.tls import peer_of_transport
from shoal.model.api.routes import copy_routes
from shoal.model.errors import PermissionDenied
from shoal.model.ids import NodeID


class VolumeCopyHandlers:
    """Passes each call to the volume's copy, with the node ID in the caller's certificate."""

    def __init__(self, find: Callable[[NodeID, str], Peer]) -> None:
        self._find = find

    @handles(copy_routes.COPY_INSPECT)
    async def inspect(self, call: Call) -> web.StreamResponse:
        peer, request = await self._read(call, Inspect)
        return call.json(await peer.inspect(request))

    @handles(copy_routes.COPY_SERVE)
    async def serve(self, call: Call) -> web.StreamResponse:
        peer, request = await self._read(call, Serve)
        return call.json(await peer.serve(request))

    @handles(copy_routes.COPY_HASHES)
    async def hashes(self, call: Call) -> web.StreamResponse:
        peer, request = await self._read(call, Hashes)
        return call.json(await peer.hashes(request))

    @handles(copy_routes.COPY_RESERVE)
    async def reserve(self, call: Call) -> web.StreamResponse:
        peer, request = await self._read(call, Reserve)
        await peer.reserve(request)
        return call.empty()

    @handles(copy_routes.COPY_CONFIRM)
    async def confirm(self, call: Call) -> web.StreamResponse:
        peer, request = await self._read(call, Confirm)
        await peer.confirm(request)
        return call.empty()

    @handles(copy_routes.COPY_SEAL)
    async def seal(self, call: Call) -> web.StreamResponse:
        peer, request = await self._read(call, Seal)
        await peer.seal(request)
        return call.empty()

    async def _read[R: PeerRequest](self, call: Call, kind: type[R]) -> tuple[Peer, R]:
        transport = call.request.transport
        if transport is None or transport.get_extra_info("ssl_object") is None:
            raise PermissionDenied("only the node of a volume's primary may call its copy")
        caller = peer_of_transport(transport).node_id
        request = await call.body(kind)
        return self._find(caller, request.uid), request
