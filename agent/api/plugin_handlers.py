"""Handles the commands of `docker plugin`, and the leader's requests to copy plugins."""

from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

from aiohttp import web
from msgspec import Struct

from agent.api.images.pull_and_push import parse_auth
from agent.api.progress import ProgressStream
from agent.engine.managed_plugins import ManagedPluginsOwner
from agent.images.image import Progress
from agent.images.progress import run_with_progress
from agent.images.pull.downloads import OnProgress
from agent.plugins.managed import copies
from agent.plugins.managed.config import privileges_of
from agent.plugins.managed.lifecycle import ManagedPlugins
from agent.plugins.managed.record import Content, local_name
from shoal.common.aio.pacing import in_thread_if_large
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.engine_http import body
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.model.api.routes import docker_routes, shoal_routes
from shoal.model.errors import ClusterError, InvalidArgument
from shoal.model.formats.registry_auth import RegistryAuth
from shoal.model.nodes.plugins import PluginCopy, Privilege

_CHUNK = 1 << 18


class _Lists(Struct, frozen=True):
    """Wraps request bodies that are JSON arrays, so that errors can name a field."""

    privileges: tuple[Privilege, ...] = ()
    settings: tuple[str, ...] = ()


class PluginHandlers:
    """Handlers for managed plugins."""

    def __init__(self, owner: ManagedPluginsOwner) -> None:
        self._owner = owner

    @handles(docker_routes.PLUGIN_LIST)
    async def list_all(self, call: Call) -> web.StreamResponse:
        filters = call.filters({"capability", "enabled"})
        enabled = filters.boolean("enabled")
        return call.json(
            [
                plugin.to_wire()
                for plugin in self._owner.plugins
                if enabled in (None, plugin.enabled)
                and filters.exact("capability", *plugin.config.kinds)
            ]
        )

    @handles(docker_routes.PLUGIN_INSPECT)
    async def inspect(self, call: Call) -> web.StreamResponse:
        return call.json(self._owner.plugins.find(call.parts["name"]).to_wire())

    @handles(docker_routes.PLUGIN_PRIVILEGES)
    async def privileges(self, call: Call) -> web.StreamResponse:
        _, config = await self._owner.plugins.contents.look_up(call.text("remote"), _auth(call))
        return call.json(privileges_of(config))

    @handles(docker_routes.PLUGIN_PULL)
    async def pull(self, call: Call) -> web.StreamResponse:
        plugins = self._owner.plugins
        name = local_name(call.text("name"), call.text("remote"))
        plugins.check_new(name)
        return await _download(plugins, call, name, partial(plugins.add, name, action="pull"))

    @handles(docker_routes.PLUGIN_UPGRADE)
    async def upgrade(self, call: Call) -> web.StreamResponse:
        plugins = self._owner.plugins
        record = plugins.find(call.parts["name"])
        plugins.check_upgrade(record.id)
        return await _download(plugins, call, record.name, partial(plugins.upgrade, record.id))

    @handles(docker_routes.PLUGIN_CREATE)
    async def create(self, call: Call) -> web.StreamResponse:
        plugins = self._owner.plugins
        name = local_name(call.text("name"))
        plugins.check_new(name)
        async with plugins.contents.created(name, call.chunks(_CHUNK)) as content:
            await plugins.add(name, content, "create")
        return call.empty()

    @handles(docker_routes.PLUGIN_ENABLE)
    async def enable(self, call: Call) -> web.StreamResponse:
        if (timeout := call.number("timeout", 0)) < 0:
            raise InvalidArgument("timeout must be seconds, or 0 for none", field="timeout")
        await self._owner.plugins.enable(call.parts["name"], timeout)
        return call.empty(200)

    @handles(docker_routes.PLUGIN_DISABLE)
    async def disable(self, call: Call) -> web.StreamResponse:
        await self._owner.plugins.disable(call.parts["name"], force=call.flag("force"))
        return call.empty(200)

    @handles(docker_routes.PLUGIN_SET)
    async def configure(self, call: Call) -> web.StreamResponse:
        await self._owner.plugins.configure(
            call.parts["name"], (await _list(call, "settings")).settings
        )
        return call.empty()

    @handles(docker_routes.PLUGIN_REMOVE)
    async def remove(self, call: Call) -> web.StreamResponse:
        plugins = self._owner.plugins
        record = plugins.find(call.parts["name"])
        await plugins.remove(record.id, force=call.flag("force"))
        return call.json(record.to_wire())

    @handles(docker_routes.PLUGIN_PUSH)
    async def push(self, call: Call) -> web.StreamResponse:
        plugins = self._owner.plugins
        record = plugins.find(call.parts["name"])

        async def work(report: OnProgress) -> None:
            pushed = await plugins.contents.push(record, _auth(call), report)
            report(
                Progress(status=f"{pushed.tag}: digest: {pushed.digest} size: {pushed.size}")
            )
            plugins.publish(record, "push")

        return await _with_progress(ProgressStream(call), work)

    @handles(shoal_routes.PLUGIN_COPY_INSPECT)
    async def describe_copy(self, call: Call) -> web.StreamResponse:
        return call.json(copies.copy_of(self._owner.plugins.find(call.text("name"))))

    @handles(shoal_routes.PLUGIN_COPY_INSTALL)
    async def install_copy(self, call: Call) -> web.StreamResponse:
        await copies.install(self._owner.plugins, await call.body(PluginCopy))
        return call.json({})

    @handles(shoal_routes.PLUGIN_COPY_REMOVE)
    async def remove_copy(self, call: Call) -> web.StreamResponse:
        await copies.remove(self._owner.plugins, call.text("name"))
        return call.json({})


async def _download(
    plugins: ManagedPlugins,
    call: Call,
    name: str,
    use: Callable[[Content], Coroutine[Any, Any, None]],
) -> web.StreamResponse:
    granted = (await _list(call, "privileges")).privileges
    remote = call.text("remote")

    async def work(report: OnProgress) -> None:
        async with plugins.contents.pulled(remote, _auth(call), granted, report) as content:
            await uninterrupted(use(content))

    return await _with_progress(ProgressStream(call, {"Docker-Plugin-Name": name}), work)


async def _with_progress(
    progress: ProgressStream, work: Callable[[OnProgress], Coroutine[Any, Any, None]]
) -> web.StreamResponse:
    try:
        await run_with_progress(work, progress.report)
    except ClusterError as error:
        if progress.stream is None:
            raise
        await progress.stream.failure(str(error))
    return (await progress.start_stream()).response


async def _list(call: Call, name: str) -> _Lists:
    data = (await call.json_body()).strip() or b"null"
    return await in_thread_if_large(  # docker-py sends {} for an empty list
        len(data), lambda: body.convert({name: body.parse(data) or []}, _Lists)
    )


def _auth(call: Call) -> RegistryAuth | None:
    return parse_auth(call.request.headers.get("X-Registry-Auth", ""))
