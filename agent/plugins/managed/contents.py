"""Stores plugins in the image store, reusing its registry, copy and trust support.

In the store, a plugin has no tag and is not listed. It is pulled only by a digest whose
privileges were granted.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterable, AsyncIterator, Sequence

from agent.images import manifest as documents
from agent.images.image import Image
from agent.images.pull.downloads import OnProgress
from agent.images.push import Pushed, Pusher
from agent.images.store import ImageStore
from agent.plugins.managed.archive import read_plugin
from agent.plugins.managed.config import PluginConfig, check_granted, parse_config
from agent.plugins.managed.record import Content, PluginRecord, pinned
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.random_values import new_hex_id
from shoal.model.errors import Conflict, InvalidArgument, NotFound
from shoal.model.formats.image_reference import parse_reference
from shoal.model.formats.registry_auth import RegistryAuth
from shoal.model.nodes.plugins import PluginCopy, Privilege


class PluginContents:
    """Pulls, copies and creates plugin images, and deletes them once no plugin uses them."""

    def __init__(self, images: ImageStore) -> None:
        self._images = images

    async def look_up(self, remote: str, auth: RegistryAuth | None) -> tuple[str, PluginConfig]:
        """Resolve a plugin name to its digest and configuration at the registry."""
        reference = parse_reference(remote).tagged()
        async with self._images.puller.open(reference, auth) as pull:
            pull.accepts_plugin = True
            target = await pull.resolve(self._images.platform(None))
            config = target.manifest.config
            if config.media_type != documents.PLUGIN_CONFIG:
                raise InvalidArgument(
                    f"did not find plugin config for specified reference {reference.familiar}:"
                    " for an image, use `docker pull`"
                )
            content = await pull.repository.config(config.digest)
        return target.named_digest, parse_config(reference.familiar, content)

    @contextlib.asynccontextmanager
    async def pulled(
        self,
        remote: str,
        auth: RegistryAuth | None,
        granted: Sequence[Privilege],
        progress: OnProgress,
    ) -> AsyncIterator[Content]:
        digest, config = await self.look_up(remote, auth)
        check_granted(config, granted)
        reference = parse_reference(remote).tagged().full
        with self._images.puller.granting(digest):
            image = await self._images.pull(pinned(reference, digest), auth, None, progress)
        async with self._held(image, reference, digest) as content:
            yield content

    @contextlib.asynccontextmanager
    async def copied(self, copy: PluginCopy) -> AsyncIterator[Content]:
        with self._images.puller.granting(copy.digest):
            image = await self._images.other_hosts.copy(pinned(copy.reference, copy.digest))
        async with self._held(image, copy.reference, copy.digest) as content:
            check_granted(content.config, copy.privileges)  # another platform may ask for more
            yield content

    @contextlib.asynccontextmanager
    async def created(self, name: str, archive: AsyncIterable[bytes]) -> AsyncIterator[Content]:
        async with contextlib.AsyncExitStack() as stack:
            work = await stack.enter_async_context(self._images.temporary_directory())
            await self._images.write_decompressed(archive, work / "context.tar")
            incoming = await asyncio.to_thread(read_plugin, name, work / "context.tar", work)
            image = await self._images.add(incoming)
            yield await stack.enter_async_context(
                self._held(image, name, image.manifest_digest)
            )

    @contextlib.asynccontextmanager
    async def _held(self, image: Image, reference: str, digest: str) -> AsyncIterator[Content]:
        if not image.is_plugin:
            raise InvalidArgument(f"{reference} is an image, not a plugin")
        owner = new_hex_id()
        self._images.acquire(image.id, owner)
        try:
            config = parse_config(reference, self._images.manifest_and_config(image.id)[1])
            yield Content(reference=reference, digest=digest, image_id=image.id, config=config)
        finally:
            await uninterrupted(self._release(image.id, owner))

    async def push(
        self, record: PluginRecord, auth: RegistryAuth | None, progress: OnProgress
    ) -> Pushed:
        image = self._images.find(record.content.image_id)
        reference = parse_reference(record.name)
        return await Pusher(self._images).push_images(reference, [image], auth, progress)

    async def check_trust(self, content: Content) -> None:
        await self._images.trust.check(pinned(content.reference, content.digest))

    def acquire(self, record: PluginRecord) -> None:
        self._images.acquire(record.content.image_id, _owner(record))

    async def release(self, record: PluginRecord) -> None:
        await self._release(record.content.image_id, _owner(record))

    async def remove_unused(self) -> None:
        """Remove content left by an agent that exited during an installation."""
        for image in self._images.list(plugins=True):
            await self._remove_if_unused(image.id)

    async def _release(self, image_id: str, owner: str) -> None:
        await self._images.release(owner)
        await self._remove_if_unused(image_id)

    async def _remove_if_unused(self, image_id: str) -> None:
        with contextlib.suppress(NotFound, Conflict):  # Conflict: another plugin uses it
            await self._images.remove(image_id, force=True)


def _owner(record: PluginRecord) -> str:
    return f"{record.id}:{record.content.image_id}"
