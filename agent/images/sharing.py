"""The images and blobs that this node offers to others; `read_access` decides who may read."""

import asyncio
import contextlib
from collections.abc import Collection

from agent.images import manifest as documents
from agent.images.image import Image, Origin, RemoteDescriptor, platform_of
from agent.images.store import ImageStore
from shoal.model.errors import InvalidArgument, NotFound
from shoal.model.formats.image_reference import Reference, parse_reference


def offered_digest(images: ImageStore, name: str) -> str:
    """Return the digest by which other nodes can read an image from this host.

    Raises:
        NotFound: this host lacks the image, or the name must be resolved by a registry.
    """
    reference = parse_reference(name).tagged()
    image = images.find(name)
    if reference.digest is None and origin_of(image, reference) is Origin.REGISTRY:
        raise NotFound(f"{reference.familiar} comes from a registry")
    digest = reference.digest or image.manifest_digest
    if images.other_hosts.is_leaving(digest):
        raise NotFound(f"{reference.familiar} is being removed from this host")
    if not images.has_blob(digest):
        raise NotFound(f"this host has {reference.familiar} in another compression")
    return digest


def whole_digest(images: ImageStore, name: str) -> str:
    """Like `offered_digest`, but a copy with known damage does not count as one."""
    image = images.find(name)
    digest = parse_reference(name).digest or ""
    if images.lost_blobs(image.id, digest if digest in image.origins else ""):
        raise NotFound(f"this host's copy of {name} is damaged")
    return offered_digest(images, name)


async def is_part_of(images: ImageStore, manifests: Collection[str], digest: str) -> bool:
    """Whether a blob belongs to any of the given images, stored or being pulled."""
    if digest in manifests or images.puller.under_way.contains(manifests, digest):
        return True
    for manifest in manifests:
        with contextlib.suppress(NotFound, FileNotFoundError):  # not pulled yet, or removed
            image = images.find(f"image@{manifest}")
            if digest in await asyncio.to_thread(_blobs_of, images, manifest, image):
                return True
    return False


def _blobs_of(images: ImageStore, digest: str, image: Image) -> set[str]:
    """Return the digests of a manifest and its blobs, following an index to `image`."""
    parsed = documents.parse_manifest(images.read_document(digest))
    if not isinstance(parsed, documents.Index):
        return {digest, parsed.config.digest, *(layer.digest for layer in parsed.layers)}
    own = [entry.digest for entry in parsed.manifests if entry.digest in image.origins]
    return {digest}.union(*(_blobs_of(images, child, image) for child in own))


def required_digest(name: str) -> str:
    """Return the digest in an image's name; refuse a name without one."""
    digest = parse_reference(name).digest
    if digest is None:
        raise InvalidArgument(f"{name!r} must have a digest: name@sha256:...", field="image")
    return digest


def origin_of(image: Image, reference: Reference) -> Origin:
    """Return the origin of one of an image's names, such as a registry or this host."""
    if reference.digest is None:
        return image.origins.get(reference.full, Origin.LOCAL)  # the name may be an id
    if f"{reference.familiar_name}@{reference.digest}" in image.repo_digests:
        return Origin.REGISTRY
    return image.origins.get(reference.digest) or image.origins[image.manifest_digest]


async def describe_in_cluster(images: ImageStore, name: str) -> RemoteDescriptor | None:
    """Resolve a name among the cluster's own images; None if a registry must do it.

    A local tag takes precedence, then the newest on other manager nodes.
    """
    reference = parse_reference(name).tagged()
    own, origin = None, None
    with contextlib.suppress(NotFound):
        image = images.find(name)
        origin = origin_of(image, reference)
        own = _describe(images, image, reference.digest or image.manifest_digest)
    if origin is Origin.REGISTRY or images.other_hosts.find_cluster() is None:
        return None
    if origin is Origin.LOCAL:
        return own
    return await images.other_hosts.describe(name) or own


def _describe(images: ImageStore, image: Image, digest: str) -> RemoteDescriptor:
    content = images.read_document(digest)
    return RemoteDescriptor(
        media_type=documents.media_type_of(content),
        digest=digest,
        size=len(content),
        platforms=(platform_of(image),),
    )
