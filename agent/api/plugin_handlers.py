"""Handles the commands of `docker plugin`, and the leader's orders; routes are in `plugins`."""

from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

from aiohttp import web
from msgspec import Struct

from agent.api.images.pull_and_push import parse_auth
from agent.api.progress import ProgressStream
from agent.images.downloads import OnProgress
from agent.images.image import Progress
from agent.images.progress import run_with_progress
from agent.plugins.managed import copies
from agent.plugins.managed.config import privileges_of
from agent.plugins.managed.lifecycle import ManagedPlugins
from agent.plugins.managed.record import Content, local_name
from shoal.common.aio.pacing import in_thread_if_large
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.engine_http import body
from shoal.common.engine_http.call import Call
from shoal.model.errors import ClusterError, InvalidArgument
from shoal.model.formats.registry_auth import RegistryAuth
from shoal.model.plugins import PluginCopy, Privilege

_CHUNK = 1 << 18


class _Lists(Struct, frozen=True):
    """The bodies that are JSON arrays; errors name these fields."""

    privileges: tuple[Privilege, ...] = ()
    settings: tuple[str, ...] = ()


async def privileges(plugins: ManagedPlugins, call: Call) -> web.StreamResponse:
    _, config = await plugins.contents.look_up(call.text("remote"), _auth(call))
    return call.json(privileges_of(config))


async def pull(plugins: ManagedPlugins, call: Call) -> web.StreamResponse:
    name = local_name(call.text("name"), call.text("remote"))
    plugins.check_new(name)
    return await _download(plugins, call, name, partial(plugins.add, name, action="pull"))


async def upgrade(plugins: ManagedPlugins, call: Call) -> web.StreamResponse:
    record = plugins.find(call.parts["name"])
    plugins.check_upgrade(record.id)
    return await _download(plugins, call, record.name, partial(plugins.upgrade, record.id))


async def create(plugins: ManagedPlugins, call: Call) -> web.StreamResponse:
    name = local_name(call.text("name"))
    plugins.check_new(name)
    async with plugins.contents.created(name, call.chunks(_CHUNK)) as content:
        await plugins.add(name, content, "create")
    return call.empty()


async def enable(plugins: ManagedPlugins, call: Call) -> web.StreamResponse:
    if (timeout := call.number("timeout", 0)) < 0:
        raise InvalidArgument("timeout must be seconds, or 0 for none", field="timeout")
    await plugins.enable(call.parts["name"], timeout)
    return call.empty(200)


async def disable(plugins: ManagedPlugins, call: Call) -> web.StreamResponse:
    await plugins.disable(call.parts["name"], force=call.flag("force"))
    return call.empty(200)


async def configure(plugins: ManagedPlugins, call: Call) -> web.StreamResponse:
    await plugins.configure(call.parts["name"], (await _list(call, "settings")).settings)
    return call.empty()


async def remove(plugins: ManagedPlugins, call: Call) -> web.StreamResponse:
    record = plugins.find(call.parts["name"])
    await plugins.remove(record.id, force=call.flag("force"))
    return call.json(record.to_wire())


async def push(plugins: ManagedPlugins, call: Call) -> web.StreamResponse:
    record = plugins.find(call.parts["name"])

    async def work(report: OnProgress) -> None:
        pushed = await plugins.contents.push(record, _auth(call), report)
        report(Progress(status=f"{pushed.tag}: digest: {pushed.digest} size: {pushed.size}"))
        plugins.publish(record, "push")

    return await _with_progress(ProgressStream(call), work)


async def describe_copy(plugins: ManagedPlugins, call: Call) -> web.StreamResponse:
    return call.json(copies.copy_of(plugins.find(call.text("name"))))


async def install_copy(plugins: ManagedPlugins, call: Call) -> web.StreamResponse:
    await copies.install(plugins, await call.body(PluginCopy))
    return call.json({})


async def remove_copy(plugins: ManagedPlugins, call: Call) -> web.StreamResponse:
    await copies.remove(plugins, call.text("name"))
    return call.json({})


async def _download(
    plugins: ManagedPlugins,
    call: Call,
    name: str,
    use: Callable[[Content], Coroutine[Any, Any, None]],
) -> web.StreamResponse:
    granted, remote = (await _list(call, "privileges")).privileges, call.text("remote")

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
