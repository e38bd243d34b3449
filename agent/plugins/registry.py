"""The plugins of this host by name: managed ones first, then those that `discovery` finds."""

import os
from collections.abc import Sequence

import msgspec

from agent.plugins import discovery
from agent.plugins.client import Answer, Plugin, Unreachable
from agent.plugins.kinds import VOLUME_DRIVER, check_supported
from shoal.model.errors import InvalidArgument, NotFound
from shoal.model.nodes.plugins import short_name


class Installed(msgspec.Struct, frozen=True):
    """A managed plugin, as seen by its callers."""

    plugin: Plugin
    kinds: tuple[str, ...]
    enabled: bool


class _Manifest(Answer, frozen=True):
    implements: tuple[str, ...] = ()


class PluginRegistry:
    """Looks up plugins on each call, so they may appear, disappear or move.

    Attributes:
        installed: the managed plugins by short name, kept by `managed.lifecycle`.
    """

    def __init__(self, locations: Sequence[discovery.Location]) -> None:
        self._locations = locations
        self._activated: dict[str, tuple[object, tuple[str, ...]]] = {}
        self.installed: dict[str, Installed] = {}

    def names(self, kind: str) -> list[str]:
        """Return the enabled plugins of a kind; unactivated ones count as volume plugins."""
        managed = self.installed.values()
        # Called with every heartbeat, so read the directories only if a plugin could match.
        may_match = kind == VOLUME_DRIVER or any(
            kind in kinds for _, kinds in self._activated.values()
        )
        return [
            installed.plugin.name
            for installed in managed
            if installed.enabled and kind in installed.kinds
        ] + [
            name
            for name in (discovery.names(self._locations) if may_match else ())
            if kind in self._activated.get(name, (None, (VOLUME_DRIVER,)))[1]
        ]

    def has_directory(self) -> bool:
        """Whether the host has a plugin directory, where a plugin may still appear."""
        return any(location.directory.is_dir() for location in self._locations)

    def find(self, name: str, kind: str) -> Plugin:
        """Return a plugin without contacting it.

        Raises:
            NotFound: there is none.
            InvalidArgument: it is disabled or of another kind, or its file is invalid.
        """
        if (managed := self.installed.get(short_name(name))) is not None:
            _check_kind(name, kind, managed.kinds)
            if not managed.enabled:
                raise InvalidArgument(f"plugin {managed.plugin.name} found but disabled")
            return managed.plugin
        if (plugin := discovery.find(self._locations, short_name(name))) is None:
            raise NotFound(f'plugin "{name}" not found')
        return plugin

    async def activated(self, name: str, kind: str) -> Plugin:
        """Return a plugin, activating it if needed; a missing one is `Unreachable`."""
        try:
            plugin = self.find(name, kind)
        except (NotFound, InvalidArgument) as error:
            raise Unreachable(str(error)) from error
        if plugin.root is not None:  # Docker never activates managed plugins either
            return plugin
        instance = _instance(plugin)
        known, kinds = self._activated.get(plugin.name, (None, ()))
        if known != instance or kind not in kinds:
            manifest = await plugin.call("Plugin.Activate", {}, _Manifest)
            kinds = tuple(interface.lower() for interface in manifest.implements)
            self._activated[plugin.name] = instance, kinds
        _check_kind(name, kind, kinds)
        return plugin


def _instance(plugin: Plugin) -> object:
    """Return a value that changes when the plugin recreates its socket."""
    try:
        return plugin, os.stat(plugin.socket).st_ctime_ns
    except OSError:
        return plugin


def _check_kind(name: str, kind: str, kinds: Sequence[str]) -> None:
    if kind not in kinds:
        check_supported(name, kinds)
        raise InvalidArgument(f'plugin {name} does not provide "{kind}" capability')
