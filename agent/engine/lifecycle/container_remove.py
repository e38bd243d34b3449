"""Delete an exited container's files, image references and anonymous volumes."""

import asyncio
import contextlib
import shutil
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from pathlib import Path

import structlog

from agent.disk.tree_removal import remove_path, remove_tree_if_possible
from agent.engine import monitor_files
from agent.engine.bundle_preparation import ROOT
from agent.engine.container import Container
from agent.engine.container_index import Registry
from agent.engine.lifecycle.retries import Retries, Work
from agent.engine.logging.settings import is_readable
from agent.engine.mounts import images_and_subpaths
from agent.images.store import ImageStore
from agent.logs.archive import LogArchive
from agent.plugins.host import HostPlugins
from agent.runtime.oci import rootfs
from agent.volumes.local_driver import Volumes
from shoal.common.linux.listings import matching
from shoal.model.errors import Conflict, NotFound

_log = structlog.get_logger(__name__)

_DELETE_SECONDS = 120.0


class ContainerRemover:
    """Deletes containers that were stopped and cleaned up."""

    def __init__(
        self,
        registry: Registry,
        images: ImageStore,
        volumes: Volumes,
        logs: LogArchive,
        plugins: HostPlugins,
        retries: Retries,
    ) -> None:
        self._retries = retries
        self._logs = logs
        self._plugins = plugins
        self._registry = registry
        self._images = images
        self._volumes = volumes

    async def erase(self, container: Container, *, volumes: bool) -> None:
        """Delete the container; a task's log is moved to the archive.

        With `volumes`, also anonymous volumes that no container or service needs. The container
        is gone in any case: what cannot be deleted now is retried in the background.
        """
        await self._run(container, Work.DELETE, [self._keep_log, self._delete_files])
        await self._run(container, Work.FREE_IMAGES, [self._release_images])
        container.removed = True
        self._registry.drop(container)
        if volumes and container.record.mounts:
            await self._run(container, Work.DELETE_VOLUMES, [self._remove_anonymous])

    async def _run(
        self,
        container: Container,
        work: Work,
        steps: Iterable[Callable[[Container], Awaitable[None]]],
    ) -> None:
        bound = [partial(step, container) for step in steps]
        await self._retries.run(container, work, bound, _DELETE_SECONDS)

    async def _keep_log(self, container: Container) -> None:
        record, task = container.record, container.task_name
        if task and is_readable(record.host_config):
            await asyncio.to_thread(
                self._logs.keep, container.directory, task, container.task_owner
            )

    async def _delete_files(self, container: Container) -> None:
        await asyncio.to_thread(_delete, container.directory, container.bundle)

    async def _release_images(self, container: Container) -> None:
        for owner in images_and_subpaths.images_by_owner(container.record):
            await self._images.release(owner)

    async def _remove_anonymous(self, container: Container) -> None:
        await asyncio.to_thread(self._remove_volumes, container)
        for mount in container.record.plugin_mounts:
            await self._plugins.mounts.remove_anonymous(mount.name, self.users_of)

    def users_of(self, volume: str) -> list[str]:
        """Return the ids of the containers that mount a volume."""
        return [
            other.id
            for other in self._registry
            if any(m.type == "volume" and m.name == volume for m in other.record.mounts)
        ]

    def volume_users(self) -> Counter[str]:
        """Return how many containers mount each volume; at least 1 if a service claims it."""
        claimed = Counter({claim.name for claim in self._volumes.assigned.claimed})
        return claimed | Counter(
            name
            for other in self._registry
            for name in {m.name for m in other.record.mounts if m.type == "volume"}
        )

    def _remove_volumes(self, container: Container) -> None:
        if any(other.damage for other in self._registry):  # it may use them too
            return
        # As in Docker, an anonymous volume that was mounted by its name belongs to others.
        host = container.record.host_config
        named = {mount.source for mount in host.mounts}
        named.update(bind.partition(":")[0] for bind in host.binds or ())
        for mount in container.record.mounts:
            if mount.type != "volume" or mount.name in named or self.users_of(mount.name):
                continue
            if mount.name in self._volumes.outdated:  # it has the only copy of that data
                continue
            with contextlib.suppress(NotFound, Conflict):
                if self._volumes.get(mount.name).anonymous:
                    self._volumes.remove(mount.name, self.users_of)


def _delete(directory: Path, *others: Path) -> None:
    rootfs.unmount(directory / ROOT)
    images_and_subpaths.unmount(directory)
    # The record goes last: monitoring files without it count as damage.
    for tree in monitor_files.directories(directory):
        with contextlib.suppress(FileNotFoundError, NotADirectoryError):
            shutil.rmtree(tree)
    for tree in (*others, directory):
        remove_path(tree)


def delete_leftovers(directory: Path) -> None:
    """Delete the directory of a partly created or partly removed container."""
    try:
        _delete(directory)
    except OSError as error:
        _log.warning("container's files not deleted", path=str(directory), reason=str(error))


def delete_orphan_bundles(bundles: Path, registry: Registry) -> None:
    known = {container.bundle for container in registry}
    rootfs.unmount_others(bundles, [bundle.name for bundle in known])
    for bundle in set(matching(bundles, "*")) - known:
        remove_tree_if_possible(bundle)
