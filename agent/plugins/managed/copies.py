"""Installs, changes and removes plugins on the leader's instructions. Idempotent."""

from collections.abc import Iterator
from contextlib import contextmanager

from agent.plugins.client import one_line
from agent.plugins.managed.config import privileges_of
from agent.plugins.managed.lifecycle import ManagedPlugins
from agent.plugins.managed.record import PluginRecord, local_name
from shoal.model.errors import ClusterError, Conflict
from shoal.model.nodes.plugins import PluginCopy


def copy_of(record: PluginRecord) -> PluginCopy:
    """Describe a plugin for other hosts; refuse a disabled one, which may be changing."""
    if not record.enabled:
        raise Conflict(f"plugin {record.name} found but disabled")
    return PluginCopy(
        name=record.name,
        reference=record.content.reference,
        digest=record.content.digest,
        revision=record.revision,
        privileges=privileges_of(record.content.config),
        settings=record.settings,
        timeout=record.timeout,
    )


async def install(plugins: ManagedPlugins, copy: PluginCopy) -> None:
    """Install and enable a plugin, replacing an old revision unless it has mounts."""
    name = local_name(copy.name)
    with _reporting(plugins, name):
        record = plugins.named(name)
        if record is None or record.revision != copy.revision:
            await _replace(plugins, name, copy)
        if not plugins.find(name).enabled:
            await plugins.enable(name, copy.timeout)


async def _replace(plugins: ManagedPlugins, name: str, copy: PluginCopy) -> None:
    fields = {"settings": copy.settings, "revision": copy.revision}
    _check_unmounted(plugins, name)
    async with plugins.contents.copied(copy) as content:
        if (record := plugins.named(name)) is None:
            await plugins.add(name, content, "pull", copied=True, **fields)
            return
        _check_unmounted(plugins, name)
        if record.enabled:
            await plugins.disable(name, force=True)
        await plugins.upgrade(name, content, **fields)


def _check_unmounted(plugins: ManagedPlugins, name: str) -> None:
    record = plugins.named(name)
    if record and record.enabled and (volumes := plugins.host.mounted_volumes(name)):
        raise Conflict(
            f"its change waits until volume {volumes[0]} is unmounted: drain the host"
        )


async def remove(plugins: ManagedPlugins, name: str) -> None:
    """Remove a plugin that the cluster has installed, unless it is in use."""
    with _reporting(plugins, name):
        if (record := plugins.named(name)) is not None and record.copied:
            plugins.check_unused(record)
            await plugins.remove(name, force=True)


@contextmanager
def _reporting(plugins: ManagedPlugins, name: str) -> Iterator[None]:
    try:
        yield
    except (ClusterError, OSError) as error:
        plugins.host.set_problem(name, one_line(str(error)))
        raise
    plugins.host.set_problem(name, "")
