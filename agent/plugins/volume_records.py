"""Stores one record file for each plugin volume that this host has created or used."""

import asyncio
import hashlib
from collections.abc import Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import override
from weakref import WeakValueDictionary

import msgspec

from agent.disk import state_files
from agent.disk.state_files import StateFiles
from agent.volumes.local_driver import Volumes
from agent.volumes.records import Volume
from shoal.common.linux.checked_reads import DamagedFile
from shoal.common.linux.listings import matching
from shoal.model.access.privileges import is_host_volume
from shoal.model.nodes.state_records import ANY_ID
from shoal.model.volumes.local_volumes import is_on_local_disk


class Reference(msgspec.Struct, frozen=True):
    """A plugin `Mount` call that has not been matched by an `Unmount` yet.

    Attributes:
        container: the container that uses it; empty if the Unmount is pending.
        path: the plugin's response; empty if it is unknown whether the plugin counted the call.
    """

    container: str = ""
    path: str = ""


class PluginVolume(Volume, frozen=True, kw_only=True):
    """A volume of a plugin. `mountpoint` is the last known one, as the plugin sees it.

    Attributes:
        has_mount: whether a file system was ever seen mounted there; None if never checked.
        refused_unmounts: the number of refused Unmounts since the last Mount.
    """

    driver: str
    scope: str
    references: Mapping[str, Reference] = {}
    has_mount: bool | None = None
    refused_unmounts: int = 0
    # COMPAT(stored 0.5): False in the records from before 0.6, when containers had no
    # `/.dockerenv`.
    allows_dockerenv: bool = False

    @property
    @override
    def is_host_mount(self) -> bool:
        return is_host_volume(self.driver, self.options)


class VolumeRecords:
    """The volume records. Hold a volume's `lock` while calling a plugin to change it.

    Attributes:
        detached: the volumes whose dead FUSE mount was removed, until they have a new one.
    """

    def __init__(self, directory: Path, files: StateFiles, local: Volumes) -> None:
        self._directory = directory
        self._files = files
        self._local = local
        self.detached: set[str] = set()
        self._locks = WeakValueDictionary[str, asyncio.Lock]()
        self._volumes = {volume.name: volume for volume in self._load()}
        self._report()

    def __iter__(self) -> Iterator[PluginVolume]:
        return iter(list(self._volumes.values()))

    def __getitem__(self, name: str) -> PluginVolume:
        return self._volumes[name]

    def get(self, name: str) -> PluginVolume | None:
        return self._volumes.get(name)

    def lock(self, name: str) -> asyncio.Lock:
        return self._locks.setdefault(name, asyncio.Lock())

    def add(self, volume: PluginVolume) -> None:
        self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)  # options hold passwords
        content = msgspec.json.encode(volume)
        self._files.write(self._file(volume.name), content, state_files.replace)
        self._volumes[volume.name] = volume
        self._report()

    def remove(self, name: str) -> None:
        self._files.remove(self._file(name))
        self._volumes.pop(name, None)
        self.detached.discard(name)
        self._report()

    def set_reference(self, name: str, mount_id: str, reference: Reference | None) -> None:
        """Add, replace or (None) drop a reference."""
        volume = self._volumes[name]
        references = {**volume.references, mount_id: reference}
        self.change(
            name,
            references={key: kept for key, kept in references.items() if kept is not None},
            mountpoint=(reference and reference.path) or volume.mountpoint,
        )

    def change(self, name: str, **fields: object) -> None:
        """Change a record. This works on a full disk too."""
        volume = self._volumes[name] = msgspec.structs.replace(self._volumes[name], **fields)
        self._files.keep(self._file(name), msgspec.json.encode(volume), state_files.replace)

    def _report(self) -> None:
        self._local.report_also(
            [(v, v.scope == "local" and is_on_local_disk(v.driver, v.options)) for v in self]
        )

    def _file(self, name: str) -> Path:
        return self._directory / f"{hashlib.sha256(name.encode()).hexdigest()}.json"

    def _load(self) -> Iterator[PluginVolume]:
        for file in matching(self._directory, f"{ANY_ID}.json"):
            try:
                yield self._files.read_checked(
                    file, partial(msgspec.json.decode, type=PluginVolume)
                )
            except DamagedFile as damage:
                effect = (
                    "The node has lost the labels and options of a plugin's volume. The plugin"
                    " still has the volume and its data."
                )
                self._files.damaged.set_aside(damage, effect)
