"""The table of these routes. Their code is loaded at the first request, to save memory."""

from functools import partial
from importlib import import_module

from aiohttp import web

from manager.api.backend import Backend
from shoal.common.aio.late_imports import import_in_thread
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import Handler, Router

_ROUTES = {
    "alerts.AlertHandlers": (
        ("GET", "/alerts", "status"),
        ("POST", "/alerts/channels", "set_channel"),
        ("DELETE", "/alerts/channels/{name}", "remove_channel"),
        ("POST", "/alerts/channels/{name}/test", "test"),
        ("POST", "/alerts/settings", "change_settings"),
        ("POST", "/alerts/silences", "silence"),
        ("DELETE", "/alerts/silences", "end_silence"),
    ),
    "state.StateHandlers": (
        ("GET", "/problems", "problems"),
        ("GET", "/state", "state"),
    ),
    "service_changes.ChangeHandlers": (
        ("POST", "/services/{id}/pause", "pause"),
        ("POST", "/services/{id}/resume", "resume"),
        ("POST", "/services/{id}/rollback", "rollback"),
        ("POST", "/services/{id}/restart", "restart"),
        ("POST", "/services/{id}/change", "change"),
        ("GET", "/services/{id}/risks", "risks"),
        ("POST", "/services/{id}/secret", "secret"),
    ),
    "sources.SourceHandlers": (
        ("GET", "/services/{id}/source", "service"),
        ("POST", "/services/{id}/preview", "preview"),
        ("GET", "/services/{id}/versions", "versions"),
        ("GET", "/services/{id}/versions/{number}/preview", "preview_version"),
        ("POST", "/services/{id}/source", "keep_text"),
        ("GET", "/apps/{app}/source", "app"),
        ("POST", "/apps/{app}/edit", "edit"),
        ("POST", "/apps/{app}/preview", "preview"),
        ("GET", "/apps/{app}/versions/{number}/preview", "preview_rollback"),
    ),
    "verdicts.VerdictHandlers": (
        ("POST", "/services/{id}/verify", "verify_service"),
        ("POST", "/apps/{app}/verify", "verify_app"),
    ),
    "hosts.HostHandlers": (
        ("GET", "/nodes/{id}/forecast", "forecast"),
        ("POST", "/nodes/{id}/availability", "availability"),
        ("POST", "/nodes/{id}/remove", "remove"),
        ("POST", "/nodes/{id}/prune", "prune"),
        ("DELETE", "/nodes/{id}/{kind}/{name*}", "remove_item"),
        ("GET", "/inventory/{kind}", "inventory"),
    ),
}
_STREAMING = ("edit", "verify_service", "verify_app")


class LiveRoutes:
    """Makes each class of handlers when it is first needed."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._handlers: dict[str, object] = {}

    def add_to(self, router: Router) -> None:
        """Add the routes."""
        for owner, routes in _ROUTES.items():
            for method, path, name in routes:
                serve = partial(self._serve, owner, name)
                router.add(
                    method,
                    f"/shoal/v1{path}",
                    serve,
                    stream=method == "GET" or name in _STREAMING,
                )

    async def _serve(self, owner: str, name: str, call: Call) -> web.StreamResponse:
        if owner not in self._handlers:
            file, _, kind = owner.partition(".")
            await import_in_thread(f"{__package__}.{file}")
            module = import_module(f"{__package__}.{file}")
            self._handlers.setdefault(owner, getattr(module, kind)(self._backend))
        handler: Handler = getattr(self._handlers[owner], name)
        return await handler(call)
