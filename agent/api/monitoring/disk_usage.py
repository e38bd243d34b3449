"""Serves what is on this host's disk, for `shoal df`. It measures only when it is asked."""

import asyncio
import contextlib
import shutil
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path

from aiohttp import web
from msgspec.structs import replace

from agent.build.builder.cache.mounts import CacheMounts
from agent.config import AgentConfig
from agent.disk.tree_survey import TreeSize, TreeSurvey
from agent.engine.bundle_preparation import ROOT
from agent.engine.container import Container
from agent.engine.engine import Engine
from agent.image_cleanup.prune_forecast import KeptImages, kept_by_prune
from agent.image_cleanup.removal import ImageRemoval, names_for_services
from agent.images.image import Image
from agent.images.on_disk.disk_usage import DiskUsage
from agent.images.store import ImageStore
from agent.logs.archive_layout import ArchivedLog, archived_logs
from agent.logs.files import CUT, LOG, rotated_files
from agent.runtime.oci import rootfs
from agent.volumes.conversions import originals
from agent.volumes.moving.partial_copies import PartialCopies
from agent.volumes.records import ReplicatedVolume, Volume
from shoal.common.aio.concurrent import first_error
from shoal.common.clock import Clock
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.common.linux.listings import matching
from shoal.model.api import usage
from shoal.model.api.routes import usage_routes
from shoal.model.api.usage import (
    Capacity,
    ContainerFiles,
    HostDisk,
    Layers,
    Size,
    StoredImage,
    VolumeSize,
    total_of,
)
from shoal.model.apps.versions import app_of

_WAIT_SECONDS = 3.0
"""How long the answer waits for scans, and for a manager's word on the images."""
_Found = Mapping[Path, TreeSize]
_Listed = tuple[VolumeSize, Path | None]
"""A volume without its size, and the directory to measure, if it is on this disk."""


class DiskUsageHandler:
    """Answers in a few seconds, whatever the size of the volumes."""

    def __init__(
        self,
        config: AgentConfig,
        engine: Engine,
        images: ImageStore,
        caches: CacheMounts,
        clock: Clock,
    ) -> None:
        self._config = config
        self._engine = engine
        self._images = images
        self._caches = caches
        self._survey = TreeSurvey(clock)
        self._layer_sizes: dict[str, int] = {}  # a layer never changes, so it is scanned once

    @handles(usage_routes.HOST_DISK)
    async def disk(self, call: Call) -> web.StreamResponse:
        containers = list(self._engine.registry)
        volumes = [*self._volumes(containers), *await asyncio.to_thread(self._other_copies)]
        builds = {**self._caches.directories(), self._config.builds: True}
        roots = {*builds, *map(_written_by, containers), *(path for _, path in volumes if path)}
        layers = self._images.layer_directories()
        known = {layer: size for layer, size in self._layer_sizes.items() if layer in layers}
        new = {layer: path for layer, path in layers.items() if layer not in known}
        others = await asyncio.to_thread(self._other_state)
        roots.update(new.values(), others)
        removal = ImageRemoval(self._images, self._engine.events)
        with first_error():
            async with asyncio.TaskGroup() as group:
                scans = group.create_task(self._survey.measure(roots, _WAIT_SECONDS))
                kept = group.create_task(kept_by_prune(self._images, removal, _WAIT_SECONDS))
        found = scans.result()
        known |= {layer: found[path].size for layer, path in new.items() if not found[path].gap}
        self._layer_sizes = {layer: size for layer, size in known.items() if size}
        store, images = await self._images.disk_usage(known), self._images.list()
        disk = await asyncio.to_thread(self._with_files, containers, found)
        disk = await asyncio.to_thread(
            _with_images, disk, store, images, containers, kept.result()
        )
        caches = [(_size(found[path]), is_in_use) for path, is_in_use in builds.items()]
        return call.json(
            replace(
                disk,
                volumes=tuple(_measured(volumes, found)),
                builds=total_of((disk.builds, *(size for size, _ in caches))),
                other=total_of(_size(found[path]) for path in others),
                prunable=total_of((disk.prunable, *(s for s, in_use in caches if not in_use))),
                is_measuring=any(size.gap == usage.MEASURING for size in found.values()),
            )
        )

    def _other_state(self) -> list[Path]:
        """List the entries of the state directory that no other figure covers. Blocking."""
        config = self._config
        covered = {
            *(config.containers, config.images, config.builds, config.build_caches),
            *(config.volumes, config.host.replicated_volumes),
            self._engine.log_archive.directory,
        }
        return [path for path in config.state.iterdir() if path not in covered]

    def _volumes(self, containers: Sequence[Container]) -> Iterator[_Listed]:
        mounted_by = defaultdict[str, list[Container]](list)
        for container in containers:
            for mount in container.record.mounts:
                mounted_by[mount.name].append(container)
        users = self._engine.volume_users()
        for volume in self._engine.volumes:
            if not isinstance(volume, ReplicatedVolume):
                row = self._describe(volume, mounted_by[volume.name], users)
                if volume.options:
                    kind = f"a mount of the type {volume.options.get('type')}"
                    if volume.is_host_mount:
                        kind = "a host directory or device"
                    yield _elsewhere(row, kind), None
                else:
                    yield row, Path(volume.mountpoint)
        for volume in self._engine.plugins.records:
            row = self._describe(volume, mounted_by[volume.name], users)
            yield _elsewhere(row, f"a volume of the plugin {volume.driver}"), None

    def _describe(
        self, volume: Volume, containers: Sequence[Container], users: Counter[str]
    ) -> VolumeSize:
        state = usage.IN_USE if users[volume.name] else usage.UNUSED
        if volume.name in self._engine.volumes.outdated:
            state = usage.OUTDATED
        app = app_of(volume.labels)
        if volume.anonymous and containers:
            app = app or _app_of(containers[0])
        is_held = any(c.state.running or not c.record.owner for c in containers)
        is_removable = not is_held and not self._engine.volumes.is_unread(volume.name)
        return VolumeSize(
            name=volume.name,
            app=app,
            state=state,
            size=usage.UNKNOWN,
            is_removable=is_removable,
        )

    def _other_copies(self) -> list[_Listed]:
        """List the data that no container can mount as a directory. Blocking."""
        volumes, of_plugins = self._engine.volumes, self._engine.plugins.records
        of_moves = PartialCopies(volumes.directory).directories()
        by_state = {
            usage.REPLICA: matching(self._config.host.replicated_volumes / "images", "*"),
            usage.PARTIAL: [*of_moves, *volumes.temporary_directories()],
            usage.OUTDATED: originals(volumes),
        }

        def describe(path: Path, state: str) -> VolumeSize:
            # Removing a partial copy would also remove a volume of the same name.
            has_namesake = path.name in volumes or of_plugins.get(path.name) is not None
            is_removable = path in of_moves and not has_namesake and path.name[0] != "."
            return VolumeSize(
                name=path.name, state=state, size=usage.UNKNOWN, is_removable=is_removable
            )

        return [
            (describe(path, state), path)
            for state, paths in by_state.items()
            for path in sorted(paths)
            if path.name != "lost+found"
        ]

    def _with_files(self, containers: Sequence[Container], found: _Found) -> HostDisk:
        """Return the disk with its containers and logs. Blocking."""
        archive, archived = self._engine.log_archive.directory, Counter[str]()
        newest: dict[str, ArchivedLog] = {}  # a crash loop leaves too many logs to open each
        for log in archived_logs(archive):
            archived[log.service] += log.size
            newest[log.service] = log
        disk = shutil.disk_usage(self._config.state)
        files = (
            ContainerFiles(app=_app_of(c), written=_size(found[_written_by(c)]), log=_log_of(c))
            for c in containers
        )
        return HostDisk(
            disk=Capacity(used=disk.used, total=disk.used + disk.free),
            containers=tuple(files),
            archived_logs=dict(archived),
            apps_of_logs={service: log.owner(archive).app for service, log in newest.items()},
        )


def _with_images(
    disk: HostDisk,
    store: DiskUsage,
    images: Sequence[Image],
    containers: Sequence[Container],
    kept: KeptImages,
) -> HostDisk:
    apps = defaultdict[str, set[str]](set)
    for container in containers:
        apps[container.record.image_id].add(_app_of(container))
    by_id = {image.id: image for image in images}
    listed = store.listed()
    stored = (
        StoredImage(
            names=(*names_for_services(by_id[key]), *by_id[key].repo_tags)
            if key in by_id
            else (),
            apps=tuple(apps[key]),
        )
        for key in listed
    )
    staying = store.with_origins([*kept.ids, *(key for key in listed if key not in by_id)])
    going = (image for image in images if image.id not in staying and not image.is_in_registry)
    return replace(
        disk,
        images=tuple(stored),
        layers=tuple(
            Layers(images=key, bytes=size) for key, size in store.held(listed).items()
        ),
        builds=Size(bytes=sum(store.unneeded_steps().values())),
        prunable=Size(bytes=store.without(staying), is_complete=kept.is_certain),
        only_copies=tuple(sorted(tag for image in going for tag in image.repo_tags)),
    )


def _measured(volumes: Iterable[_Listed], found: _Found) -> Iterator[VolumeSize]:
    """Add the sizes. A file with links in several volumes counts for one that is in use."""
    counted = set[tuple[int, int]]()
    for row, path in sorted(volumes, key=lambda listed: listed[0].state != usage.IN_USE):
        if path is None:
            yield row
            continue
        tree = found[path]
        repeated = sum(size for inode, size in tree.linked.items() if inode in counted)
        counted.update(tree.linked)
        size = _size(replace(tree, size=tree.size - repeated))
        yield replace(row, size=size, note=tree.gap, measured_at=tree.earlier_at)


def _elsewhere(row: VolumeSize, kind: str) -> VolumeSize:
    return replace(
        row, note=f"not measured: it is {kind}", is_on_disk=False, is_removable=False
    )


def _size(tree: TreeSize) -> Size:
    return total_of([Size(bytes=tree.size, is_complete=not tree.gap)])


def _app_of(container: Container) -> str:
    return app_of(container.record.config.labels)


def _written_by(container: Container) -> Path:
    return container.directory / ROOT / rootfs.UPPER


def _log_of(container: Container) -> Size:
    directory, size = container.directory, 0
    try:
        rotated = [path for _, path in rotated_files(directory)]
        for path in (*rotated, directory / LOG, directory / CUT):
            with contextlib.suppress(FileNotFoundError):  # it is being rotated
                size += path.stat().st_blocks * 512
    except FileNotFoundError:  # the container was just removed
        return Size()
    except OSError:
        return usage.UNKNOWN
    return Size(bytes=size)
