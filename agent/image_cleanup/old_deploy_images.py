"""Deletes images that `shoal deploy` built once nothing refers to them.

An image is kept while it has a tag, container or child image on this host, or while a service
or stored app version uses it. Only managers know about services and versions, so nothing is
deleted until a manager responds.
"""

import contextlib
import itertools

import structlog

from agent.image_cleanup.removal import ImageRemoval
from agent.images.image import Image
from agent.images.store import ImageStore
from shoal.model.apps.deploy_images import BUILT_BY_DEPLOY, BUILT_BY_LABEL
from shoal.model.errors import NotFound

_log = structlog.get_logger(__name__)


def is_built_by_deploy(image: Image) -> bool:
    """Whether `shoal deploy` built this image itself, not just its base image."""
    if (image.config.labels or {}).get(BUILT_BY_LABEL) != BUILT_BY_DEPLOY:
        return False
    steps = (entry.created_by or "" for entry in reversed(image.history))
    label_steps = itertools.takewhile(lambda step: "LABEL " in step, steps)
    return any(BUILT_BY_LABEL in step for step in label_steps)


def _digests(image: Image) -> set[str]:
    """Return all digests by which a service can name the image."""
    pushed = (name.partition("@")[2] for name in image.repo_digests)
    return {image.id, image.manifest_digest, *image.unpublished_manifests, *pushed}


class OldDeployImages:
    """Deletes an image when two checks in a row find it unused.

    The interval lets a deploy store its version, and lets other hosts finish copying.
    """

    def __init__(self, store: ImageStore, removal: ImageRemoval) -> None:
        self._store = store
        self._removal = removal
        self._unused: set[str] = set()

    async def check(self) -> None:
        """Delete the images that were also unused at the previous check."""
        before, self._unused = self._unused, set()
        cluster = self._store.other_hosts.find_cluster()
        candidates = [image for image in self._store.list() if self._is_candidate(image)]
        if cluster is None or not candidates:
            return
        needed = await cluster.needed_digests(set().union(*map(_digests, candidates)))
        self._unused = {image.id for image in candidates if _digests(image).isdisjoint(needed)}
        for image_id in sorted(self._unused & before):
            with contextlib.suppress(NotFound):  # it was deleted as another image's parent
                image = self._store.find(image_id)
                if self._is_candidate(image) and await self._removal.remove_unused(image):
                    _log.info("old image of a deploy deleted", image=image_id)

    def _is_candidate(self, image: Image) -> bool:
        is_unnamed = not (image.repo_tags or image.is_recovered)  # its tags may have been lost
        return is_unnamed and is_built_by_deploy(image) and not self._store.is_used(image)
