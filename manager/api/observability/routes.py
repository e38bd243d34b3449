"""The routes of this package; each imports what serves it with its first request."""

from aiohttp import web

from manager.api.backend import Backend
from shoal.common.aio.late_imports import import_in_thread
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import Router


class ObservabilityHandlers:
    """Handlers of logs, charts and metrics."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend

    def add_to(self, router: Router) -> None:
        router.add("GET", "/shoal/v1/logs", self.logs, stream=True)
        router.add("GET", "/shoal/v1/charts", self.charts, stream=True)
        router.add("GET", "/internal/metrics", self.metrics, stream=True)

    async def logs(self, call: Call) -> web.StreamResponse:
        await import_in_thread("manager.api.observability.log_search")
        from manager.api.observability.log_search import serve_logs

        return await serve_logs(self._backend, call)

    async def charts(self, call: Call) -> web.StreamResponse:
        await import_in_thread("manager.api.observability.charts")
        from manager.api.observability.charts import gather_charts

        return call.json(await gather_charts(self._backend, call))

    async def metrics(self, call: Call) -> web.StreamResponse:
        await import_in_thread("manager.api.observability.metrics")
        from manager.api.observability.metrics import manager_samples

        return call.json(await manager_samples(self._backend))
