"""Volumes of any host: where they are, their archives, holds, and copies between hosts."""

from contextlib import closing
from http import HTTPStatus

import msgspec
from aiohttp import web
from msgspec.structs import replace

from manager.agents.agent_http import read_response_body, read_response_head, request_head
from manager.agents.connector import AgentConnection
from manager.api.backend import Backend
from manager.api.containers import ContainerHandlers
from manager.backup import volume_moves
from manager.backup.restore_target import restore_target
from manager.control.lookup import find_node
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.error_responses import error_from_status
from shoal.common.engine_http.response_framing import ResponseHead
from shoal.common.engine_http.router import Router
from shoal.model.api.volume_transfer import (
    ARCHIVE_PATH,
    HOLD_TIME,
    HOLDS_PATH,
    PLACES_PATH,
    RESTORE_TARGET_PATH,
    USE_PATH,
    VOLUME_PATH,
    HoldRequest,
    HoldStatus,
)
from shoal.model.changes import Create, Delete, Group, Update
from shoal.model.errors import InvalidArgument, Unavailable
from shoal.model.ids import NodeID


class VolumeTransferHandlers:
    """Handlers over `manager.backup.volume_moves`."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._memory = backend.operations.memory
        self._write = backend.operations.writer.write

    def add_to(self, router: Router) -> None:
        """Add the routes."""
        router.add("GET", VOLUME_PATH, self.forward, stream=True)
        router.add("DELETE", VOLUME_PATH, self.forward, stream=True)
        router.add("GET", ARCHIVE_PATH, self.forward, stream=True)
        router.add("POST", ARCHIVE_PATH, self.forward, stream=True)
        router.add("POST", USE_PATH, self.forward, stream=True)
        router.add("GET", PLACES_PATH, self.places)
        router.add("GET", RESTORE_TARGET_PATH, self.restore_target)
        router.add("POST", HOLDS_PATH, self.hold)
        router.add("DELETE", HOLDS_PATH + "/{id}", self.release)
        router.add("POST", HOLDS_PATH + "/{id}/renew", self.renew)
        router.add("POST", HOLDS_PATH + "/{id}/copy", self.copy, stream=True)
        router.add("POST", HOLDS_PATH + "/{id}/finish", self.finish)

    async def forward(self, call: Call) -> web.StreamResponse:
        node = find_node(self._memory, call.text("node"))
        return await ContainerHandlers(self._backend).forward(call, node.id)

    async def places(self, call: Call) -> web.StreamResponse:
        await self._backend.read(call)
        return call.json(list(volume_moves.places_of(self._memory, call.text("name"))))

    async def restore_target(self, call: Call) -> web.StreamResponse:
        await self._backend.read(call)
        me = self._backend.operations.me
        return call.json(restore_target(self._memory, call.text("name"), me))

    async def hold(self, call: Call) -> web.StreamResponse:
        """Create a hold; with `check` only say whether it would be refused."""
        request, name = await call.body(HoldRequest), self._backend.operations.ids.new()

        def decide() -> tuple[Group, HoldStatus]:
            hold = volume_moves.new_hold(self._memory, request, name, self._backend.clock.now())
            reason = f"volume {', '.join(hold.volumes)} held"
            changes = () if call.flag("check") else (Create(hold),)
            return Group(changes, reason), volume_moves.status_of(self._memory, hold)

        return call.json(await self._write(decide), 201)

    async def renew(self, call: Call) -> web.StreamResponse:
        def decide() -> tuple[Group, HoldStatus]:
            hold = volume_moves.find_hold(self._memory, call.parts["id"])
            until = self._backend.clock.now() + HOLD_TIME
            is_due = until - hold.until > HOLD_TIME / 3  # clients ask far more often
            changes = (Update(replace(hold, until=until)),) if is_due else ()
            return Group(changes, "hold renewed"), volume_moves.status_of(self._memory, hold)

        return call.json(await self._write(decide))

    async def release(self, call: Call) -> web.StreamResponse:
        def decide() -> tuple[Group, None]:
            hold = volume_moves.find_hold(self._memory, call.parts["id"])
            return Group((Delete(hold),), "copy given up"), None

        await self._write(decide)
        return call.empty()

    async def finish(self, call: Call) -> web.StreamResponse:
        def decide() -> tuple[Group, None]:
            hold = volume_moves.stopped_hold(self._memory, call.parts["id"])
            return volume_moves.finish(self._memory, hold, self._backend.clock.now()), None

        await self._write(decide)
        return call.empty()

    async def copy(self, call: Call) -> web.StreamResponse:
        """Copy the volume `name` to the hold's target, which gets the rest of the query."""
        await self._backend.read(call)
        hold, name = (
            volume_moves.stopped_hold(self._memory, call.parts["id"]),
            call.text("name"),
        )
        if hold.source is None or hold.target is None or name not in hold.volumes:
            raise InvalidArgument(f"this hold does not move volume {name}")
        path = f"{ARCHIVE_PATH}?{call.request.rel_url.raw_query_string}"
        try:
            await self._copy(path, hold.source, hold.target)
        except OSError as error:
            raise Unavailable(f"the copy of volume {name} broke off: {error}") from error
        return call.empty()

    async def _copy(self, path: str, source: NodeID, target: NodeID) -> None:
        sender = await self._backend.agents.connect(source)
        with closing(sender.writer):
            sender.writer.write(request_head("GET", path, {}))
            head = await _accepted(sender, source)
            receiver = await self._backend.agents.connect(target)
            with closing(receiver.writer) as writer:
                writer.write(request_head("POST", path, {"Transfer-Encoding": "chunked"}))
                async for chunk in read_response_body(sender, head):
                    writer.write(b"%x\r\n%s\r\n" % (len(chunk), chunk))
                    await writer.drain()
                writer.write(b"0\r\n\r\n")
                await _accepted(receiver, target)


async def _accepted(connection: AgentConnection, node: NodeID) -> ResponseHead:
    """Return the head of an agent's answer, or raise its error."""
    head = await read_response_head(connection, node)
    if head.status < HTTPStatus.BAD_REQUEST:
        return head
    body = b"".join([chunk async for chunk in read_response_body(connection, head)])
    raise error_from_status(head.status, msgspec.json.decode(body)["message"])
