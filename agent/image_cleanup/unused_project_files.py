"""Deletes uploaded project files once nothing needs them.

Only managers know which uploads services and stored app versions use, so nothing is deleted
until a manager responds. A new upload is kept until its deploy has had time to use it.
"""

import contextlib
from datetime import timedelta

import structlog

from agent.image_cleanup.removal import ImageRemoval
from agent.images.image import Image, Origin, parse_rfc3339
from agent.images.project_files import holds_project_files
from agent.images.store import ImageStore
from shoal.common.clock import Clock
from shoal.model.errors import NotFound

_log = structlog.get_logger(__name__)

DEPLOY_TIME = timedelta(hours=24)
"""How long to keep an unreferenced upload; its deploy may still be building."""


class UnusedProjectFiles:
    """Deletes an image of project files when two consecutive checks find it unused."""

    def __init__(self, store: ImageStore, removal: ImageRemoval, clock: Clock) -> None:
        self._store = store
        self._removal = removal
        self._clock = clock
        self._deployed: set[str] = set()
        self._unused: set[str] = set()

    async def check(self) -> None:
        """Delete the images that were also unused at the previous check."""
        before, self._unused = self._unused, set()
        cluster = self._store.other_hosts.find_cluster()
        images = {
            image.manifest_digest: image
            for image in self._store.list()
            if holds_project_files(image) and not image.repo_tags
        }
        if cluster is None or not images:
            return
        named = await cluster.named_uploads(images.keys())
        self._deployed = (self._deployed | named.keys()) & images.keys()
        self._unused = {
            digest
            for digest, image in images.items()
            if not named.get(digest) and not self._waits_for_deploy(image)
        }
        for digest in sorted(self._unused & before):
            with contextlib.suppress(NotFound):  # a user has removed it
                image = self._store.find(images[digest].id)
                if not image.repo_tags and await self._removal.remove_unused(image):
                    _log.info("uploaded files of a project deleted", image=image.id)

    def _waits_for_deploy(self, image: Image) -> bool:
        digest, uploaded_at = image.manifest_digest, parse_rfc3339(image.created)
        return (
            digest not in self._deployed
            and image.origins.get(digest) is Origin.LOCAL
            and uploaded_at is not None
            and self._clock.now() < uploaded_at + DEPLOY_TIME
        )
