"""Shares build caches between managers, so that all build the same image from a source.

Commands are seldom reproducible, so a step runs once and the other managers reuse its result.
The newest result wins, even over a local one, or a deploy would undo another manager's
`--no-cache` rebuild.
"""

import asyncio
from collections.abc import AsyncIterable, Sequence

import structlog
from msgspec.structs import replace

from agent.build.builder.cache.cached_images import RepositorySource, read_images
from agent.build.builder.cache.remote_cache import RemoteCache, read_stored
from agent.build.builder.cache.step_keys import keys_of_draft
from agent.images.image import Image
from agent.images.image_maker import Draft, ImageMaker
from agent.images.manifest import Descriptor
from agent.images.registry.connection import Connection, Request, open_session
from agent.images.registry.errors import RegistryError
from agent.images.registry.repository import Repository
from agent.images.store import ImageStore
from shoal.model.api.routes.shoal_routes import BUILD_STEP_ALLOW
from shoal.model.built_steps import BuiltStep
from shoal.model.errors import ClusterError
from shoal.model.formats.image_reference import parse_reference

_log = structlog.get_logger(__name__)


class ManagerCaches:
    """Looks up a build's steps in other managers' caches, skipping hosts that have failed."""

    def __init__(self, images: ImageStore, maker: ImageMaker) -> None:
        self._images = images
        self._maker = maker
        self._asking = asyncio.Lock()
        self._steps: Sequence[BuiltStep] | None = None
        self._failed: set[str] = set()

    async def find(self, parent: Image | None, draft: Draft, own: Image | None) -> Image | None:
        """Return the newest available result of a step; `own` is the local result."""
        for step in await self._results(keys_of_draft(draft)):
            # One image can have a plain and a gzip manifest, and services refer to that.
            if own and (step.manifest == own.manifest_digest or step.built_at <= own.built_at):
                break
            if step.address in self._failed:
                continue
            try:
                if (image := await self._fetch(step, parent, draft)) is not None:
                    return image
            except (ClusterError, RegistryError, FileNotFoundError) as error:
                _log.warning("cached step not available", at=step.address, reason=str(error))
            self._failed.add(step.address)
        return own

    async def _results(self, keys: Sequence[str]) -> list[BuiltStep]:
        async with self._asking:  # stages run concurrently
            if self._steps is None:
                self._steps = await self._images.other_hosts.built_steps()
        found = [step for step in self._steps if step.key in keys]
        return sorted(found, key=lambda each: each.built_at, reverse=True)

    async def _fetch(self, step: BuiltStep, parent: Image | None, draft: Draft) -> Image | None:
        """Recreate the step's image locally, verified by the manifest's digest."""
        reference = parse_reference(f"image@{step.manifest}")
        endpoint = self._images.other_hosts.endpoint(step.address)
        async with open_session() as session:
            connection = Connection(session, (endpoint,), self._images.registries)
            # This fails at once for a lost image. A request for its manifest would wait for it.
            allow = Request(path=BUILD_STEP_ALLOW.path(digest=step.manifest))
            async with connection.ask(allow):
                source = RepositorySource(Repository(reference, connection), reference)

            def read(layer: Descriptor) -> AsyncIterable[bytes]:
                if self._images.has_blob(layer.digest):  # already pulled with a service's image
                    return read_stored(self._images, layer)
                return source.layer(layer)

            found = await read_images(source, step.manifest, draft.platform)
            found = [replace(image, read=read) for image in found]
            return await RemoteCache(self._maker, found, is_export=False).find(parent, draft)
