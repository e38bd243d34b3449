"""Named build contexts backed by untagged images: other builds' results, and OCI layouts."""

from collections.abc import Callable, Container

from agent.build.builder.sources.http_sources import write_chunks
from agent.build.buildkit.client_blobs import ClientBlobs
from agent.build.buildkit.client_session import ClientSession
from agent.images import manifest as documents
from agent.images.archive_reader import IncomingImage
from agent.images.image import Image
from agent.images.project_files import check_readable
from agent.images.store import ImageStore
from shoal.common.engine_http.callers import caller_apps
from shoal.model.access.privileges import refuse_outside
from shoal.model.errors import InvalidArgument, NotFound

OCI_LAYOUT = "oci-layout://"
_MAX_NESTING = 4


class ImageContexts:
    """Resolves the named contexts of one build that refer to images.

    Args:
        results: ids of the images that recent builds on this host have made.
        keep: called with an image id to protect that image until the build ends.
    """

    def __init__(
        self, images: ImageStore, results: Container[str], keep: Callable[[str], None]
    ) -> None:
        self._images = images
        self._results = results
        self._keep = keep

    def by_name(self, name: str) -> Image | str:
        """Return the image if `name` is another build's result; otherwise return `name`.

        A build result needs no trust check: its inputs have already passed the policy.
        """
        if name not in self._results:
            return name
        self._keep(name)
        return self._images.find(name)

    async def from_layout(self, session: ClientSession, url: str, platform: str) -> Image:
        """Load `oci-layout://STORE[:TAG]@DIGEST` from a directory on the client.

        Raises:
            ClusterError: the image is corrupt, for another platform, or refused by the trust
                policy.
        """
        if caller_apps():  # a layout can name any image that this host has
            refuse_outside("the build asks for", ["an OCI layout"])
        store, _, digest = url.removeprefix(OCI_LAYOUT).partition("@")
        blobs = session.blobs(f"oci:{store.partition(':')[0]}")
        documents.check_sha256(digest)
        for _level in range(_MAX_NESTING):
            content = await blobs.read_document(digest)
            manifest = documents.parse_manifest(content)
            if isinstance(manifest, documents.Manifest):
                break
            digest = documents.choose_manifest(manifest, self._images.platform(platform)).digest
        else:
            raise InvalidArgument(f"the OCI layout nests {_MAX_NESTING} indexes or more")
        try:
            image = self._images.find(manifest.config.digest)
        except NotFound:
            image = await self._add(blobs, manifest, content)
        check_readable(image)
        self._keep(image.id)
        await self._images.trust.check(image.id)
        return image

    async def _add(
        self, blobs: ClientBlobs, manifest: documents.Manifest, content: bytes
    ) -> Image:
        config = await blobs.read_document(manifest.config.digest)
        documents.check_image(manifest, config)
        digest = documents.digest_of(content)
        async with self._images.temporary_directory() as work:
            staged = {
                descriptor.digest: work / descriptor.digest[7:]
                for descriptor in manifest.layers
            }
            for layer, file in staged.items():
                await write_chunks(file, blobs.read(layer))
            incoming = IncomingImage(
                manifest_digest=digest,
                manifest=manifest,
                config=config,
                documents={digest: content, manifest.config.digest: config},
                staged=staged,
                is_cache=True,
            )
            return await self._images.add(incoming)
