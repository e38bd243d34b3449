"""Finds an image at its registry and downloads it for one platform.

It fetches the tag's digest first, then the manifest with that digest, unless the store has it.
So a tag that changes meanwhile cannot mix two images, and a check for a newer image does not
count towards pull limits. `ImageStore.pull` adds the result to the store.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Mapping, Sequence
from contextlib import (
    AbstractAsyncContextManager,
    asynccontextmanager,
    contextmanager,
    nullcontext,
    suppress,
)
from datetime import timedelta
from functools import partial
from pathlib import Path

import msgspec

from agent.images import manifest as documents
from agent.images.archive_reader import IncomingImage
from agent.images.image import (
    Image,
    ImageConfig,
    Origin,
    Progress,
    RemoteDescriptor,
    platform_of,
)
from agent.images.manifest import Descriptor
from agent.images.on_disk.blobs import BlobStore, LostBlob
from agent.images.platforms import Platform, fits
from agent.images.progress import EXTRACTING, wait_reporter
from agent.images.pull.downloads import Downloads, OnProgress
from agent.images.pull.shared_pulls import PartialImage
from agent.images.registry import errors
from agent.images.registry.endpoints import (
    NO_PEERS,
    Endpoint,
    FindLayers,
    Peers,
    RegistrySettings,
)
from agent.images.registry.errors import RegistryError
from agent.images.registry.repository import Repository, open_repository
from agent.images.trust.attachments import is_attachment
from agent.images.trust.image_trust import ImageTrust
from agent.images.trust.pull_check import OpenRepository, PullCheck
from agent.images.trust.signatures import Evidence
from shoal.common.aio.concurrent import run_all
from shoal.common.outbound.credential_helpers import helper_for
from shoal.model.errors import InvalidArgument, NotFound
from shoal.model.formats.image_reference import Reference, parse_reference
from shoal.model.formats.registry_auth import RegistryAuth

_PARALLEL_DOWNLOADS = 3
_OpenWith = Callable[[Sequence[Endpoint]], AbstractAsyncContextManager[Repository]]


class PullTarget(msgspec.Struct, frozen=True, kw_only=True):
    """The manifest to pull, and the names that the image gets here.

    Attributes:
        named_digest: of the document that the name points to: an index or the manifest.
        contents: manifest and index by digest.
        evidence: the evidence on which the trust policy accepted the image.
    """

    named_digest: str
    manifest_digest: str
    manifest: documents.Manifest
    contents: Mapping[str, bytes]
    tags: tuple[str, ...]
    digests: tuple[str, ...]
    evidence: Evidence = Evidence()


class Puller:
    """Reads images from registries."""

    def __init__(
        self,
        settings: RegistrySettings,
        downloads: Downloads,
        blobs: BlobStore,
        trust: ImageTrust,
    ) -> None:
        self.under_way = downloads.under_way
        self._settings = settings
        self._trust = trust
        self._downloads = downloads
        self._blobs = blobs
        self._granted_plugins: list[str] = []

    @contextmanager
    def granting(self, digest: str) -> Iterator[None]:
        """Allow pulls of the plugin with this digest, whose privileges were granted."""
        self._granted_plugins.append(digest)
        try:
            yield
        finally:
            self._granted_plugins.remove(digest)

    @asynccontextmanager
    async def open(
        self,
        reference: Reference,
        auth: RegistryAuth | None,
        on_progress: OnProgress = lambda _: None,
        peers: Peers = NO_PEERS,
    ) -> AsyncIterator[Pull]:
        """Connect to the registry. Its errors are raised with Docker's messages.

        `peers` are tried first; a mutable name must then include a digest.
        """
        on_wait = wait_reporter(reference.domain, on_progress)
        helpers = self._settings.credential_helpers if auth is None else {}
        async with open_repository(
            reference, auth, self._settings, on_wait, peers=peers
        ) as repository:
            registry: OpenRepository = (
                partial(open_repository, reference, auth, self._settings)
                if peers.endpoints
                else lambda: nullcontext(repository)
            )
            check = PullCheck(
                self._trust,
                reference,
                repository,
                None if peers.made_here else registry,
                Path(self._settings.lookaside),
            )
            pull = Pull(reference, repository, self._downloads, self._blobs, on_progress, check)
            pull.is_made_here = peers.made_here
            pull.find_layers = peers.find_layers
            pull.open_with = lambda hosts: open_repository(
                reference, auth, self._settings, on_wait, peers=Peers(endpoints=tuple(hosts))
            )
            pull.accepts_plugin = reference.digest in self._granted_plugins
            try:
                with self.under_way.pulling(reference.digest):
                    yield pull
            except RegistryError as error:
                helper = helper_for(reference.domain, helpers)
                raise errors.pull_error(reference, error, helper) from error

    async def remove_unfinished(self) -> None:
        """Remove partial downloads left by failed pulls."""
        await asyncio.to_thread(self._downloads.remove_older, timedelta())

    async def tags(self, name: str, auth: RegistryAuth | None) -> list[str]:
        """Return the names of all tagged images of a repository."""
        reference = parse_reference(name)
        async with self.open(reference, auth) as pull:
            found = await pull.repository.tags(lambda tag: not is_attachment(tag))
        if not found:
            raise NotFound(f"{reference.familiar} has no tags at its registry")
        return [f"{reference.name}:{tag}" for tag in found]

    async def describe(
        self, name: str, auth: RegistryAuth | None = None, peers: Peers = NO_PEERS
    ) -> RemoteDescriptor:
        """Return digest, media type and platforms of an image without pulling it."""
        async with self.open(parse_reference(name).tagged(), auth, peers=peers) as pull:
            return await pull.describe()


class Pull:
    """A pull of one image name from its registry.

    Attributes:
        is_made_here: the image was created in the cluster, so it gets no repo digest.
        open_with: connects to these cluster hosts, with the registry as fallback.
    """

    def __init__(
        self,
        reference: Reference,
        repository: Repository,
        downloads: Downloads,
        blobs: BlobStore,
        on_progress: OnProgress,
        check: PullCheck,
    ) -> None:
        self.repository = repository
        self._check = check
        self._reference = reference
        self._downloads = downloads
        self._blobs = blobs
        self._on_progress = on_progress
        self.is_made_here = False
        self.accepts_plugin = False
        self.find_layers: FindLayers | None = None
        self.open_with: _OpenWith = lambda _: nullcontext(repository)

    async def resolve(self, wanted: Platform) -> PullTarget:
        """Find a platform's manifest; raise PermissionDenied if the trust policy rejects it."""
        await self._check.begin()
        target = await self._find_manifest(wanted)
        is_plugin = target.manifest.config.media_type == documents.PLUGIN_CONFIG
        if is_plugin and not self.accepts_plugin:
            name = self._reference.familiar
            raise InvalidArgument(f"{name} is a plugin: use `docker plugin install`")
        image_id = target.manifest.config.digest
        evidence = await self._check.check(image_id, tuple(target.contents))
        return msgspec.structs.replace(target, evidence=evidence)

    async def _find_manifest(self, wanted: Platform) -> PullTarget:
        content = await self._manifest_or_index()
        named = digest = documents.digest_of(content)
        contents = {named: content}
        parsed = documents.parse_manifest(content)
        if isinstance(parsed, documents.Index):
            digest = documents.choose_manifest(parsed, wanted).digest
            content = await self._read_document(digest, self.repository.manifest)
            contents[digest] = content
            parsed = documents.parse_manifest(content)
        if isinstance(parsed, documents.Index):
            raise InvalidArgument(f"{self._reference.familiar} is an index of indexes")
        return PullTarget(
            named_digest=named,
            manifest_digest=digest,
            manifest=parsed,
            contents=contents,
            tags=(self._reference.full,) if self._reference.digest is None else (),
            digests=() if self.is_made_here else (f"{self._reference.name}@{named}",),
        )

    async def describe(self) -> RemoteDescriptor:
        content = await self._manifest_or_index()
        parsed = documents.parse_manifest(content)
        if isinstance(parsed, documents.Index):
            platforms = tuple(entry.platform for entry in parsed.manifests if entry.platform)
        else:
            config = await self._read_document(parsed.config.digest, self.repository.config)
            platforms = (documents.parse_config(config).platform,)
        return RemoteDescriptor(
            media_type=documents.media_type_of(content),
            digest=documents.digest_of(content),
            size=len(content),
            platforms=platforms,
        )

    async def config(self, wanted: Platform) -> ImageConfig:
        digest = (await self._find_manifest(wanted)).manifest.config.digest
        content = await self._read_document(digest, self.repository.config)
        return documents.parse_config(content).config or ImageConfig()

    async def fetch(self, target: PullTarget, work: Path) -> IncomingImage:
        """Download the blobs missing from the store into the directory `work`."""
        config = await self._read_document(
            target.manifest.config.digest, self.repository.config
        )
        documents.check_image(target.manifest, config)
        contents = {**target.contents, target.manifest.config.digest: config}
        sizes = {layer.digest: layer.size for layer in target.manifest.layers}
        since = self._downloads.clock.now().timestamp()
        self._downloads.under_way.found(
            self._reference.digest, PartialImage(documents=contents, layers=sizes, since=since)
        )
        layers = {layer.digest: layer for layer in target.manifest.layers}
        files = {digest: work / digest[7:] for digest in layers}
        # Hard links keep existing layers, even if their image is removed meanwhile.
        missing = [
            layer
            for layer in layers.values()
            if not self._blobs.link(layer.digest, files[layer.digest])
        ]
        for layer in layers.values():
            status = "Pulling fs layer" if layer in missing else "Already exists"
            self._on_progress(Progress(status=status, layer=layer.short))
        await asyncio.to_thread(self._downloads.remove_older)
        await self._download(missing, files, since)
        return IncomingImage(
            manifest_digest=target.manifest_digest,
            manifest=target.manifest,
            config=config,
            documents=contents,
            staged=files,
            indexes=tuple(d for d in target.contents if d != target.manifest_digest),
            tags=target.tags,
            digests=target.digests,
            origin=Origin.PEER if self.is_made_here else Origin.REGISTRY,
        )

    def report_unpacked(self, layer: Descriptor, done: int) -> None:
        """Report how many bytes of a layer are unpacked."""
        step = Progress(status="Pull complete", layer=layer.short)
        if done < layer.size:
            step = Progress(
                status=EXTRACTING, layer=layer.short, current=done, total=layer.size
            )
        self._on_progress(step)

    async def finish(self, target: PullTarget) -> None:
        """Save the signatures of a newly stored image and remove its downloads."""
        await self._check.keep(target.manifest.config.digest, target.evidence)
        self._downloads.remove(layer.digest for layer in target.manifest.layers)

    async def _download(
        self, layers: list[Descriptor], files: Mapping[str, Path], since: float
    ) -> None:
        holders: Mapping[str, Sequence[Endpoint]] = {}
        if layers and self.find_layers is not None:
            holders = await self.find_layers([layer.digest for layer in layers], since)
        slots = asyncio.Semaphore(_PARALLEL_DOWNLOADS)

        async def download(layer: Descriptor) -> None:
            hosts = holders.get(layer.digest)
            source = self.open_with(hosts) if hosts else nullcontext(self.repository)
            async with slots, source as repository:
                await self._downloads.fetch(
                    repository, layer, files[layer.digest], self._on_progress
                )
            self._on_progress(Progress(status="Download complete", layer=layer.short))

        await run_all(download(layer) for layer in layers)

    async def _manifest_or_index(self) -> bytes:
        """Return the manifest or index that the name points to."""
        digest = self._reference.digest
        if digest is not None and self._blobs.find(digest) is None:
            return await self.repository.manifest(digest)
        name = digest or self._reference.tag or ""
        found = await self.repository.digest(name)  # also checks that the user may read it
        if not found:
            return await self.repository.manifest(name)
        return await self._read_document(found, self.repository.manifest)

    async def _read_document(
        self, digest: str, download: Callable[[str], Coroutine[None, None, bytes]]
    ) -> bytes:
        """Return a document from the store, or download it."""
        if self._blobs.has(digest):
            with suppress(LostBlob):
                return await asyncio.to_thread(self._blobs.read, digest)
        return await download(digest)


def check_platform(image: Image, name: str, wanted: Platform) -> None:
    """Reject an image that is not for the requested platform."""
    if mismatch := platform_mismatch(image, name, wanted):
        raise NotFound(mismatch)


def platform_mismatch(image: Image, name: str, wanted: Platform) -> str:
    """Return the platform mismatch message for an image; "" if it matches."""
    own = platform_of(image)
    if fits(own, wanted):
        return ""
    return (
        f"image with reference {name} was found but its platform ({own}) does not match "
        f"the specified platform ({wanted})"
    )
