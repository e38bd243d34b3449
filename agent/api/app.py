"""Builds the route table of the agent's API."""

from functools import partial
from typing import Protocol

from agent.api import cluster, not_implemented, plugins, usage
from agent.api.archive import ArchiveHandlers
from agent.api.attach_exec_logs import StreamHandlers
from agent.api.build.cache import BuildCacheHandlers
from agent.api.build.routes import Builds, add_build_routes
from agent.api.cluster import Cluster, ManagerClient
from agent.api.containers import ContainerHandlers
from agent.api.events import EventHandlers
from agent.api.host_paths import add_host_paths_route
from agent.api.images import name_checks
from agent.api.images.commit_and_import import NewImageHandlers
from agent.api.images.handlers import ImageHandlers
from agent.api.images.pull_and_push import RegistryHandlers
from agent.api.images.sharing import ImageSharingHandlers
from agent.api.networks.cluster_networks import ClusterNetworks
from agent.api.networks.connect import NetworkConnectHandlers
from agent.api.networks.handlers import NetworkHandlers
from agent.api.networks.local_networks import LocalNetworks
from agent.api.other_hosts import ContainerRouter
from agent.api.release import ReleaseHandlers
from agent.api.start_check import add_start_check_route
from agent.api.system import HostInfo, SystemHandlers
from agent.api.volume_archives import VolumeArchiveHandlers
from agent.api.volumes import VolumeHandlers
from agent.build.builder.cache_usage import BuildCacheUsage
from agent.engine.engine import Engine
from agent.images.new_image import ImageMaker
from agent.images.read_access import ReadAccess
from agent.images.store import ImageStore
from shoal.common.clock import Clock
from shoal.common.engine_http.router import Router


class ClusterAPI(Cluster, ManagerClient, Protocol):
    """What handlers need of the cluster; implemented by `agent.api.cluster.ClusterGateway`."""

    def manager_version(self) -> str:
        """Return the version of the manager that has this node's session; "" without one."""
        ...


def build(
    engine: Engine,
    images: ImageStore,
    builds: Builds,
    gateway: ClusterAPI,
    host: HostInfo,
    subnet: tuple[str, str],
    clock: Clock,
) -> Router:
    """Return all routes; `subnet` is subnet and gateway of the network `bridge`."""
    router = ContainerRouter(engine.find, engine.execs.get, gateway)
    images.names.admit = partial(name_checks.admit_names, gateway)
    images.names.admit_use = partial(name_checks.admit_use, gateway)
    caches = builds.cache_mounts
    SystemHandlers(engine, images, caches, gateway, host, clock).add_routes(router)
    ReleaseHandlers(host.root, gateway.manager_version).add_routes(router)
    BuildCacheHandlers(BuildCacheUsage(caches, images, clock), engine.events, clock).add_routes(
        router
    )
    EventHandlers(engine.events, gateway, clock).add_routes(router)
    StreamHandlers(engine, clock).add_routes(router)
    plugins.add_routes(router, engine.managed_plugins)
    not_implemented.add_routes(router)
    ArchiveHandlers(engine).add_routes(router)
    ContainerHandlers(engine, images.trust, images.names).add_routes(router)
    ImageHandlers(images, engine, clock).add_routes(router)
    new_images = NewImageHandlers(engine, ImageMaker(images, clock))
    new_images.add_routes(router)
    add_build_routes(router, builds)
    access = ReadAccess(images.other_hosts.signers, clock)
    ImageSharingHandlers(images, access).add_routes(router)
    RegistryHandlers(images, engine.events, new_images.import_image).add_routes(router)
    VolumeArchiveHandlers(engine, gateway).add_routes(router)
    VolumeHandlers(engine, clock).add_routes(router)
    cluster_networks = ClusterNetworks(gateway, engine.registry)
    local = LocalNetworks(engine.networks, engine.registry, *subnet, clock)
    NetworkHandlers(local, cluster_networks).add_routes(router)
    NetworkConnectHandlers(engine, gateway).add_routes(router)
    usage.add_health_trial_route(router, engine)
    add_host_paths_route(router, engine.plugins)
    add_start_check_route(router, engine.plugins)
    cluster.add_routes(router, gateway)
    return router
