"""Creates a new container's mount points and volumes, and checks that sources exist.

Called by `container_create`. `requests` parses and validates the requested mounts.
"""

import os
from collections.abc import Callable, Collection, Mapping
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from agent.engine.container_index import Registry
from agent.engine.mounts import requests
from agent.engine.mounts.requests import RequestedMount
from agent.engine.records import MountPoint
from agent.images.store import ImageStore
from agent.plugins.host import HostPlugins
from agent.plugins.shares import BoundPath
from agent.volumes.local_driver import Volumes
from shoal.common.aio.dedicated_thread import run_in_dedicated_thread
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.model.container import ContainerConfig, HostConfig
from shoal.model.errors import InvalidArgument, NotFound


class MountPoints:
    """Creates mount points.

    `root` is the agent's directory, below which containers are mounted.
    """

    def __init__(
        self,
        registry: Registry,
        volumes: Volumes,
        images: ImageStore,
        root: Path,
        plugins: HostPlugins,
    ) -> None:
        self.plugins = plugins
        self._registry = registry
        self._volumes = volumes
        self.images = images
        self._root = root

    async def make(
        self,
        container: str,
        config: ContainerConfig,
        host: HostConfig,
        tmpfs_destinations: Collection[str] = (),
        service: str = "",
    ) -> tuple[tuple[MountPoint, ...], tuple[str, ...]]:
        """Create the mount points; return them and the paths to fill from the image.

        The volumes cannot be removed until `release_claims` is called. A tmpfs takes precedence
        over an anonymous volume at the same path. A task adopts the anonymous volumes of its
        `service`.
        """
        found: dict[str, MountPoint] = {}
        populate: list[str] = []
        for mount in self._volumes_from(host, container):
            found[mount.destination] = mount
        taken = {*found, *tmpfs_destinations}
        wanted = [
            requested
            for requested in requests.requested_mounts(config, host)
            if requested.explicit or requested.destination not in taken
        ]
        await self.plugins.volume_disks.check(r.name for r in wanted if r.type == "volume")
        adopted = self._volumes.adopted_by(service)
        all_requested = [_with_adopted(requested, adopted) for requested in wanted]
        for requested in all_requested:
            if requested.destination in tmpfs_destinations:
                raise InvalidArgument(f"Duplicate mount point: {requested.destination}")
        anonymous: list[str] = []
        try:
            for requested in all_requested:  # check all before anything is created
                await self._check(requested)
            for requested in all_requested:
                mount = found[requested.destination] = await self._create(requested, container)
                if requested.type == "volume" and not requested.name:
                    anonymous.append(mount.name)
                if requested.type == "volume" and not requested.no_copy:
                    populate.append(requested.destination)
        except BaseException:
            self.release_claims(container)
            await self._remove_anonymous(anonymous)
            raise
        return tuple(found.values()), tuple(populate)

    async def _remove_anonymous(self, names: Collection[str]) -> None:
        for name in names:
            if name in self._volumes:
                await _in_thread(partial(self._volumes.remove, name))
            else:
                await self.plugins.mounts.remove_anonymous(name, lambda _: ())

    def release_claims(self, container: str) -> None:
        """Release the volume claims once the container is registered or creation failed."""
        self._volumes.release(container)

    async def _check(self, requested: RequestedMount) -> None:
        """Reject a bind whose share is not mounted, or whose source must exist and does not."""
        if requested.type == "bind":
            self._check_propagation(requested)
            await self.plugins.shares.check(
                [BoundPath(requested.source, requested.propagation)]
            )
            if not requested.create_source:
                await self._provide_source(requested)

    async def _provide_source(self, requested: RequestedMount) -> None:
        """Create a bind's missing source if requested, else reject the bind."""
        source, children = requested.source, self.plugins.children
        remote = await self.plugins.remote_mounts()
        try:
            is_remote = await _in_thread(partial(remote.hold, source))
            if await (
                children.exists(source) if is_remote else _in_thread(Path(source).exists)
            ):
                return
            if not requested.create_source:
                raise _source_error(f"bind source path does not exist: {source}")
            if is_remote:
                await children.make_directory(source)
            else:  # another request may create it at the same time
                await _in_thread(partial(os.makedirs, source, exist_ok=True))
        except OSError as error:
            raise _source_error(f"{source}: {error.strerror}") from error

    def _check_propagation(self, requested: RequestedMount) -> None:
        if requested.propagation in ("", "rslave", "rshared") or not self._overlaps_root(
            requested.source
        ):
            return
        raise InvalidArgument(
            'invalid mount config: must use either propagation mode "rslave" or "rshared" when'
            f' mount source is within the daemon root, daemon root: "{self._root}", bind mount'
            f' source: "{requested.source}", propagation: "{requested.propagation}"',
            field="HostConfig.Mounts",
        )

    def _overlaps_root(self, source: str) -> bool:
        """Whether a bind source is, contains or is inside the agent's root directory.

        Such a bind copies other containers' mounts, which would outlive those containers unless
        unmounts propagate to it.
        """
        path = Path(source)
        return path == self._root or path in self._root.parents or self._root in path.parents

    async def _create(self, requested: RequestedMount, container: str) -> MountPoint:
        volume = None
        if requested.type == "bind" and requested.create_source:
            await self._provide_source(requested)
        if requested.type == "volume":
            self._volumes.claim(requested.name, container)
            volume = await self.plugins.volumes.ensure(
                requested.name,
                requested.driver,
                dict(requested.labels),
                dict(requested.options),
            )
        if volume is None:
            return await _in_thread(partial(self._create_on_host, requested, container))
        return replace(requests.mount_point(requested, "", volume.name), driver=volume.driver)

    def _create_on_host(self, requested: RequestedMount, container: str) -> MountPoint:
        if requested.type == "bind":
            propagation = requested.propagation or (
                "rslave" if self._overlaps_root(requested.source) else ""
            )
            return requests.mount_point(
                replace(requested, propagation=propagation), requested.source, ""
            )
        if requested.type == "image":
            return self._image_mount(requested)
        volume = self._volumes.ensure(
            requested.name,
            labels=dict(requested.labels),
            options=dict(requested.options),
            claimed_by=container,
        )
        return requests.mount_point(requested, volume.mountpoint, volume.name)

    def _image_mount(self, requested: RequestedMount) -> MountPoint:
        try:
            image = self.images.find(requested.source)
        # clients would read a 404 as the container's own image missing
        except NotFound as error:
            raise InvalidArgument(str(error), field="HostConfig.Mounts") from error
        return MountPoint(
            type="image",
            name=requested.source,
            destination=requested.destination,
            rw=False,
            image=image.id,
            subpath=requested.subpath,
        )

    def _volumes_from(self, host: HostConfig, container: str) -> list[MountPoint]:
        """Return the mount points of `--volumes-from`."""
        found: list[MountPoint] = []
        for text in host.volumes_from or ():
            name, _, mode = text.partition(":")
            modes = set(mode.split(",")) if mode else set()
            if modes - {"rw", "ro", "z", "Z"}:
                raise InvalidArgument(f"invalid mode: {mode}", field="HostConfig.VolumesFrom")
            try:
                other = self._registry.find(name)
            except NotFound as error:  # clients would read a 404 as a missing image
                raise InvalidArgument(str(error), field="HostConfig.VolumesFrom") from error
            for mount in other.record.mounts:
                self._volumes.claim(mount.name, container)
            found += [
                replace(mount, rw=mount.rw and "ro" not in modes)
                for mount in other.record.mounts
            ]
        return found


def _with_adopted(requested: RequestedMount, adopted: Mapping[str, str]) -> RequestedMount:
    is_plain = requested.driver in ("", "local") and not requested.options
    if requested.type != "volume" or requested.name or not is_plain:
        return requested
    return replace(requested, name=adopted.get(requested.destination, ""))


async def _in_thread[T](work: Callable[[], T]) -> T:
    """Run `work` in a dedicated thread: a directory may be on an unresponsive disk."""
    return await uninterrupted(run_in_dedicated_thread(work))


def _source_error(reason: str) -> InvalidArgument:
    message = f'invalid mount config for type "bind": {reason}'
    return InvalidArgument(message, field="HostConfig.Mounts")
