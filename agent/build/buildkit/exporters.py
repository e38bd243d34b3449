"""Exports a build's result to the image store, a registry, or the client's files."""

import asyncio
import base64
from collections.abc import Mapping, Sequence
from functools import partial

import msgspec

from agent.build.builder.builder import Builder
from agent.build.builder.mounted_image import mount_layers
from agent.build.builder.sources.http_sources import write_chunks
from agent.build.buildkit.builds import RunningBuild
from agent.build.buildkit.client_session import ClientSession
from agent.build.buildkit.outputs import ARCHIVES, IMAGE, LOCAL, Output
from agent.engine.files.copy import archive_of
from agent.images import manifest as documents
from agent.images.archive_reader import IncomingImage
from agent.images.image import Image, Progress, platform_of
from agent.images.manifest import Descriptor, Manifest
from agent.images.manifest_formats import reformat
from agent.images.platforms import is_same
from agent.images.progress import run_with_progress
from agent.images.push import Pusher
from agent.images.single_image_archive import image_archive, packed_image
from agent.images.store import ImageStore
from shoal.model.errors import ClusterError, InvalidArgument
from shoal.model.formats.image_reference import parse_reference

_DIRECTORY = "export"
"""The client's store name for an image that is exported as a directory."""


class Exporter:
    """Exports built images. `builder` tags them and provides temporary directories."""

    def __init__(self, builder: Builder, images: ImageStore, pusher: Pusher) -> None:
        self._builder = builder
        self._images = images
        self._pusher = pusher

    async def export(
        self,
        build: RunningBuild,
        session: ClientSession,
        output: Output,
        images: Sequence[Image],
    ) -> dict[str, str]:
        """Export one image per platform, and return the metadata for the client.

        Raises:
            ClusterError: the client or a registry rejects it.
        """
        build.progress.start(_TITLES[output.kind])
        image = images[0]
        try:
            if len(images) > 1:
                facts = await self._push_index(build, session, output, images)
            elif output.kind == IMAGE:
                facts = await self._to_store(build, session, output, image)
            elif output.kind in ARCHIVES:
                facts = await self._to_archive(session, output, image)
            else:
                facts = await self._to_files(session, output, image)
        except ClusterError as error:
            build.progress.finish(error=str(error))
            raise
        build.progress.finish()
        return facts

    async def _to_store(
        self, build: RunningBuild, session: ClientSession, output: Output, image: Image
    ) -> dict[str, str]:
        image = await self._with_manifest(output, image)
        report = build.progress.pull_progress
        await report(Progress(status="writing image", layer=image.id))
        for name in output.names:
            await self._builder.tag(image, name)
            await report(Progress(status="naming to", layer=name))
        facts = {
            "containerimage.digest": image.id,
            "containerimage.config.digest": image.id,
            "image.name": ",".join(output.names),
        }
        for name in output.names if output.push else ():
            reference = parse_reference(name)
            auth = await session.credentials(reference.domain)
            push = partial(self._pusher.push, reference, auth)
            pushed = await run_with_progress(push, report)
            manifest = Descriptor(
                digest=pushed.digest,
                size=pushed.size,
                media_type=_media_type(self._images, image),
            )
            facts |= _describe(manifest)
        return facts

    async def _push_index(
        self,
        build: RunningBuild,
        session: ClientSession,
        output: Output,
        images: Sequence[Image],
    ) -> dict[str, str]:
        """Push a multi-platform index, and locally tag the image that a pull would select."""
        platforms = [str(platform_of(image)) for image in images]
        if len(set(platforms)) < len(images):
            raise InvalidArgument(
                f"the images are for {', '.join(platforms)}, but an index needs different"
                " platforms: the last stage must start from an image for the target platform"
            )
        images = [await self._with_manifest(output, image) for image in images]
        here = self._images.platform(None)
        own = next((image for image in images if is_same(platform_of(image), here)), images[0])
        facts = {"image.name": ",".join(output.names)}
        for name in output.names:
            reference = parse_reference(name)
            auth = await session.credentials(reference.domain)
            push = partial(self._pusher.push_images, reference, images, auth)
            pushed = await run_with_progress(push, build.progress.pull_progress)
            await self._images.add_names(
                own.id, (name,), (f"{reference.name}@{pushed.digest}",)
            )
            facts |= _describe(
                Descriptor(
                    digest=pushed.digest, size=pushed.size, media_type=documents.OCI_INDEX
                )
            )
        return facts

    async def _with_manifest(self, output: Output, image: Image) -> Image:
        """Apply the requested media types and annotations to the stored image.

        From now on, it is listed even without a name.
        """
        content = await asyncio.to_thread(self._images.read_document, image.manifest_digest)
        wanted = reformat(content, output.format)
        if wanted == content and not image.is_cache:
            return image
        _, config = self._images.manifest_and_config(image.id)
        digest = documents.digest_of(wanted)
        incoming = IncomingImage(
            manifest_digest=digest,
            manifest=msgspec.json.decode(wanted, type=Manifest),
            config=config,
            documents={digest: wanted, image.id: config},
            staged={},
        )
        return await self._images.add(incoming)

    async def _to_archive(
        self, session: ClientSession, output: Output, image: Image
    ) -> dict[str, str]:
        wanted = output.format
        if wanted.is_oci is None and output.kind == "oci":
            wanted = msgspec.structs.replace(wanted, is_oci=True)
        facts = {"containerimage.config.digest": image.id}
        if output.names:
            facts["image.name"] = ",".join(output.names)
        if output.is_directory:
            blobs = session.blobs(_DIRECTORY)
            async with self._images.temporary_directory() as work:
                packed = await packed_image(
                    self._images, image, wanted, work, is_compressed=output.is_compressed
                )
                await blobs.write_image(packed, work)
            return facts | _describe(packed.described)
        async with image_archive(
            self._images, image, output.names, wanted, is_compressed=output.is_compressed
        ) as archive:
            facts |= _describe(archive.manifest)
            await session.write_file(output.number, archive.chunks, facts)
        return facts

    async def _to_files(
        self, session: ClientSession, output: Output, image: Image
    ) -> dict[str, str]:
        """Send the image's filesystem to the client as a tar archive or a directory."""
        async with self._builder.temporary_directory() as work:
            layers = await self._images.layers(image.id)
            async with (
                mount_layers(work / "result", layers) as mounted,
                archive_of(mounted.root) as archive,
            ):
                if output.kind != LOCAL:
                    await session.write_file(output.number, archive, {})
                    return {}
                packed = work / "result.tar"
                await write_chunks(packed, archive)
            await session.write_directory(output.number, packed)
        return {}


_TITLES: Mapping[str, str] = {
    IMAGE: "exporting to image",
    LOCAL: "exporting to client directory",
    "tar": "exporting to client tarball",
    "docker": "exporting to docker image format",
    "oci": "exporting to oci image format",
}


def _media_type(images: ImageStore, image: Image) -> str:
    return documents.media_type_of(images.read_document(image.manifest_digest))


def _describe(manifest: Descriptor) -> dict[str, str]:
    """Return the manifest's digest and descriptor for the client's metadata file."""
    descriptor = base64.b64encode(msgspec.json.encode(manifest)).decode()
    return {
        "containerimage.digest": manifest.digest,
        "containerimage.descriptor": descriptor,
    }
