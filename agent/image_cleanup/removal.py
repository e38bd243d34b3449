"""Removes images and publishes the `untag` and `delete` events that `docker events` shows.

Called by the API, and by `agent.image_cleanup.garbage_collection` when a disk fills up. The
cluster's two copies of an image that a service needs and no registry has are only removed by
force.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from functools import partial

import structlog

from agent.engine.events import EventBus
from agent.images.image import Image
from agent.images.other_hosts import LastCopies
from agent.images.repository_check import find_in_repository
from agent.images.store import ImageStore
from shoal.model.errors import ClusterError, Conflict, NotFound, PermissionDenied, Unavailable
from shoal.model.formats.image_reference import digest_in

_log = structlog.get_logger(__name__)

_CHECK_SECONDS = 30.0
Removed = tuple[tuple[str, str], ...]
"""Pairs of an action (`Untagged` or `Deleted`) and a name or id."""


def names_for_services(image: Image) -> set[str]:
    """Return all digests and full tags by which a service can name the image."""
    pushed = (digest_in(name) for name in image.repo_digests)
    return {image.id, image.manifest_digest, *image.origins, *image.indexes, *pushed}


class ImageRemoval:
    """Removes images from the store; `agent.images.on_disk.removal` decides what goes."""

    def __init__(self, store: ImageStore, events: EventBus) -> None:
        self._store = store
        self._events = events

    async def remove(
        self, name: str, *, force: bool = False, prune_parents: bool = True
    ) -> Removed:
        """Remove an image by name or id.

        Raises:
            Conflict: it is in use, or is one of two copies of an image that a service needs.
        """
        image = find_in_repository(partial(self._store.find, also_damaged=True), name)
        going = self._going_with(image, name, force=force)
        async with contextlib.AsyncExitStack() as stack:
            last: LastCopies = {}
            try:
                # With force, only the loss of the very last copy is worth telling.
                removing = self._store.other_hosts.removing(going, with_spares=not force)
                last = await stack.enter_async_context(removing)
            except Unavailable as error:
                if not force:
                    raise _conflict(
                        image,
                        f"cannot check with a manager whether a service needs it: {error}",
                    ) from error
                _log.warning("removed by force, maybe the last copy", image=image.id)
            own = image.unpublished_manifests
            services = " and ".join(sorted({s for digest in own for s in last.get(digest, ())}))
            if services and not force:
                raise _conflict(
                    image,
                    f"service {services} needs it, and no registry has it: the cluster keeps"
                    " this copy so that new tasks can start, also after a node's loss",
                )
            prune_parents = prune_parents and not set(last) - set(own)
            removed = await self._remove(image, name, force=force, prune_parents=prune_parents)
        if services:
            _log.warning("last copy removed by force", image=image.id, services=services)
            text = f"the last copy, so new tasks of service {services} cannot start"
            return (*removed, ("Deleted", text))
        return removed

    async def _remove(
        self, image: Image, name: str, *, force: bool, prune_parents: bool
    ) -> Removed:
        known = {stored.id for stored in self._store.list()}
        removed = await self._store.remove(name, force=force, prune_parents=prune_parents)
        for action, target in removed:
            if action == "Untagged":
                self._events.publish_image("untag", image.id, image.id, image.config.labels)
            elif target in known:
                self._events.publish_image("delete", target, target)
        return removed

    def _going_with(self, image: Image, name: str, *, force: bool) -> list[str]:
        """List the unpublished manifests that removing this image would delete."""
        is_id = image.id.removeprefix("sha256:").startswith(name.removeprefix("sha256:"))
        if (len(image.names) > 1 and not is_id) or (not force and self._store.is_used(image)):
            return []  # it is only untagged, or the store refuses
        unnamed = {stored.id: stored for stored in self._store.list() if not stored.names}
        digests, waiting = list[str](), [image]
        while waiting:
            going = waiting.pop()
            digests += going.unpublished_manifests
            origins = {going.parent, *going.stages} & unnamed.keys()
            waiting += [unnamed.pop(origin) for origin in origins]
        return digests

    async def _is_last(self, image: Image) -> bool:
        digests = image.unpublished_manifests
        try:
            async with self._store.other_hosts.removing(digests, with_spares=True) as last:
                return bool(last)
        except Unavailable as error:
            _log.info("image kept", image=image.id, reason=str(error))
            return True

    async def kept_ready(self) -> set[str]:
        """Return the IDs of the images that a cron job or a failover needs.

        They count as in use: no container keeps them, and their login may have expired.
        """
        cluster = self._store.other_hosts.find_cluster()
        names = {image.id: names_for_services(image) for image in self._store.list()}
        if cluster is None or not names:
            return set()
        needed = await cluster.kept_ready(set().union(*names.values()))
        return {image_id for image_id, own in names.items() if not own.isdisjoint(needed)}

    async def remove_unused(self, image: Image) -> list[tuple[str, str]]:
        """Remove an image with all its names, unless a container, image or service needs it."""
        removed: list[tuple[str, str]] = []
        if len(image.names) > 1 and await self._is_last(image):
            return []  # check before removing its first name
        for name in image.names or (image.id,):
            # Conflict: it is in use. NotFound: it was removed with another name.
            # PermissionDenied: a deployer is pruning a privileged service's image.
            with contextlib.suppress(Conflict, NotFound, PermissionDenied):
                removed += await self.remove(name)
        return removed


def _conflict(image: Image, reason: str) -> Conflict:
    short = image.id.removeprefix("sha256:")[:12]
    return Conflict(f"conflict: unable to delete {short} (must be forced) - {reason}")


async def check_periodically(check: Callable[[], Awaitable[None]], what: str) -> None:
    """Run a cleanup's `check` until cancelled. A failure only postpones the cleanup."""
    while True:
        await asyncio.sleep(_CHECK_SECONDS)
        try:
            await check()
        except (ClusterError, OSError) as error:
            _log.info("cleanup postponed", of=what, reason=str(error))
