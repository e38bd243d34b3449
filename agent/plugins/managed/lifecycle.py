"""The managed plugins of this host: their records, and the commands that change them.

A plugin exists while its `plugin.json` does. Commands are serialized per plugin. An enabled
plugin is restarted whenever it exits.
"""

import asyncio
import os
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from shlex import quote
from typing import Any
from weakref import WeakValueDictionary

import msgspec
import structlog
from msgspec.structs import replace

from agent.plugins.host import HostPlugins
from agent.plugins.kinds import VOLUME_DRIVER
from agent.plugins.managed.config import kept_settings, parse_settings
from agent.plugins.managed.contents import PluginContents
from agent.plugins.managed.layout import Layout
from agent.plugins.managed.process import PluginProcesses
from agent.plugins.managed.record import Content, PluginRecord
from agent.plugins.registry import Installed
from shoal.common.aio.backoff import Backoff
from shoal.common.aio.concurrent import run_all
from shoal.common.clock import monotonic
from shoal.common.linux.checked_reads import DamagedFile
from shoal.common.linux.listings import matching
from shoal.common.linux.synced_files import replace_file, sync_directory
from shoal.common.random_values import new_hex_id
from shoal.model.api.host_problems import Remedy
from shoal.model.errors import AlreadyExists, ClusterError, Conflict, InvalidArgument, NotFound
from shoal.model.logs.options import DRIVERS
from shoal.model.nodes.plugins import COPIED, REVISION, note, short_name
from shoal.model.nodes.state_records import ANY_ID, PLUGIN

_log = structlog.get_logger(__name__)

_RESTARTS = Backoff(first=0.2, cap=30.0)
_STABLE_SECONDS = 10.0
_MIN_ID_LENGTH = 4
_NAMED_USERS = 5
StartTask = Callable[[Coroutine[Any, Any, None], str], asyncio.Task[None]]
Publish = Callable[[str, str, str, Mapping[str, str]], None]
"""Publishes an event: type, action, id, attributes."""


class ManagedPlugins:
    """All managed plugins. They keep running when the agent exits."""

    def __init__(
        self,
        host: HostPlugins,
        contents: PluginContents,
        processes: PluginProcesses,
        publish: Publish,
        start_task: StartTask,
    ) -> None:
        self._start_task = start_task
        self.host = host
        self.contents = contents
        self._processes = processes
        self._settings = processes.settings
        self._publish = publish
        self._records: dict[str, PluginRecord] = {}
        self._locks = WeakValueDictionary[str, asyncio.Lock]()
        self._supervisors: dict[str, asyncio.Task[None]] = {}

    def __iter__(self) -> Iterator[PluginRecord]:
        return iter(sorted(self._records.values(), key=lambda each: each.name))

    async def adopt(self) -> None:
        """Adopt a previous agent's plugins, restarting exited ones in the background."""
        is_complete = True
        for directory in matching(self._settings.state, ANY_ID):
            try:
                if not await asyncio.to_thread(os.path.lexists, directory / PLUGIN):
                    # the data of its volumes
                    if any(matching(directory, "propagated-mount/*")):
                        raise self.host.files.damaged.mark_lost(directory / PLUGIN)
                    await self._processes.erase(directory, self._settings.run / directory.name)
                    continue
                parse = partial(msgspec.json.decode, type=PluginRecord)
                await self._adopt(self.host.files.read_checked(directory / PLUGIN, parse))
                self.host.files.damaged.intact(directory / PLUGIN)
            except DamagedFile as damage:
                is_complete = False
                self._report(damage)
            except (OSError, ClusterError) as error:
                _log.error("plugin not restored", directory=str(directory), reason=str(error))
        self._announce()
        if is_complete:
            await self.contents.remove_unused()

    def _report(self, damage: DamagedFile) -> None:
        directory = damage.path.parent
        again = Remedy(
            label="Install the plugin again. Then delete its old directory, which deletes any"
            " volume data that the plugin has kept there",
            command=f"sudo rm -r --one-file-system {quote(str(directory))}",
        )
        effect = f"The plugin {directory.name[:12]} is not available. Its files are kept."
        self.host.files.damaged.report(damage, effect, (again,))

    async def _adopt(self, record: PluginRecord) -> None:
        self._records[record.id] = record
        self._announce()
        # starting it reports the error, and an upgrade restores the content
        with suppress(NotFound):
            self.contents.acquire(record)
        is_running = await self._processes.adopt(record)
        if record.enabled:
            self._supervise(record, is_running=is_running)
        else:  # a previous agent already asked it to stop, so do not wait again
            await self._processes.kill(record)

    def named(self, name: str) -> PluginRecord | None:
        return next(
            (record for record in self if short_name(record.name) == short_name(name)), None
        )

    def find(self, text: str) -> PluginRecord:
        """Return the plugin with this name, ID or ID prefix."""
        if (record := self.named(text)) is not None:
            return record
        found = [e for e in self if len(text) >= _MIN_ID_LENGTH and e.id.startswith(text)]
        if len(found) > 1:
            raise InvalidArgument(f'multiple plugins found for "{text}"')
        if not found:
            raise NotFound(f'plugin "{text}" not found')
        return found[0]

    def check_new(self, name: str) -> None:
        if self.named(name) is not None:
            raise AlreadyExists(f"plugin {name} already exists")
        if short_name(name) in DRIVERS:
            raise InvalidArgument(
                f"{short_name(name)} is a built-in driver: choose another name"
            )

    def check_upgrade(self, text: str) -> None:
        if (record := self.find(text)).enabled:
            raise Conflict(
                f"plugin must be disabled before upgrading: plugin {record.name} is enabled"
            )

    async def add(self, name: str, content: Content, action: str, **fields: Any) -> None:
        """Install a plugin in the disabled state, and publish the event `action`."""
        async with self._lock(name):
            self.check_new(name)
            record = PluginRecord(
                id=new_hex_id(), name=name, content=content, revision=new_hex_id()
            )
            await self._save(replace(record, **fields))
            self.contents.acquire(record)
            self.publish(record, action)

    async def upgrade(self, text: str, content: Content, **fields: Any) -> None:
        """Replace the content, keeping settings and the propagated mount's files."""
        async with self._locked(text) as before:
            self.check_upgrade(before.id)
            kept = kept_settings(before.content.config, content.config, before.settings)
            fields = {"revision": new_hex_id(), "settings": kept, **fields}
            record = replace(before, content=content, **fields)
            await self._save(record)
            self.contents.acquire(record)
            if content.image_id != before.content.image_id:
                await self._processes.erase(Layout(self._settings, before).overlay)
                await self.contents.release(before)
            self.publish(record, "pull")

    async def configure(self, text: str, words: Sequence[str]) -> None:
        async with self._locked(text) as record:
            if record.enabled:
                raise Conflict("cannot set on an active plugin, disable plugin before setting")
            settings = {**record.settings, **parse_settings(record.content.config, words)}
            await self._save(replace(record, settings=settings, revision=new_hex_id()))

    async def enable(self, text: str, timeout: int) -> None:
        async with self._locked(text) as record:
            if record.enabled:
                raise Conflict(f"plugin already enabled: plugin {record.name} is enabled")
            await self.contents.check_trust(record.content)
            enabled = replace(record, enabled=True, timeout=timeout)
            await self._processes.start(enabled)
            try:
                await self._save(enabled)
            except OSError:
                await self._processes.stop(enabled)
                raise
            self._supervise(enabled, is_running=True)
            self.publish(record, "enable")

    async def disable(self, text: str, *, force: bool) -> None:
        async with self._locked(text) as record:
            if not record.enabled:
                raise Conflict(
                    f"plugin is already disabled: plugin {record.name} found but disabled"
                )
            if not force:
                self.check_unused(record)
            await self._save(replace(record, enabled=False), frees=True)
            await self._stop(record)
            self.publish(record, "disable")

    async def remove(self, text: str, *, force: bool) -> None:
        async with self._locked(text) as record:
            if not force:
                self.check_unused(record)
                if record.enabled:
                    raise Conflict(f"plugin {record.name} is enabled: disable it first")
            await self._stop(record)
            layout = Layout(self._settings, record)
            await self._processes.erase_data(layout)  # data without a record counts as damage
            self.host.files.remove(layout.state / PLUGIN)
            del self._records[record.id]
            self.host.volumes.survey.forget_plugin(record.name)
            self._announce()
            await self._processes.erase(layout.state, layout.run)
            await self.contents.release(record)
            self.publish(record, "remove")

    async def stop_for_shutdown(self) -> None:
        """Stop all plugins so they flush their data; they stay enabled for the next boot."""
        await run_all(self._stop(record) for record in self)

    def check_unused(self, record: PluginRecord) -> None:
        if users := self.host.users_of(record.name):
            raise Conflict(
                f"plugin {record.name} is in use by {', '.join(users[:_NAMED_USERS])}"
            )

    def publish(self, record: PluginRecord, action: str) -> None:
        self._publish("plugin", action, record.id, {"name": record.name})

    def _lock(self, name: str) -> asyncio.Lock:
        return self._locks.setdefault(name, asyncio.Lock())

    @asynccontextmanager
    async def _locked(self, text: str) -> AsyncIterator[PluginRecord]:
        async with self._lock(self.find(text).name):
            yield self.find(text)

    async def _save(self, record: PluginRecord, *, frees: bool = False) -> None:
        """Save a record. With `frees` (for disabling), this works even on a full disk."""
        save = self.host.files.keep if frees else self.host.files.write

        def write() -> None:
            directory = self._settings.state / record.id
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)  # settings hold passwords
            save(directory / PLUGIN, msgspec.json.encode(record), replace_file)
            sync_directory(self._settings.state)

        await asyncio.to_thread(write)
        self._records[record.id] = record
        self._announce()

    def _announce(self) -> None:
        self.host.registry.installed = {
            short_name(record.name): Installed(
                Layout(self._settings, record).plugin(), record.config.kinds, record.enabled
            )
            for record in self
        }
        self.host.notes = [
            *(
                note(REVISION, record.name, record.revision)
                for record in self
                if record.enabled
            ),
            *(note(COPIED, record.name) for record in self if record.copied),
        ]
        self.host.changed()

    async def _stop(self, record: PluginRecord) -> None:
        if (supervisor := self._supervisors.pop(record.id, None)) is not None:
            supervisor.cancel()
            await asyncio.wait([supervisor])
        await self._processes.stop(record)
        self.host.set_problem(record.name, "")

    def _supervise(self, record: PluginRecord, *, is_running: bool) -> None:
        work = self._keep_running(record, is_running=is_running)
        self._supervisors[record.id] = self._start_task(work, f"plugin {record.name}")

    async def _keep_running(self, record: PluginRecord, *, is_running: bool) -> None:
        delays = _RESTARTS.without_jitter()
        while True:
            began = monotonic()
            try:
                if not is_running:
                    await self._processes.start(record)
                self.host.set_problem(record.name, "")
                if VOLUME_DRIVER in record.config.kinds:
                    self.host.volumes.survey.refresh(record.name)
                code = await self._processes.wait(record)
                _log.warning("plugin ended, will restart", plugin=record.name, code=code)
            except Exception as error:  # noqa: BLE001 - a plugin must not end the agent
                _log.warning(
                    "plugin failed, will restart", plugin=record.name, reason=str(error)
                )
                self.host.set_problem(record.name, "it does not start; see the host's log")
            if monotonic() - began > _STABLE_SECONDS:
                delays = _RESTARTS.without_jitter()
            is_running = False
            await asyncio.sleep(next(delays))
