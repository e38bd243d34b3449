"""`/shoal/hidden-files`: names changes of a container's image that one of its volumes hides."""

import posixpath
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from itertools import count, islice
from pathlib import Path

from aiohttp import web

from agent.engine.engine import Engine
from agent.images.store import ImageStore
from agent.volumes.hidden_files import HiddenFiles
from shoal.common.aio.dedicated_thread import run_in_dedicated_thread
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.model.api.routes import shoal_routes
from shoal.model.errors import NotFound, Unavailable

_SECONDS = 3.0
_MOST_FILES = 4


class HiddenFileHandlers:
    """Compares a container's volume at `path` with its image, and with the `earlier` image."""

    def __init__(self, engine: Engine, images: ImageStore) -> None:
        self._engine = engine
        self._images = images
        self._numbers = count()

    @handles(shoal_routes.HIDDEN_FILES)
    async def compare(self, call: Call) -> web.StreamResponse:
        record = self._engine.find(call.parts["id"]).record
        path = posixpath.normpath(call.text("path"))
        mounts = {posixpath.normpath(mount.destination): mount for mount in record.mounts}
        if (mount := mounts.get(path)) is None or mount.type != "volume":
            raise NotFound(f"the container has no volume at {path}")
        if record.is_remote(mount):  # reading it could hang
            return call.json([])
        others = (*mounts, *(file.destination for file in record.files))
        covered = [at.removeprefix(f"{path}/") for at in others if at.startswith(f"{path}/")]
        earlier = self._images.find(call.text("earlier")).id
        async with self._layers(earlier) as old, self._layers(record.image_id) as new:
            search = HiddenFiles(old, new, path, _SECONDS)
            found = search.in_volume(Path(mount.source), mount.subpath, covered)
            try:
                names = await run_in_dedicated_thread(lambda: list(islice(found, _MOST_FILES)))
            except OSError as error:
                raise Unavailable(f"cannot compare the files at {path}: {error!r}") from error
        return call.json([name.encode(errors="replace").decode() for name in names])

    @asynccontextmanager
    async def _layers(self, image_id: str) -> AsyncIterator[Sequence[Path]]:
        owner = f"comparison-{next(self._numbers)}"
        self._images.acquire(image_id, owner)
        try:
            yield await self._images.layers(image_id)
        finally:
            await uninterrupted(self._images.release(owner))
