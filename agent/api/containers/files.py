"""Handles `/containers/ID/archive`, `files`, `export` and `changes`: containers' files."""

import base64
from collections.abc import AsyncIterator

import msgspec
from aiohttp import web

from agent.engine.engine import Engine
from agent.engine.files.copy import ContainerFiles, Stat
from agent.engine.files.volume_use import using_volumes
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.model.api.routes import docker_routes
from shoal.model.errors import InvalidArgument
from shoal.model.volumes.copy_progress import CONTENT_SIZE

_STAT = "X-Docker-Container-Path-Stat"
_TAR = "application/x-tar"


class ArchiveHandlers:
    """Handlers for files in containers."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine

    @property
    def _copying(self) -> ContainerFiles:
        return self._engine.container_files

    @handles(docker_routes.CONTAINER_FILES)
    async def list_directory(self, call: Call) -> web.StreamResponse:
        container = self._engine.find(call.parts["id"])
        return call.json(await self._copying.list_directory(container, _path(call)))

    @handles(docker_routes.ARCHIVE_STAT)
    async def stat(self, call: Call) -> web.StreamResponse:
        container = self._engine.find(call.parts["id"])
        found = await self._copying.stat_path(container, _path(call), call.parts["id"])
        response = call.empty(200)
        response.headers[_STAT] = _encoded(found)
        if call.flag("size"):
            size = await self._copying.content_size(container, _path(call))
            response.headers[CONTENT_SIZE] = str(size)
        return response

    @handles(docker_routes.ARCHIVE_GET)
    async def pack(self, call: Call) -> web.StreamResponse:
        called, path = call.parts["id"], _path(call)
        container = self._engine.find(called)
        found = await self._copying.stat_path(container, path, called)
        async with (
            using_volumes(self._engine.replicated, container),
            self._copying.pack(container, path, called) as archive,
        ):
            self._engine.lifecycle.publish(container, "archive-path")
            return await _send_archive(call, archive, {_STAT: _encoded(found)})

    @handles(docker_routes.CONTAINER_EXPORT)
    async def export(self, call: Call) -> web.StreamResponse:
        container = self._engine.find(call.parts["id"])
        async with self._copying.export(container) as archive:
            self._engine.lifecycle.publish(container, "export")
            return await _send_archive(call, archive, {})

    @handles(docker_routes.ARCHIVE_PUT)
    async def unpack(self, call: Call) -> web.StreamResponse:
        container = self._engine.find(call.parts["id"])

        async def chunks() -> AsyncIterator[bytes]:
            async for chunk in call.request.content.iter_chunked(1 << 18):
                yield chunk

        async with using_volumes(self._engine.replicated, container):
            await self._copying.unpack(
                container,
                _path(call),
                chunks(),
                no_overwrite=call.flag("noOverwriteDirNonDir"),
                as_container_user=call.flag("copyUIDGID"),
                in_place=call.flag("inPlace"),
                shown_name=call.parts["id"],
            )
        self._engine.lifecycle.publish(container, "extract-to-dir")
        if call.flag("inPlace") and not call.flag("copyUIDGID"):
            # COMPAT(peer 0.8): Without this, its command says that the owners are not restored.
            return call.json({"SameOwner": True})
        return call.empty(200)

    @handles(docker_routes.CONTAINER_CHANGES)
    async def changes(self, call: Call) -> web.StreamResponse:
        container = self._engine.find(call.parts["id"])
        found = await self._copying.changes(container)
        return call.json([{"Path": path, "Kind": kind} for kind, path in found] or None)


async def _send_archive(
    call: Call, archive: AsyncIterator[bytes], headers: dict[str, str]
) -> web.StreamResponse:
    """Stream a tar archive; errors before its first byte become HTTP errors."""
    first = await anext(archive, b"")
    stream = await call.stream(_TAR, headers)
    await stream.write(first)
    async for data in archive:
        await stream.write(data)
    return stream.response


def _path(call: Call) -> str:
    path = call.text("path")
    if not path:
        raise InvalidArgument(
            "bad parameter: path must be given: where in the container", field="path"
        )
    if "\0" in path:
        raise InvalidArgument("bad parameter: path holds a zero byte", field="path")
    return path


def _encoded(found: Stat) -> str:
    return base64.b64encode(msgspec.json.encode(found)).decode()
