"""Deletes images that Shoal built or pulled for an app, once nothing refers to them.

An image is kept while it has a user's tag, a container or a child image on this host, or while
a service, stored app version or backup needs it. Only managers know about those, so nothing is
deleted until a manager responds.
"""

import contextlib
import itertools
from collections.abc import Callable
from functools import partial

import structlog

from agent.image_cleanup.removal import ImageRemoval, names_for_services
from agent.images.image import Image
from agent.images.other_hosts import ClusterImages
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


class OldAppImages:
    """Deletes an image when two checks in a row find it unused.

    The interval lets a deploy store its version, and lets other hosts finish copying.

    Args:
        deletes_pulled: if false, only the images that `shoal deploy` built are deleted.
    """

    def __init__(
        self, store: ImageStore, removal: ImageRemoval, *, deletes_pulled: bool
    ) -> None:
        self._store = store
        self._removal = removal
        self._deletes_pulled = deletes_pulled
        self._unused: set[str] = set()

    async def check(self) -> None:
        """Delete the images that were also unused at the previous check."""
        before, self._unused = self._unused, set()
        if (cluster := self._store.other_hosts.find_cluster()) is None:
            return
        is_pulled = partial(self._is_pulled, cluster.cluster_id())

        def is_candidate(image: Image) -> bool:
            return self._is_built(image) or is_pulled(image)

        self._unused = await self._unneeded(cluster, is_candidate)
        for image_id in sorted(self._unused & before):
            with contextlib.suppress(NotFound):  # it was deleted as another image's parent
                image = self._store.find(image_id)
                if is_candidate(image) and await self._removal.remove_unused(image):
                    _log.info("old image of an app deleted", image=image_id, names=image.names)

    async def _unneeded(
        self, cluster: ClusterImages, is_candidate: Callable[[Image], bool]
    ) -> set[str]:
        names = {
            image.id: names_for_services(image)
            for image in self._store.list()
            if is_candidate(image)
        }
        needed = await cluster.needed_digests(set().union(*names.values())) if names else set()
        return {image_id for image_id, own in names.items() if own.isdisjoint(needed)}

    def _is_built(self, image: Image) -> bool:
        is_unnamed = not (image.repo_tags or image.is_recovered)  # its tags may have been lost
        return is_unnamed and is_built_by_deploy(image) and not self._store.is_used(image)

    def _is_pulled(self, cluster_id: str, image: Image) -> bool:
        """Another cluster's images stay: after its loss, they may be the last copies."""
        is_own = self._deletes_pulled and image.owner == cluster_id
        return is_own and not self._store.is_used(image)
