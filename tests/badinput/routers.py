"""The handlers of agent and manager, by route, taken from their real routers."""

from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from agent.api import app
from agent.api.build.buildkit import BuildKitHandlers
from agent.api.build.handlers import BuildHandlers
from agent.api.checks.floating_ip import FloatingIPHandlers
from agent.api.checks.host_firewalls import HostFirewallHandlers
from agent.api.cluster import ClusterGateway
from agent.api.machine import MachineHandlers
from agent.api.mesh import MeshHandlers
from agent.api.monitoring import host_usage
from agent.api.monitoring.log_search import LogSearchHandler
from agent.api.monitoring.metrics import MetricsHandler
from agent.api.monitoring.observability import ChartHandlers, load_disk_usage
from agent.api.monitoring.request_search import RequestSearchHandler
from agent.api.quorum import QuorumHandlers
from agent.api.restore import RestoreHandlers
from agent.api.volumes.copies import VolumeCopyHandlers
from agent.audit.recorder import Recorder
from manager.api.app import cluster_api
from manager.api.engine.containers import ContainerHandlers
from shoal.common.engine_http.router import Router
from shoal.common.host.config import HostConfig
from tests.upgrade.routes import with_handlers

FORWARDERS = (
    ClusterGateway.serve,
    ContainerHandlers.container,
    ContainerHandlers.exec_instance,
)
"""These take all paths below a prefix, for another program to handle."""


class Nothing:
    """Stands in for everything that handlers need, in tests that call none of them."""

    revision = 0

    def __getattr__(self, name: str) -> Nothing:
        return Nothing()

    def __call__(self, *_: object) -> Nothing:
        return Nothing()

    def __iter__(self) -> Iterator[Nothing]:
        return iter(())


def _agent_router(nothing: Any) -> Router:
    async def load_builder() -> tuple[object, ...]:
        return BuildHandlers(nothing), BuildKitHandlers(nothing)

    async def load_copies() -> tuple[object, ...]:
        return (VolumeCopyHandlers(nothing),)

    builds: Any = SimpleNamespace(cache_mounts=nothing, load=load_builder)
    gateway = ClusterGateway(Path("manager.sock"), nothing, nothing)
    router = app.build(nothing, nothing, builds, gateway, nothing, ("", ""), nothing)
    host_usage.add_usage_route(router, nothing, nothing, nothing, nothing, nothing, "")
    router.bind_all(  # as `agent.wiring` does
        ChartHandlers(nothing),
        MetricsHandler(nothing, nothing, ""),
        LogSearchHandler(nothing, ""),
        RequestSearchHandler(nothing, ""),
        RestoreHandlers(nothing, nothing, nothing, Path()),
        MeshHandlers(nothing, nothing),
        FloatingIPHandlers(nothing),
        HostFirewallHandlers(HostConfig()),
        QuorumHandlers(nothing, nothing),
        MachineHandlers(nothing, nothing, nothing),
        Recorder(nothing, "", nothing, nothing),
    )
    router.bind_lazily("replication", load_copies)
    router.bind_lazily("disk usage", lambda: load_disk_usage(*[nothing] * 5))
    return router


def _handlers(router: Router) -> dict[str, object]:
    return {
        str(route): handler
        for route, handler in with_handlers(router)
        if getattr(handler, "__func__", None) not in FORWARDERS
    }


_NOTHING: Any = Nothing()
AGENT_ROUTER, MANAGER_ROUTER = _agent_router(_NOTHING), cluster_api(_NOTHING)
AGENT_HANDLERS, MANAGER_HANDLERS = _handlers(AGENT_ROUTER), _handlers(MANAGER_ROUTER)
