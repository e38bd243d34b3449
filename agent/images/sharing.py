"""Which nodes of the cluster may read which of this host's images.

A manager names this host to a node that lacks an image, and allows the node to read it. The
node can then read the documents and layers of one manifest, for some minutes.
"""

import contextlib
from collections import defaultdict
from collections.abc import Iterable
from datetime import datetime, timedelta

from agent.images import manifest as documents
from agent.images.image import Image, Origin, RemoteDescriptor, platform_of
from agent.images.store import ImageStore
from shoal.common.clock import Clock
from shoal.model.errors import InvalidArgument, NotFound
from shoal.model.reference import Reference, parse_reference

_ALLOWED_FOR = timedelta(minutes=10)


class ImageSharing:
    """Permissions are kept in memory: a node that has lost them asks a manager again."""

    def __init__(self, images: ImageStore, clock: Clock) -> None:
        self._images = images
        self._clock = clock
        self._allowed: defaultdict[str, dict[str, datetime]] = defaultdict(dict)
        self._promised: defaultdict[str, dict[str, datetime]] = defaultdict(dict)
        self._relayed: defaultdict[str, dict[str, datetime]] = defaultdict(dict)

    def allow(self, node: str, name: str) -> str:
        """Let a node, if any, read an image; return the digest to ask for.

        Raises:
            NotFound: this host does not have it, or a registry decides what the name means.
        """
        reference = parse_reference(name).tagged()
        image = self._images.find(name)
        if reference.digest is None and origin_of(image, reference) is Origin.REGISTRY:
            raise NotFound(f"{reference.familiar} comes from a registry")
        digest = reference.digest or image.manifest_digest
        if self._images.other_hosts.is_leaving(digest):
            raise NotFound(f"{reference.familiar} is being removed from this host")
        if not self._images.has_blob(digest):
            raise NotFound(f"this host has {reference.familiar} in another compression")
        if not node:
            return digest
        readable = self._blobs_of(digest, image)
        self._forget_outdated()
        until = self._clock.now() + _ALLOWED_FOR
        self._allowed[node].update(dict.fromkeys(readable, until))
        return digest

    def _blobs_of(self, digest: str, image: Image) -> set[str]:
        """Return a manifest with its blobs; for an index, also the image's manifest in it."""
        parsed = documents.parse_manifest(self._images.blob_path(digest).read_bytes())
        if not isinstance(parsed, documents.Index):
            return {digest, parsed.config.digest, *(layer.digest for layer in parsed.layers)}
        own = [each.digest for each in parsed.manifests if each.digest in image.origins]
        return {digest}.union(*(self._blobs_of(each, image) for each in own))

    def promise(self, node: str, name: str) -> str:
        """Let a node read an image that this host is about to pull; return its digest."""
        digest = required_digest(name)
        self._forget_outdated()
        self._promised[node][digest] = self._clock.now() + _ALLOWED_FOR
        return digest

    def allow_relay(self, node: str, holders: Iterable[str]) -> None:
        """Pass a node's requests on to the hosts at these addresses, for some minutes."""
        self._forget_outdated()
        self._relayed[node].update(dict.fromkeys(holders, self._clock.now() + _ALLOWED_FOR))

    def may_relay(self, node: str, holder: str) -> bool:
        """Whether a node's requests are passed on to this address."""
        until = self._relayed.get(node, {}).get(holder)
        return until is not None and self._clock.now() < until

    def may_read(self, node: str, digest: str) -> bool:
        """Whether a node may read a manifest, a configuration or a layer."""
        return self._is_allowed(node, digest) or self._is_promised(node, digest)

    def _is_promised(self, node: str, digest: str) -> bool:
        images = [
            image
            for image, until in self._promised.get(node, {}).items()
            if self._clock.now() < until
        ]
        if digest in images or self._images.puller.under_way.contains(images, digest):
            return True
        for image in images:
            with contextlib.suppress(NotFound):  # still pulled, or the pull has failed
                self.allow(node, f"image@{image}")
        return self._is_allowed(node, digest)

    def _is_allowed(self, node: str, digest: str) -> bool:
        until = self._allowed[node].get(digest) if node in self._allowed else None
        return until is not None and self._clock.now() < until

    def _forget_outdated(self) -> None:
        now = self._clock.now()
        for permissions in (self._allowed, self._promised, self._relayed):
            for node, allowed in tuple(permissions.items()):
                permissions[node] = {each: end for each, end in allowed.items() if now < end}
                if not permissions[node]:
                    del permissions[node]


def required_digest(name: str) -> str:
    """Return the digest in an image's name; refuse a name without one."""
    digest = parse_reference(name).digest
    if digest is None:
        raise InvalidArgument(f"{name!r} must have a digest: name@sha256:...", field="image")
    return digest


def origin_of(image: Image, reference: Reference) -> Origin:
    """Return how this host got the image by this name."""
    if reference.digest is None:
        return image.origins.get(reference.full, Origin.LOCAL)  # the name may be an id
    if f"{reference.familiar_name}@{reference.digest}" in image.repo_digests:
        return Origin.REGISTRY
    return image.origins.get(reference.digest) or image.origins[image.manifest_digest]


async def describe_in_cluster(images: ImageStore, name: str) -> RemoteDescriptor | None:
    """Describe an image as a registry would; None if its registry decides what the name means.

    A name that was given here counts first, then the newest on other managers' hosts.
    """
    reference = parse_reference(name).tagged()
    own, origin = None, None
    with contextlib.suppress(NotFound):
        image = images.find(name)
        origin = origin_of(image, reference)
        own = _describe(images, image, reference.digest or image.manifest_digest)
    if origin is Origin.REGISTRY or not await images.other_hosts.get_images_from_here():
        return None
    if origin is Origin.LOCAL:
        return own
    return await images.other_hosts.describe(name) or own


def _describe(images: ImageStore, image: Image, digest: str) -> RemoteDescriptor:
    content = images.blob_path(digest).read_bytes()
    return RemoteDescriptor(
        media_type=documents.media_type_of(content),
        digest=digest,
        size=len(content),
        platforms=(platform_of(image),),
    )
