"""Starts the agent: builds all its parts, runs them, and stops them in order.

The supervisor calls `main` after the fork; `python -m agent` runs an agent alone, for
development. Containers keep running when the agent stops.
"""

import argparse
import asyncio
import random
import signal
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from contextlib import AsyncExitStack
from functools import partial
from typing import Any

import msgspec
import structlog

from agent.api import app, host_usage
from agent.api.build.routes import Builds
from agent.api.cluster import ClusterGateway
from agent.api.floating_ip import FloatingIPHandlers
from agent.api.listeners.managers_api import ManagersApi
from agent.api.listeners.read_only_socket import ReadOnlyApi
from agent.api.listeners.tcp_access import TcpAccess
from agent.api.listeners.unix_sockets import ListeningSockets
from agent.api.machine import MachineHandlers
from agent.api.mesh import MeshHandlers
from agent.api.observability import observe_host
from agent.api.quorum import QuorumHandlers
from agent.api.restore import RestoreHandlers
from agent.audit.host_log import HostLog
from agent.audit.recorder import Recorder
from agent.audit.socket_peers import SocketPeers
from agent.backups.leftovers import remove_leftovers
from agent.cluster.cluster_agent_factory import ClusterAgentFactory
from agent.cluster.host_cluster import HostCluster
from agent.cluster.host_replication import HostReplication
from agent.cluster.image_fetching import NodeImages
from agent.cluster.join_and_leave import JoinAndLeave
from agent.cluster.machine_reboot import find_obstacle, reboot_machine
from agent.cluster.network_endpoints import HostNetworkEndpoints
from agent.config import AgentConfig
from agent.disk.damage_review import DamageReview
from agent.disk.state_files import StateFiles
from agent.engine.container_shares import watch_container_shares
from agent.engine.engine import Engine, EngineSettings
from agent.git.leftovers import remove_git_jobs
from agent.image_cleanup.garbage_collection import ImageGarbageCollector, disk_usage_percent
from agent.image_cleanup.old_deploy_images import OldDeployImages
from agent.image_cleanup.removal import ImageRemoval, check_periodically
from agent.image_cleanup.unused_project_files import UnusedProjectFiles
from agent.images.repair import ImageRepair
from agent.images.store import ImageStore
from agent.mesh.host_mesh import Mesh
from agent.metrics.recent_activity import RecentActivity
from agent.network import default_bridge
from agent.network.dns.container_dns import ContainerDns
from agent.network.dns.service_discovery import DnsServiceDiscovery, OptionalDescriptorKeeper
from agent.network.forwarding_filter import forwarding_filter_of
from agent.network.host_network import HostNetwork
from agent.runtime.oci import cgroups
from agent.runtime.oci.apparmor import is_apparmor_enabled
from agent.runtime.oci.runtime import OciRuntime, OciSettings
from agent.self_test.leftovers import remove_test_objects
from agent.settings import (
    engine_settings,
    host_info,
    image_settings,
    installed_runtimes,
    plugin_settings,
)
from agent.shutdown import END_SECONDS, exit_after, shut_down, stop_containers
from agent.task_delays import cancel_waits
from agent.volumes.local_driver import Volumes
from shoal.common import log as logging
from shoal.common.aio.dedicated_thread import resolve_names_in_dedicated_threads
from shoal.common.aio.late_imports import import_in_thread
from shoal.common.aio.stalls import watching_stalls
from shoal.common.clock import Clock, SystemClock
from shoal.common.cluster.vital_files import repair_vital_files
from shoal.common.engine_http.router import Router
from shoal.common.engine_http.server import EngineServer
from shoal.common.host.config import HostConfig, load_config
from shoal.common.host.damaged_files import DamagedFiles
from shoal.common.host.host_problems import HostProblems
from shoal.common.host.kept_sockets import socket_group
from shoal.common.host.new_host import record_new_host
from shoal.common.host.state_layout import keep_directories
from shoal.common.host.supervisor_client import SupervisorClient
from shoal.common.host.supervisor_messages import (
    MACHINE_SHUTDOWN_SIGNAL,
)
from shoal.common.linux.background_work import ranking_work_below
from shoal.common.linux.process_memory import STARTUP_SECONDS, StartupMemory
from shoal.model.errors import ClusterError

_log = structlog.get_logger(__name__)

_NO_CONTROL = -1


def main(config: HostConfig, control_fd: int) -> None:
    """Run the agent until SIGTERM or SIGINT.

    `control_fd` is the connection to the supervisor, or -1. `MACHINE_SHUTDOWN_SIGNAL` also
    has the tasks moved, and stops the remaining containers.
    """
    logging.set_up_logging("agent")
    startup = StartupMemory()
    configured = _configured(config)
    with asyncio.Runner() as runner, ranking_work_below(configured.cgroup_parent):
        resolve_names_in_dedicated_threads(runner.get_loop())
        runner.get_loop().call_later(STARTUP_SECONDS, startup.release)
        runner.run(_run(configured, control_fd))


def _configured(host: HostConfig) -> AgentConfig:
    config = AgentConfig(host=host)
    fresh = not config.containers.exists()
    record_new_host(host)
    repair_vital_files(host)
    subnet = default_bridge.load_or_choose(
        config.state, config.link_prefix, fresh=fresh, run=config.run
    )
    keep_directories(config.state, DamagedFiles(config.state, config.run))
    return msgspec.structs.replace(config, local_subnet=subnet)


async def _run(config: AgentConfig, control_fd: int) -> None:
    stopping = asyncio.Event()
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stopping.set)
    machine_shutdown = asyncio.Event()

    def stop_all() -> None:
        machine_shutdown.set()
        stopping.set()

    loop.add_signal_handler(MACHINE_SHUTDOWN_SIGNAL, stop_all)
    async with AsyncExitStack() as stack:
        stack.enter_context(watching_stalls())
        shut_down_machine = await _serve(config, control_fd, stack)
        _log.info("agent is ready", socket=str(config.socket))
        await stopping.wait()
        shutting_down = machine_shutdown.is_set()
        _log.info("agent stops", containers="stopped too" if shutting_down else "keep running")
        if shutting_down:
            await shut_down_machine()
        else:
            exit_after(END_SECONDS)
        cancel_waits()


async def _serve(
    config: AgentConfig, control_fd: int, stack: AsyncExitStack
) -> Callable[[], Awaitable[None]]:
    """Start all components in dependency order; `stack` stops them in reverse.

    Returns the function that stops all containers, for a shutdown of the machine.
    """
    clock = SystemClock()
    mesh = await stack.enter_async_context(Mesh(config.host).running())
    hierarchies, files = cgroups.detect(), _state_files(config)
    images = ImageStore(config.images, clock, image_settings(config.host), files)
    await images.open()
    supervisor = SupervisorClient(control_fd) if control_fd >= 0 else None
    dns, sockets = await _take_descriptors(supervisor, stack)
    discovery = DnsServiceDiscovery(dns)
    network = await _start_network(config, discovery, clock, stack)
    runtimes = installed_runtimes(config.host.default_runtime, hierarchies)
    settings = engine_settings(config, hierarchies, tuple(runtimes))
    engine = await _start_engine(config, settings, runtimes, images, network, files, stack)
    nodes = ClusterAgentFactory(config, engine, images, network, files, clock)
    membership = HostCluster(config.host, supervisor, mesh, nodes.make, clock, nodes.rng)
    endpoints = HostNetworkEndpoints(membership, network.wait_for_network)
    (replication := nodes.replication).follow(membership)
    _connect(engine, images, network, membership, discovery, endpoints)
    await membership.restore()
    await engine.managed_plugins.open(plugin_settings(config, settings), images, stack)
    await _adopt_containers(engine, dns, images, replication)
    background = await stack.enter_async_context(asyncio.TaskGroup())
    host = host_info(config, settings.host_features, runtimes, clock)
    detach, check = engine.network_endpoints.leave_cluster, network.peer_probe.require_path_to
    commands = JoinAndLeave(config.host, membership, detach, check)
    gateway = ClusterGateway(config.manager_socket, membership, commands)
    builds = await stack.enter_async_context(Builds(config, engine, images, clock))
    router = app.build(engine, images, builds, gateway, host, config.bridge, clock)
    router.bind_all(RestoreHandlers(membership, commands, engine, config.manager_socket))
    router.bind_all(*_node_handlers(config, nodes, membership, commands, gateway))
    router.bind_lazily("replication", partial(_load_peer_handlers, replication))
    server, activity = await _api_server(config, engine, images, network, router, stack)
    coroutines = {
        "membership": membership.run(),
        "replicated volumes": replication.run(),
        "state files": files.run(),
        "shares": watch_container_shares(engine),
        "damaged files": DamageReview(config.host).run(),
        **_networking(network, discovery, endpoints, engine),
        "API for managers": ManagersApi(membership, server).run(),
        **_image_cleanup(config, images, engine, builds),
        **observe_host(config, engine, gateway, router, activity, clock),
    }
    running = _start_background(coroutines, background, stack)
    await _open_sockets(server, config, sockets, stack)
    if supervisor is not None:
        await supervisor.ready()
    stack.callback(gateway.stop_waiting)
    stop = partial(stop_containers, engine, replication, supervisor, running["membership"])
    return partial(shut_down, nodes, membership, engine, supervisor, stop)


def _state_files(config: AgentConfig) -> StateFiles:
    return StateFiles(config.run / "unwritten", DamagedFiles(config.state, config.run))


def _node_handlers(
    config: AgentConfig,
    nodes: ClusterAgentFactory,
    membership: HostCluster,
    commands: JoinAndLeave,
    gateway: ClusterGateway,
) -> tuple[object, ...]:
    return (
        MeshHandlers(membership.mesh, commands),
        FloatingIPHandlers(nodes.floating),
        QuorumHandlers(membership, gateway),
        MachineHandlers(
            nodes.machine.report,
            partial(reboot_machine, config.run),
            partial(find_obstacle, config.run),
        ),
    )


async def _load_peer_handlers(replication: HostReplication) -> tuple[object, ...]:
    await import_in_thread("agent.api.volume_copies")
    from agent.api.volume_copies import VolumeCopyHandlers

    return (VolumeCopyHandlers(replication.peer),)


async def _take_descriptors(
    supervisor: SupervisorClient | None, stack: AsyncExitStack
) -> tuple[ContainerDns, ListeningSockets]:
    """Return the parts whose sockets the supervisor has kept from the previous agent."""
    kept = await supervisor.take_descriptors() if supervisor is not None else {}
    dns = ContainerDns(OptionalDescriptorKeeper(supervisor), kept, random.SystemRandom())
    stack.push_async_callback(dns.stop)
    return dns, ListeningSockets(supervisor, kept)


async def _start_engine(
    config: AgentConfig,
    settings: EngineSettings,
    runtimes: Mapping[str, str],
    images: ImageStore,
    network: HostNetwork,
    files: StateFiles,
    stack: AsyncExitStack,
) -> Engine:
    clock = SystemClock()
    volumes = Volumes(config.volumes, clock, files.damaged)
    runtime = await stack.enter_async_context(_runtime(config, runtimes, clock))
    return await stack.enter_async_context(
        Engine(settings, runtime, images, network, volumes, files, clock)
    )


def _networking(
    network: HostNetwork,
    discovery: DnsServiceDiscovery,
    endpoints: HostNetworkEndpoints,
    engine: Engine,
) -> Mapping[str, Coroutine[Any, Any, None]]:
    return {
        "network": network.run(),
        "peer probe": network.peer_probe.run(),
        "names": discovery.run(),
        "network endpoints": endpoints.run(engine.network_endpoints),
    }


async def _start_network(
    config: AgentConfig, discovery: DnsServiceDiscovery, clock: Clock, stack: AsyncExitStack
) -> HostNetwork:
    network = HostNetwork(
        prefix=config.link_prefix,
        local_subnet=config.subnet,
        service_discovery=discovery,
        mtu=config.host.mtu,
        forwarding_filter=forwarding_filter_of(config.host),
        clock=clock,
    )
    await network.start()
    stack.push_async_callback(network.stop)
    return network


async def _adopt_containers(
    engine: Engine, dns: ContainerDns, images: ImageStore, replication: HostReplication
) -> None:
    """Adopt the previous agent's containers and volumes, then free unused resources."""
    await engine.adopt()
    await replication.restore()
    await remove_leftovers(engine)
    await remove_git_jobs(engine)
    try:
        await remove_test_objects(engine, images)
    except (ClusterError, OSError) as error:  # the next self-test tries again
        _log.warning("cannot clean up after a self-test", reason=str(error))
    await dns.close_unclaimed()
    await images.delete_hidden()


async def _api_server(
    config: AgentConfig,
    engine: Engine,
    images: ImageStore,
    network: HostNetwork,
    router: Router,
    stack: AsyncExitStack,
) -> tuple[EngineServer, RecentActivity]:
    peers = SocketPeers(config.host.hostname, config.manager_socket, engine.registry.name_of)
    audit = HostLog(config.state / "audit")
    audit.set_aside_damaged(engine.damaged_files)
    activity = host_usage.add_usage_route(
        router,
        engine,
        images,
        audit,
        network.peer_probe,
        HostProblems(config.run),
        str(config.state),
    )
    recorder = Recorder(
        audit,
        config.host.hostname,
        lambda name_or_id: engine.find(name_or_id).record.name,
        SystemClock(),
    )
    router.bind_all(recorder)
    server = EngineServer(router, identify=peers.identify, run_handler=recorder.run)
    await stack.enter_async_context(server)
    await stack.enter_async_context(
        TcpAccess(config.host, config.socket, peers.on_tcp, SystemClock())
    )
    return server, activity


def _connect(
    engine: Engine,
    images: ImageStore,
    network: HostNetwork,
    membership: HostCluster,
    dns: DnsServiceDiscovery,
    endpoints: HostNetworkEndpoints,
) -> None:
    """Give the engine and the image store access to DNS and the cluster."""
    images.other_hosts.find_cluster = lambda: _cluster_images(membership)
    engine.network_endpoints.dns, engine.network_endpoints.cluster = dns, endpoints
    engine.networks.in_cluster = lambda: membership.identity is not None
    engine.networks.assignments = membership.last_assignments
    membership.remove_task_containers = engine.remove_task_containers
    membership.routes = lambda: network.routes


def _cluster_images(membership: HostCluster) -> NodeImages | None:
    agent = membership.agent
    return agent.images if agent is not None else None


def _start_background(
    coroutines: Mapping[str, Coroutine[Any, Any, None]],
    background: asyncio.TaskGroup,
    stack: AsyncExitStack,
) -> Mapping[str, "asyncio.Task[None]"]:
    """Start the background coroutines; they are cancelled when the stack closes."""
    running = {
        name: background.create_task(coroutine, name=name)
        for name, coroutine in coroutines.items()
    }
    for task in running.values():
        stack.callback(task.cancel)
    return running


def _image_cleanup(
    config: AgentConfig, images: ImageStore, engine: Engine, builds: Builds
) -> Mapping[str, Coroutine[Any, Any, None]]:
    removal, clock = ImageRemoval(images, engine.events), SystemClock()
    collector = ImageGarbageCollector(
        images,
        removal,
        builds.cache_mounts,
        clock,
        config.host.reclaim_images_at,
        partial(disk_usage_percent, config.images),
    )
    return {
        "image garbage collection": collector.run(),
        "image repair": ImageRepair(images, HostProblems(config.run)).run(),
        "old images": check_periodically(
            OldDeployImages(images, removal).check, "old deploy images"
        ),
        "project files": check_periodically(
            UnusedProjectFiles(images, removal, clock).check, "uploaded project files"
        ),
    }


async def _open_sockets(
    server: EngineServer,
    config: AgentConfig,
    sockets: ListeningSockets,
    stack: AsyncExitStack,
) -> None:
    """Accept clients. `docker.sock` opens last: once it exists, the agent is ready."""
    read_only_api = ReadOnlyApi(config.socket)
    stack.push_async_callback(read_only_api.aclose)
    read_only_server = await stack.enter_async_context(EngineServer(read_only_api.router()))
    await read_only_server.serve_socket(
        await sockets.open(config.read_only_socket, socket_group("shoal-read"))
    )
    await server.serve_socket(await sockets.open(config.socket, socket_group("shoal")))
    await sockets.close_unused()


def _runtime(
    config: AgentConfig, runtimes: Mapping[str, str], clock: SystemClock
) -> OciRuntime:
    settings = OciSettings(
        root=config.run / "oci",
        cgroup_parent=config.cgroup_parent,
        program=next(iter(runtimes)),
        # Not in /run, which is mounted with noexec.
        copies=config.state.resolve() / "runtimes" if is_apparmor_enabled() else None,
    )
    return OciRuntime(settings, clock)


def _run_standalone() -> None:
    parser = argparse.ArgumentParser(prog="python -m agent")
    for flag in ("--state", "--run", "--address", "--hostname", "--instance"):
        parser.add_argument(flag)
    main(load_config(None, vars(parser.parse_args())), _NO_CONTROL)


if __name__ == "__main__":
    _run_standalone()
