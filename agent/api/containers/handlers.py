"""Handles `/containers`, except for files and for attach, exec and logs."""

from contextlib import suppress
from typing import Any

import msgspec
from aiohttp import web
from msgspec.structs import replace

from agent.api.containers.older_api_versions import from_version, to_version
from agent.api.containers.stdio import terminal_size
from agent.engine.container_update import ContainerUpdate
from agent.engine.engine import Engine
from agent.engine.queries import container_list
from agent.engine.tasks.trusted_images import check_images
from agent.images.project_files import check_readable
from agent.images.store import ImageStore
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.common.engine_http.shared_filters import PRUNE_FILTERS
from shoal.common.engine_http.versions import Version
from shoal.model.access.privileges import of_host_config
from shoal.model.api.routes import docker_routes
from shoal.model.container import ContainerCreate
from shoal.model.errors import ClusterError, Conflict, InvalidArgument, NotFound, Unimplemented
from shoal.model.volumes.copies_label import check_plain_volume, labels_of

_CONDITIONS = ("", "not-running", "next-exit", "removed")


class ContainerHandlers:
    """Handlers for containers."""

    def __init__(self, engine: Engine, images: ImageStore) -> None:
        self._engine = engine
        self._images = images

    @handles(docker_routes.CONTAINER_LIST)
    async def list_all(self, call: Call) -> web.StreamResponse:
        rows = await self._engine.queries.list_containers(
            call.filters(container_list.FILTERS),
            include_stopped=call.flag("all"),
            limit=call.number("limit", 0),
            size=call.flag("size"),
        )
        return await call.json_list(_encoded(row, call.version) for row in rows)

    @handles(docker_routes.CONTAINER_CREATE)
    async def create(self, call: Call) -> web.StreamResponse:
        request = from_version(call.version, await call.body(ContainerCreate))
        if request == ContainerCreate(
            host_config=request.host_config, networking_config=request.networking_config
        ):
            raise InvalidArgument("config cannot be empty in order to create a container")
        self._engine.check_image(request.image, call.text("platform"))
        mounted = (m.source for m in request.host_config.mounts if m.type == "image")
        for name in (request.image, *mounted):
            with suppress(NotFound):  # container creation reports the missing image
                check_readable(self._images.find(name))
        await check_images(self._images.trust, request)
        if privilege := next(of_host_config(request.host_config), ""):
            await self._images.names.check_use(
                request.image, f"the container has {privilege[:200]}"
            )
        for mount in request.host_config.mounts:
            if mount.source not in self._engine.volumes:
                check_plain_volume(mount.source, labels_of(mount))
        identity, warnings = await self._engine.create(request, call.text("name"))
        return call.json({"Id": identity, "Warnings": warnings}, 201)

    @handles(docker_routes.CONTAINER_INSPECT, docker_routes.CONTAINER_INSPECT_BY_PATH)
    async def inspect(self, call: Call) -> web.StreamResponse:
        shape = await self._engine.queries.inspect(call.parts["id"], size=call.flag("size"))
        return call.json(to_version(call.version, shape))

    @handles(docker_routes.CONTAINER_START)
    async def start(self, call: Call) -> web.StreamResponse:
        if call.text("checkpoint") or call.text("checkpoint-dir"):
            raise Unimplemented("checkpoints are not supported: start it without one")
        changed = await self._engine.start(call.parts["id"])
        return call.empty(204 if changed else 304)

    @handles(docker_routes.CONTAINER_STOP)
    async def stop(self, call: Call) -> web.StreamResponse:
        changed = await self._engine.stop(call.parts["id"], _seconds(call), call.text("signal"))
        return call.empty(204 if changed else 304)

    @handles(docker_routes.CONTAINER_RESTART)
    async def restart(self, call: Call) -> web.StreamResponse:
        container = self._engine.find(call.parts["id"])
        await self._engine.lifecycle.restart(container, _seconds(call), call.text("signal"))
        return call.empty()

    @handles(docker_routes.CONTAINER_KILL)
    async def kill(self, call: Call) -> web.StreamResponse:
        container = self._engine.find(call.parts["id"])
        await self._engine.lifecycle.kill(container, call.text("signal"))
        return call.empty()

    @handles(docker_routes.CONTAINER_PAUSE)
    async def pause(self, call: Call) -> web.StreamResponse:
        await self._engine.lifecycle.pause(self._engine.find(call.parts["id"]))
        return call.empty()

    @handles(docker_routes.CONTAINER_UNPAUSE)
    async def unpause(self, call: Call) -> web.StreamResponse:
        await self._engine.lifecycle.unpause(self._engine.find(call.parts["id"]))
        return call.empty()

    @handles(docker_routes.CONTAINER_RENAME)
    async def rename(self, call: Call) -> web.StreamResponse:
        await self._engine.rename(call.parts["id"], call.text("name"))
        return call.empty()

    @handles(docker_routes.CONTAINER_RESIZE)
    async def resize(self, call: Call) -> web.StreamResponse:
        container = self._engine.find(call.parts["id"])
        height, width = terminal_size(call)
        if not container.state.running:
            raise Conflict(f"container {container.id} is not running")
        await self._engine.runtime.resize(container.id, height, width)
        self._engine.lifecycle.publish(
            container, "resize", height=str(height), width=str(width)
        )
        return call.empty(200)

    @handles(docker_routes.CONTAINER_UPDATE)
    async def update(self, call: Call) -> web.StreamResponse:
        request = await call.body(ContainerUpdate)
        if call.version < (1, 40):
            request = replace(request, pids_limit=None)
        warnings = await self._engine.update(call.parts["id"], request)
        return call.json({"Warnings": warnings or None})

    @handles(docker_routes.CONTAINER_REMOVE, docker_routes.CONTAINER_REMOVE_BY_PATH)
    async def remove(self, call: Call) -> web.StreamResponse:
        if call.flag("link"):
            await self._engine.network_endpoints.unlink(call.parts["id"])
            return call.empty()
        await self._engine.remove(
            call.parts["id"], force=call.flag("force"), volumes=call.flag("v")
        )
        return call.empty()

    @handles(docker_routes.CONTAINER_WAIT)
    async def wait(self, call: Call) -> web.StreamResponse:
        condition = call.text("condition", "not-running")
        if condition not in _CONDITIONS:
            raise InvalidArgument(f'invalid condition: "{condition}"', field="condition")
        container = self._engine.find(call.parts["id"])
        # Send the headers first: clients wait for them before they start the container.
        stream = await call.stream("application/json")
        try:
            code = await self._engine.lifecycle.wait(container, condition or "not-running")
            await stream.write(msgspec.json.encode({"StatusCode": code}) + b"\n")
        except ClusterError as error:
            body: dict[str, Any] = {"StatusCode": -1, "Error": {"Message": str(error)}}
            await stream.write(msgspec.json.encode(body) + b"\n")
        return stream.response

    @handles(docker_routes.CONTAINER_TOP)
    async def top(self, call: Call) -> web.StreamResponse:
        found = await self._engine.top(call.parts["id"], call.text("ps_args", "-ef"))
        self._engine.lifecycle.publish(self._engine.find(call.parts["id"]), "top")
        return call.json(found)

    @handles(docker_routes.CONTAINER_STATS)
    async def stats(self, call: Call) -> web.StreamResponse:
        container = self._engine.find(call.parts["id"])
        follow = call.flag("stream", default=True)
        once = call.flag("one-shot")
        stream = await call.stream("application/json")
        async for reading in self._engine.stats_stream(container, once=once and not follow):
            await stream.write(msgspec.json.encode(reading) + b"\n")
            if not follow:
                break
        return stream.response

    @handles(docker_routes.CONTAINER_PRUNE)
    async def prune(self, call: Call) -> web.StreamResponse:
        deleted, freed = await self._engine.prune(call.filters(PRUNE_FILTERS))
        return call.json({"ContainersDeleted": deleted or None, "SpaceReclaimed": freed})


def _encoded(row: dict[str, Any], version: Version) -> bytes:
    if version < (1, 46):
        row["HostConfig"].pop("Annotations", None)
    return msgspec.json.encode(row)


def _seconds(call: Call) -> int | None:
    return call.number("t", 0) if call.text("t") else None
