"""Decides whether a new container gets `/.dockerenv`, and records that with its data."""

import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from pathlib import Path

import structlog

from agent.engine.bundle_preparation import ROOT
from agent.engine.container import Container
from agent.engine.path_users import PathUsers
from agent.engine.records import MountPoint
from agent.engine.replicated_volumes import ReplicatedVolumes
from agent.plugins.volume_records import VolumeRecords
from agent.runtime.oci import init_layer
from agent.volumes import users_file
from agent.volumes.child_calls import answering
from agent.volumes.local_driver import Volumes
from shoal.model.apps.lifecycle import RUN_OF_LABEL
from shoal.model.canary.records import CANDIDATE_OF_LABEL
from shoal.model.errors import Unavailable
from shoal.model.services import dockerenv
from shoal.model.services.dockerenv import Default, DockerenvDecision, Users
from shoal.model.task_labels import SERVICE_NAME_LABEL
from shoal.model.volumes.data_mounts import data_paths
from shoal.model.volumes.option_changes import bound_path

_log = structlog.get_logger(__name__)


_COMPOSE_LABELS = ("com.docker.compose.project", "com.docker.compose.service")


class DockerenvChoice:
    """Applies the rule of `shoal.model.services.dockerenv` to this host's volumes and paths."""

    def __init__(
        self,
        volumes: Volumes,
        plugin_volumes: VolumeRecords,
        replicated: ReplicatedVolumes,
        paths: PathUsers,
    ) -> None:
        self._volumes = volumes
        self._plugin_volumes = plugin_volumes
        self._replicated = replicated
        self.paths = paths

    async def adopt(self, containers: Iterable[Container]) -> None:
        """Store the host paths of an earlier agent's containers, before any is removed."""
        uses: list[tuple[str, str, bool]] = []
        for container in sorted(containers, key=lambda one: one.record.created_at):
            if container.damage:
                continue
            if not container.record.has_dockerenv and _has_init_layer(container):
                # COMPAT(stored 0.5): An agent before 0.6 drops the field when it rewrites the
                # record.
                container.change(has_dockerenv=True)
            record = container.record
            user = _user(record.config.labels, is_task=bool(record.owner))
            written = self._data_paths(mount for mount in record.mounts if mount.rw)
            uses += ((path, user, record.has_dockerenv) for path in written)
        await self.paths.add(uses)

    async def choose(
        self,
        labels: Mapping[str, str],
        default: Default | bool,
        mounts: Sequence[MountPoint],
        *,
        is_task: bool,
    ) -> tuple[bool, list[str]]:
        """Return whether a container gets the file, and warnings. Its volumes must exist.

        Raises:
            Unavailable: a task's replicated volume is not mounted.
        """
        if isinstance(default, bool):
            return default, []
        names = dict.fromkeys(mount.name for mount in mounts if mount.type == "volume")
        volumes = await self.users(names, skips_closed=not is_task)
        user, asked = _user(labels, is_task=is_task), dockerenv.requested(labels)
        paths = self.paths.of(self._data_paths(mounts))
        verdict = dockerenv.decide(user, default, {**dict.fromkeys(names), **volumes, **paths})
        if asked is not None:
            verdict = DockerenvDecision(has_file=asked)
        for name, users in volumes.items():
            if users is None or dockerenv.is_old(users) or name not in self._volumes:
                continue
            if user not in users and len(users) < dockerenv.MAX_USERS:
                files = Path(self._volumes.get(name).mountpoint)
                add = partial(users_file.add, files, {user: verdict.has_file})
                try:
                    await self._on_files(name, add)
                except (
                    OSError
                ) as error:  # the volume may be full; the next container tries again
                    _log.warning("volume's user not stored", volume=name, reason=str(error))
        written = self._data_paths(mount for mount in mounts if mount.rw)
        await self.paths.add((path, user, verdict.has_file) for path in written)
        if not verdict.old_volume:
            return verdict.has_file, []
        reason = dockerenv.old_volume_reason(verdict.old_volume)
        if verdict.old_volume in names.keys() - volumes.keys():
            reason = f"volume {verdict.old_volume} is not mounted, and may be from before 0.6"
        _log.info("container gets no /.dockerenv", service=user, reason=reason)
        return False, [dockerenv.withheld_warning("The container", reason)]

    async def users(
        self, names: Iterable[str], *, skips_closed: bool = True
    ) -> dict[str, Users | None]:
        """Return the users of those volumes that this host has."""
        found: dict[str, Users | None] = {}
        for name in names:
            if (of_plugin := self._plugin_volumes.get(name)) is not None:
                found[name] = {} if of_plugin.allows_dockerenv else None
            elif name in self._volumes:
                read = partial(users_file.read, Path(self._volumes.get(name).mountpoint))
                try:
                    found[name] = await self._on_files(name, read)
                except Unavailable:
                    if not skips_closed:
                        raise
        return found

    def _data_paths(self, mounts: Iterable[MountPoint]) -> list[str]:
        """Return the host paths with data behind these mounts, also behind volumes."""
        sources = []
        for mount in mounts:
            if mount.type == "bind":
                sources.append(mount.source)
            elif mount.type == "volume" and mount.name in self._volumes:
                sources.append(bound_path(self._volumes.get(mount.name).options))
        return data_paths(sources)

    async def _on_files[T](self, name: str, work: Callable[[], T]) -> T:
        if not self._volumes.is_replicated(name):
            return await self._volumes.on_files(name, work)
        async with self._replicated.using(name), answering(name):
            return await self._volumes.on_files(name, work)


def _has_init_layer(container: Container) -> bool:
    return os.path.lexists(init_layer.path_in(container.directory / ROOT))


def _user(labels: Mapping[str, str], *, is_task: bool) -> str:
    """Return the name of a container's service; a one-off task or canary has its origin's."""
    if is_task:
        origin = labels.get(RUN_OF_LABEL) or labels.get(CANDIDATE_OF_LABEL)
        return dockerenv.user_name(origin or labels.get(SERVICE_NAME_LABEL, ""))
    parts = [labels.get(label, "") for label in _COMPOSE_LABELS]
    return dockerenv.user_name("_".join(parts)) if all(parts) else dockerenv.ANYONE
