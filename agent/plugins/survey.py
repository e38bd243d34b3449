"""Queries all volume plugins, to list volumes or to find the plugin that has a name.

Such a request may have nothing to do with plugins. So it waits for each plugin only about as
long as that plugin usually takes, and then falls back to its last list. The lists persist
across agent restarts, so that an empty local volume never takes the name of a plugin's volume.
"""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from pathlib import Path
from typing import NamedTuple

import msgspec
import structlog

from agent.disk import state_files
from agent.disk.state_files import StateFiles
from agent.plugins.kinds import VOLUME_DRIVER
from agent.plugins.registry import PluginRegistry
from agent.plugins.volume_driver import RemoteVolume, VolumeDriver
from shoal.common.aio.background import TaskOwner
from shoal.common.aio.concurrent import run_by_key
from shoal.common.clock import monotonic
from shoal.common.linux.checked_reads import DamagedFile
from shoal.common.random_values import new_hex_id
from shoal.model.api.host_problems import Remedy
from shoal.model.errors import ClusterError, Unavailable

_log = structlog.get_logger(__name__)

MAX_WAIT_SECONDS = 3.0
_NEEDED_MARGINS, _OPTIONAL_MARGINS = (0.5, 0.05), (0.1, 0.0)
"""Seconds to wait for a plugin: beyond its usual latency, and in total if it is overdue.
"""
_REFRESH_SECONDS = 60.0
_TICK = 0.001  # timers are no finer
_Volumes = dict[str, RemoteVolume]
_Question = Callable[[VolumeDriver], Awaitable[_Volumes]]


class Reply(NamedTuple):
    """A plugin's volumes by name; after a failure, its last known ones."""

    volumes: _Volumes
    failure: str = ""


class _History:
    """A plugin's last known volumes, and its latency for each kind of call."""

    def __init__(self) -> None:
        self.volumes: _Volumes = {}
        self.is_listed = False
        self.silent_since: float | None = None
        self.seconds: dict[str, float] = {}
        self.overdue: dict[str, asyncio.Task[None]] = {}
        self.greeted_at: float | None = None
        self.refreshing: asyncio.Task[None] | None = None

    def is_overdue(self, call: str) -> bool:
        return call in self.overdue and not self.overdue[call].done()

    def deadline(self, call: str, began: float, scope: str) -> float:
        # Only the plugin knows a volume that another host has created since the last list.
        is_needed = not self.is_listed or (call == "Get" and scope != "local")
        margin, least = _NEEDED_MARGINS if is_needed else _OPTIONAL_MARGINS
        if self.is_overdue(call):
            return began + least
        # alive, but its latency is unknown
        if not self.seconds and self.greeted_at is not None:
            return max(began + margin, self.greeted_at + MAX_WAIT_SECONDS)
        usual = self.seconds.get(call, max(self.seconds.values(), default=0.0))
        since = began if self.silent_since is None else min(began, self.silent_since)
        return max(began + least, since + min(margin + 2 * usual, MAX_WAIT_SECONDS))


class VolumeSurvey(TaskOwner):
    """Tracks which plugin has which volumes. Use it with `async with`.

    Attributes:
        scopes: the last scope that each plugin reported, by plugin name.
    """

    def __init__(
        self, registry: PluginRegistry, scopes: dict[str, str], file: Path, files: StateFiles
    ) -> None:
        super().__init__()
        self._registry = registry
        self._histories = defaultdict[str, _History](_History)
        self._mounting = defaultdict[str, asyncio.Lock](asyncio.Lock)
        self._file, self._files = file, files
        self.scopes = scopes
        self._saved = self._load()
        for plugin, names in self._saved.items():
            self._histories[plugin].volumes = {name: RemoteVolume(name) for name in names}

    def _load(self) -> dict[str, set[str]]:
        try:
            parse = partial(msgspec.json.decode, type=dict[str, set[str]])
            saved: dict[str, set[str]] = self._files.read_checked(self._file, parse)
        except FileNotFoundError:
            return {}
        except DamagedFile as damage:
            effect = (
                "Until each volume plugin has listed its volumes again, no new volume is"
                " created for a container while one of them does not respond."
            )
            start = Remedy(label="Start the volume plugins", command="docker volume ls")
            self._files.damaged.set_aside(damage, effect, (start,))
            return {}
        return saved

    def _is_unknown(self, plugin: str) -> bool:
        """Whether the plugin's last list was lost, and it has not sent another."""
        is_listed = self._histories[plugin].is_listed
        return not is_listed and self._files.damaged.is_reported(self._file)

    def _save(self) -> None:
        names = {plugin: set(history.volumes) for plugin, history in self._histories.items()}
        if names != self._saved:
            self._files.keep(self._file, msgspec.json.encode(names), state_files.replace)
            self._saved = names
        plugins = self._registry.names(VOLUME_DRIVER)
        if all(p in self._histories and self._histories[p].is_listed for p in plugins):
            self._files.damaged.repaired(self._file)

    def resume(self) -> None:
        """Refresh the volume lists of the plugins that an earlier agent used."""
        for plugin in {*self.scopes, *self._saved}:
            self.refresh(plugin)

    async def driver(self, name: str) -> VolumeDriver:
        plugin = await self._registry.activated(name, VOLUME_DRIVER)
        return VolumeDriver(plugin, self._mounting[plugin.name])

    async def greet(self, driver: VolumeDriver) -> None:
        """Query a plugin's scope; after its first response, also refresh its list."""
        name = driver.plugin.name
        self.scopes[name] = await driver.scope()
        history = self._histories[name]
        history.silent_since = None
        if history.greeted_at is None:
            history.greeted_at = monotonic()
            if history.refreshing is None or history.refreshing.done():
                self.refresh(name)

    def refresh(self, plugin: str) -> None:
        """Get a plugin's scope and list in the background."""
        history = self._histories[plugin]
        if history.refreshing is not None:
            history.refreshing.cancel()
        history.refreshing = self._new_task(self._refresh(plugin), f"list {plugin}")

    async def _refresh(self, plugin: str) -> None:
        while True:
            await self._ask_briefly(plugin, "List", self._list)
            if late := self._histories[plugin].overdue.get("List"):
                await asyncio.wait([late])
            if self.scopes.get(plugin) != "global":  # only then can other hosts add volumes
                return
            await asyncio.sleep(_REFRESH_SECONDS)

    def forget_volume(self, plugin: str, name: str) -> None:
        self._histories[plugin].volumes.pop(name, None)
        self._save()

    def forget_plugin(self, plugin: str) -> None:
        self.scopes.pop(plugin, None)
        if (history := self._histories.pop(plugin, None)) and history.refreshing:
            history.refreshing.cancel()
        self._save()

    def known_owners(self, name: str) -> list[str]:
        """Return the plugins, reachable or not, whose last list had this volume."""
        return [
            plugin for plugin, history in self._histories.items() if name in history.volumes
        ]

    async def owner_of(self, name: str) -> tuple[str, RemoteVolume] | None:
        """Return the first plugin that has a volume, and the volume."""
        plugins = self.known_owners(name) or self._registry.names(VOLUME_DRIVER)
        replies = await self._ask_all(plugins, "Get", partial(self._get, name))
        for plugin, reply in replies.items():
            if name in reply.volumes:
                return plugin, reply.volumes[name]
        for plugin, reason in (
            (p, reply.failure) for p, reply in replies.items() if reply.failure
        ):
            if self._is_unknown(plugin):
                raise Unavailable(
                    f"plugin {plugin} may have volume {name}: {reason}, and {self._file} is"
                    " damaged"
                )
            _log.warning("assuming that no plugin has the volume", volume=name, reason=reason)
        return None

    async def lists(self, is_wanted: Callable[[str], bool]) -> dict[str, Reply]:
        plugins = filter(is_wanted, self._registry.names(VOLUME_DRIVER))
        replies = await self._ask_all(plugins, "List", self._list)
        # A plugin may have turned out to be of another kind.
        left = self._registry.names(VOLUME_DRIVER) if replies else ()
        return {plugin: reply for plugin, reply in replies.items() if plugin in left}

    async def _get(self, name: str, driver: VolumeDriver) -> _Volumes:
        history = self._histories[driver.plugin.name]
        if (volume := await driver.get(name)) is None:
            # A plugin whose server is down responds the same way, but fails to list.
            return await self._list(driver) if name in history.volumes else {}
        if name not in history.volumes:
            history.volumes[name] = volume
            if await driver.get(new_hex_id()) is not None:  # it claims to have any name
                history.volumes.pop(name, None)
                return await self._list(driver)
        return {name: volume}

    async def _list(self, driver: VolumeDriver) -> _Volumes:
        volumes = {volume.name: volume for volume in await driver.volumes()}
        history = self._histories[driver.plugin.name]
        history.volumes, history.is_listed = dict(volumes), True
        return volumes

    async def _ask(self, plugin: str, call: str, question: _Question) -> _Volumes:
        history = self._histories[plugin]
        began = monotonic()
        if history.silent_since is None:
            history.silent_since = began
        try:
            await self.greet(driver := await self.driver(plugin))
        except ClusterError:
            history.silent_since = None  # it may be back at any moment
            raise
        volumes = await question(driver)
        self._save()
        history.overdue.pop(call, None)
        # Do not record a hang as its usual latency, unless it has never been faster.
        if monotonic() - began < MAX_WAIT_SECONDS or call not in history.seconds:
            history.seconds[call] = monotonic() - began
        return volumes

    async def _ask_all(
        self, plugins: Iterable[str], call: str, question: _Question
    ) -> dict[str, Reply]:
        """Query the plugins concurrently; return their replies, sorted by plugin name."""
        return await run_by_key(
            (plugin, self._ask_briefly(plugin, call, question)) for plugin in sorted(plugins)
        )

    async def _ask_briefly(self, plugin: str, call: str, question: _Question) -> Reply:
        history = self._histories[plugin]
        began, replies, scope = monotonic(), list[Reply](), self.scopes.get(plugin, "")

        async def ask() -> None:
            try:
                replies.append(Reply(await self._ask(plugin, call, question)))
            except Exception as error:  # noqa: BLE001 - a plugin must not end the agent
                replies.append(Reply(dict(history.volumes), str(error) or repr(error)))

        task = self._new_task(ask(), f"ask {plugin}")
        while (
            not task.done()
            and (left := history.deadline(call, began, scope) - monotonic()) > _TICK
        ):
            await asyncio.wait([task], timeout=left)
            if replies:
                return replies[0]
        if history.is_overdue(call):  # connections to a hung plugin must not pile up
            asyncio.get_running_loop().call_later(MAX_WAIT_SECONDS, task.cancel)
        else:
            history.overdue[call] = task
        return Reply(dict(history.volumes), f"plugin {plugin} did not respond in time")
