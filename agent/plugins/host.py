"""The plugins of this host: the entry point to this package. The engine owns it."""

import asyncio
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack, suppress
from pathlib import Path

from agent.disk.state_files import StateFiles
from agent.plugins.discovery import Location
from agent.plugins.kinds import LOG_DRIVER, VOLUME_DRIVER
from agent.plugins.mount_children import MountChildren
from agent.plugins.mounts import PluginMounts
from agent.plugins.registry import PluginRegistry
from agent.plugins.remote_mounts import RemoteMounts
from agent.plugins.shares import Shares
from agent.plugins.survey import VolumeSurvey
from agent.plugins.volume_disks import VolumeDisks
from agent.plugins.volume_records import VolumeRecords
from agent.plugins.volumes import PluginVolumes
from agent.volumes.local_driver import Volumes
from shoal.common.clock import Clock
from shoal.model.errors import InvalidArgument, NotFound
from shoal.model.logs.options import DRIVERS, is_log_plugin
from shoal.model.nodes import state_records
from shoal.model.nodes.plugins import LOG, PROBLEM, SHARED, VOLUME, Entry, note, short_name


class HostPlugins:
    """Wires up the plugin components, and reports the host's plugins.

    Attributes:
        logging: the number of running containers that log to each plugin, by short name.
        notes: details of the managed plugins that are reported to the managers.
        problems: each failing managed plugin's error, by short name.
        changed: called when `entries` has changed for a managed plugin.
    """

    def __init__(
        self,
        state: Path,
        locations: Sequence[Location],
        local: Volumes,
        files: StateFiles,
        clock: Clock,
        changed: Callable[[], None],
    ) -> None:
        self._state = state
        self._local = local
        self.files = files
        self.registry = PluginRegistry(locations)
        self.records = VolumeRecords(state / state_records.PLUGIN_VOLUMES, files, local)
        self.children = MountChildren()
        self.shares = Shares(state, files, self.children, self.remote_mounts)
        self.volume_disks = VolumeDisks(self.shares, local)
        scopes = {volume.driver: volume.scope for volume in self.records}
        survey = VolumeSurvey(self.registry, scopes, state / state_records.PLUGIN_LISTS, files)
        self.volumes = PluginVolumes(
            self.registry, self.records, local, self.children, survey, clock
        )
        self.mounts = PluginMounts(self.volumes, self.records, self.children)
        self.logging = Counter[str]()
        self.notes: list[Entry] = []
        self.problems: dict[str, str] = {}
        self.changed = changed

    async def open(self, stack: AsyncExitStack) -> None:
        for part in (self.children, self.volumes.survey, self.mounts):
            await stack.enter_async_context(part)
        self.volumes.survey.resume()

    async def remote_mounts(self) -> RemoteMounts:
        """Return the mounts that may hang, such as replicated volumes and network shares."""
        mounts = (self._local.mount_of(volume.name) for volume in self._local)
        paths = [str(mount) for mount in mounts if mount is not None]
        for volume in (volume for volume in self.records if volume.references):
            with suppress(NotFound, InvalidArgument):  # then the mount's type decides
                plugin = self.registry.find(volume.driver, VOLUME_DRIVER)
                paths.append(plugin.host_path(volume.mountpoint))
        return await asyncio.to_thread(RemoteMounts, self._state, paths)

    def entries(self) -> tuple[Entry, ...]:
        """Return the plugins for the node's description."""
        scopes = self.volumes.survey.scopes
        return (
            *((VOLUME, name) for name in self.registry.names(VOLUME_DRIVER)),
            *((LOG, name) for name in self.registry.names(LOG_DRIVER)),
            *(note(SHARED, name) for name in scopes if scopes[name] == "global"),
            *(note(PROBLEM, name, text) for name, text in self.problems.items()),
            *self.notes,
        )

    def check_log_driver(self, driver: str) -> None:
        """Refuse a log driver that is neither built in nor a plugin of this host."""
        try:
            # a driver in use may be temporarily down
            if is_log_plugin(driver) and not self.logging[short_name(driver)]:
                self.registry.find(driver, LOG_DRIVER)
        except NotFound as error:  # clients would read a 404 as a missing image
            raise InvalidArgument(
                f"logger: no log driver named '{driver}' is registered: {error}; built in are"
                f" {', '.join(DRIVERS)}",
                field="HostConfig.LogConfig.Type",
            ) from error

    def set_problem(self, plugin: str, text: str) -> None:
        """Record a plugin's error; "" clears it."""
        if text:
            self.problems[short_name(plugin)] = text
        else:
            self.problems.pop(short_name(plugin), None)
        self.changed()

    def users_of(self, plugin: str) -> list[str]:
        """List the volumes and logs that prevent disabling a managed plugin."""
        users = [f"volume {volume.name}" for volume in self.records if volume.driver == plugin]
        logs = self.logging[short_name(plugin)]
        return users + ([f"the logs of running containers ({logs})"] if logs else [])

    def mounted_volumes(self, plugin: str) -> list[str]:
        return [
            volume.name
            for volume in self.records
            if volume.driver == plugin and any(r.container for r in volume.references.values())
        ]
