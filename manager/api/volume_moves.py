"""Carries out one pass of a volume's move, for as long as its request lasts."""

import asyncio

from aiohttp import web
from msgspec.structs import replace

from manager.agents import move_passes
from manager.agents.agent_http import agent_client
from manager.agents.down_nodes import unless_down
from manager.api.backend import Backend
from manager.api.leader_relay import relay_to_leader
from manager.cluster_objects.lookup import find_node
from manager.images.service_pulls import fetch_for_service
from manager.volumes.moves import moving_services, stopped_hold
from shoal.common.aio.concurrent import alongside
from shoal.common.aio.copy_watch import CopyWatch
from shoal.common.engine_http.call import Call, Stream
from shoal.common.engine_http.client_request import Request, build_target
from shoal.common.engine_http.router import handles
from shoal.model.api.routes import shoal_routes
from shoal.model.api.volume_moves import MoveEvent, MovePass, MoveSwap
from shoal.model.defaults import image_of
from shoal.model.errors import ClusterError, InvalidArgument, Unavailable
from shoal.model.objects import Node
from shoal.model.volumes.copy_progress import CopyKind

_PROGRESS_SECONDS = 0.5


class VolumeMoveHandlers:
    """Handlers over `manager.agents.move_passes`."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._memory = backend.operations.memory

    @handles(shoal_routes.VOLUME_MOVE_PASS)
    async def run_pass(self, call: Call) -> web.StreamResponse:
        request = await call.body(MovePass)
        await self._backend.read(call)
        source = find_node(self._memory, request.source)
        target = find_node(self._memory, request.target)
        if source.id == target.id:
            raise InvalidArgument("source and target must be different nodes", field="Target")
        if request.hold or request.token or request.is_whole:
            self._check_hold(request, source, target)
        if request.is_of_images:
            stream = await call.stream("application/json")
            try:
                async with unless_down(self._memory, source, target):
                    await self._fetch_images(stream, request.volume, source, target)
            except Unavailable as error:
                await stream.json(MoveEvent(error=str(error)))
            return stream.response
        # The dashboard lists the leader's copies.
        relayed = await relay_to_leader(self._backend, call, request, is_stream=True)
        if relayed is not None:
            return relayed
        stream = await call.stream("application/json")
        try:
            async with (
                self._backend.copies.running(
                    CopyKind.MOVE, volume=request.volume, node=target.name
                ) as watch,
                alongside(_send_progress(stream, watch)),
                unless_down(self._memory, source, target),
            ):
                watch.step = f"copying from {source.name} to {target.name}"
                result = await self._copy(request, source, target)
        except ClusterError as error:
            result = MoveEvent(error=str(error))
        await stream.json(result)
        return stream.response

    async def _fetch_images(
        self, stream: Stream, volume: str, source: Node, target: Node
    ) -> None:
        """Only an image with a digest can be fetched in advance. A task fetches any other."""
        view = self._memory
        agents = self._backend.agents
        sealer = self._backend.operations.sealer
        services = moving_services(view, volume, source.id)
        for image, service in {image_of(s.spec): s for s in services}.items():
            name, _, digest = image.partition("@")
            if not digest:
                continue
            try:
                async with alongside(_name_image(stream, name)):
                    await fetch_for_service(view, agents, sealer, target, service)
            except ClusterError as error:
                warning = (
                    f"{target.name} has not fetched the image {name}, and tries again while"
                    f" service {service.spec.name} is stopped: {error}"
                )
                await stream.json(MoveEvent(warning=warning))
        await stream.json(MoveEvent(is_done=True))

    def _check_hold(self, request: MovePass, source: Node, target: Node) -> None:
        hold = stopped_hold(self._memory, request.hold)
        is_between = (hold.source, hold.target) == (source.id, target.id)
        if not is_between or request.volume not in hold.volumes:
            raise InvalidArgument(f"this hold does not move volume {request.volume}")

    async def _copy(self, request: MovePass, source: Node, target: Node) -> MoveEvent:
        agents, name = self._backend.agents, request.volume
        query = [("name", name), ("force", str(int(request.force)))]
        if request.is_whole:
            status = build_target(shoal_routes.VOLUME_STATUS.path(), query={"name": name})
            use = await agent_client(agents, source.id).fetch_json(Request("GET", status))
            query += [("label", f"{key}={value}") for key, value in use["Labels"].items()]
            await move_passes.copy_archive(agents, source.id, target.id, query)
            return MoveEvent(is_done=True)
        if request.token:
            labels = await move_passes.final_labels(agents, source.id, name)
            swap = MoveSwap(token=request.token, labels=labels)
            await move_passes.swap_copy(agents, target.id, query, swap)
            return MoveEvent(is_done=True)
        query.append(("final", str(int(bool(request.hold)))))
        query.append(("size", str(request.size or 0)))
        result = await move_passes.copy_changes(agents, source.id, target.id, query)
        return result if request.hold else replace(result, token="")


async def _name_image(stream: Stream, name: str) -> None:
    """A node that has the image answers before the first event."""
    while True:
        await asyncio.sleep(_PROGRESS_SECONDS)
        await stream.json(MoveEvent(image=name))


async def _send_progress(stream: Stream, watch: CopyWatch) -> None:
    while True:
        await stream.json(MoveEvent(progress=watch.progress()))
        await asyncio.sleep(_PROGRESS_SECONDS)
