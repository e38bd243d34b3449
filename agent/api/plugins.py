"""The routes of `docker plugin`. Their handlers are imported for the first request."""

from functools import partial

from aiohttp import web

from agent.engine.managed_plugins import ManagedPluginLoader
from shoal.common.aio.late_imports import import_in_thread
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import Router
from shoal.model.errors import NotFound
from shoal.model.plugins import COPIES_PATH

_ROUTES = (
    ("GET", "/plugins/privileges", "privileges"),
    ("POST", "/plugins/pull", "pull"),
    ("POST", "/plugins/create", "create"),
    ("POST", "/plugins/{name*}/enable", "enable"),
    ("POST", "/plugins/{name*}/disable", "disable"),
    ("POST", "/plugins/{name*}/upgrade", "upgrade"),
    ("POST", "/plugins/{name*}/set", "configure"),
    ("POST", "/plugins/{name*}/push", "push"),
    ("DELETE", "/plugins/{name*}", "remove"),
    ("GET", COPIES_PATH, "describe_copy"),
    ("POST", COPIES_PATH, "install_copy"),
    ("DELETE", COPIES_PATH, "remove_copy"),
)


def add_routes(router: Router, loader: ManagedPluginLoader) -> None:
    router.add("GET", "/plugins", partial(_list, loader))
    router.add("GET", "/plugins/{name*}/json", partial(_inspect, loader))
    for method, pattern, handler in _ROUTES:
        router.add(method, pattern, partial(_handle, loader, handler))


async def _list(loader: ManagedPluginLoader, call: Call) -> web.StreamResponse:
    filters = call.filters({"capability", "enabled"})
    enabled = filters.boolean("enabled")
    return call.json(
        [
            each.to_wire()
            for each in loader.loaded or ()
            if enabled in (None, each.enabled)
            and filters.exact("capability", *each.config.kinds)
        ]
    )


async def _inspect(loader: ManagedPluginLoader, call: Call) -> web.StreamResponse:
    if loader.loaded is None:  # `docker inspect` asks for every name that it does not find
        raise NotFound(f'plugin "{call.parts["name"]}" not found')
    return call.json(loader.loaded.find(call.parts["name"]).to_wire())


async def _handle(loader: ManagedPluginLoader, handler: str, call: Call) -> web.StreamResponse:
    await import_in_thread("agent.api.plugin_handlers")
    from agent.api import plugin_handlers as handlers

    response: web.StreamResponse = await getattr(handlers, handler)(loader.load(), call)
    return response
