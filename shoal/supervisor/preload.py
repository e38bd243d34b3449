"""Import the modules that agent and manager share, before the supervisor forks both.

Their memory pages are then shared until a process writes to them. Reference counting writes, so
each program copies a third of the pages over time. A module that only one program needs is
therefore imported after the fork.
"""

import importlib
import importlib.util
import os
from collections.abc import Sequence

from shoal.common.linux.process_memory import StartupMemory, limit_heap
from shoal.common.pki.system_certificates import without_system_certificates
from shoal.model.errors import FailedPrecondition

SHARED_MODULES = (
    "proto.ca_pb2_grpc",
    "proto.convert",
    "proto.dispatcher_pb2_grpc",
    "proto.images_pb2",
    "proto.images_pb2_grpc",
    "proto.members_pb2_grpc",
    "shoal.common.cluster.advertise",
    "shoal.common.engine_http.audit_query",
    "shoal.common.engine_http.shared_filters",
    "shoal.common.engine_http.reverse_proxy",
    "shoal.common.engine_http.server",
    "shoal.common.engine_http.unix_client",
    "shoal.common.outbound.http_client",
    "shoal.common.pki.image_tickets",
    "shoal.common.host.ports",
    "shoal.common.host.swarm_ports",
    "shoal.common.outbound.proxies",
    "shoal.common.random_values",
    "shoal.common.host.supervisor_client",
    "shoal.common.cluster.join_token",
    "shoal.common.cluster.join_wire",
    "shoal.common.aio.uninterrupted",
    "shoal.common.aio.unix_connections",
    "shoal.common.host.data_key_files",
    "shoal.common.linux.keep_alive",
    "shoal.common.cluster.known_managers",
    "shoal.common.aio.late_imports",
    "shoal.common.aio.child_processes",
    "shoal.common.log",
    "shoal.common.linux.process_memory",
    "shoal.common.linux.programs",
    "shoal.common.host.release_files",
    "shoal.common.host.force_new_cluster_request",
    "shoal.common.cluster.certificate_renewal",
    "shoal.common.host.restore_request",
    "shoal.common.cluster.rpc",
    "shoal.common.cluster.grpc_watch",
    "shoal.common.aio.background_loops",
    "shoal.common.aio.dedicated_thread",
    "shoal.common.aio.stalls",
    "shoal.common.aio.concurrent",
    "shoal.common.cluster.vital_files",
    "shoal.common.host.damaged_files",
    "shoal.common.host.host_problems",
    "shoal.common.host.running_copies",
    "shoal.common.host.share_watch",
    "shoal.common.host.spare_copies",
    "shoal.common.host.store_socket",
    "shoal.common.linux.background_work",
    "queue",
    "shoal.model.store_health",
    "shoal.model.api.charts",
    "shoal.model.api.host_usage",
    "shoal.model.api.metrics",
    "shoal.model.api.node_checks.host_paths",
    "shoal.model.api.quorum",
    "shoal.model.api.reboots",
    "shoal.model.api.repositories",
    "shoal.model.api.self_test",
    "shoal.model.capabilities",
    "shoal.model.logs.search",
    "shoal.model.apps.lifecycle",
    "shoal.model.apps.listening_ports",
    "shoal.model.apps.names",
    "shoal.model.apps.port_addresses",
    "shoal.model.apps.versions",
    "shoal.model.assignment",
    "shoal.model.access.image_names",
    "shoal.model.access.privileges",
    "shoal.model.built_steps",
    "shoal.model.defaults",
    "shoal.model.git.reviews",
    "shoal.model.ingress.certificates",
    "shoal.model.ingress.delivery",
    "shoal.model.ingress.probes",
    "shoal.model.ingress.routes",
    "shoal.model.ingress.traefik_source",
    "shoal.model.git.grants",
    "shoal.model.objects",
    "shoal.model.formats.registry_auth",
    "shoal.model.formats.wording",
    "shoal.model.subnet_conflicts",
    "shoal.model.stack_labels",
    "shoal.model.task_labels",
    "shoal.model.traffic",
    "shoal.model.validate.cluster",
    "shoal.model.mesh_addresses",
    "shoal.model.validate.mesh",
    "shoal.model.validate.mounts",
    "shoal.model.validate.network",
    "shoal.model.validate.node",
    "shoal.model.volumes.copies_label",
    "shoal.model.volumes.data_mounts",
    "shoal.model.volumes.database_files",
    "shoal.model.volumes.dump_settings",
    "shoal.model.volumes.locations",
    "shoal.model.volumes.option_changes",
    "shoal.model.volumes.written_volumes",
    "shoal.model.api.volume_transfer",
    "shoal.model.api.volume_moves",
    "shoal.model.host_paths",
    "shoal.model.ingress.port_readiness",
    "shoal.model.sidecars",
    "shoal.model.nodes.restarts",
    "shoal.model.shutdowns",
    "shoal.model.node_identity",
)
"""Modules whose imports cover everything that both agent and manager need."""


def preload(shared: Sequence[str], programs: Sequence[str]) -> None:
    """Import the shared modules, check that the programs exist, and prepare memory for forks.

    Raises:
        FailedPrecondition: a module is missing, or importing one started a thread.
    """
    with without_system_certificates():
        for module in shared:
            _import(module)
    for module in programs:
        _check_installed(module)
    threads = len(os.listdir("/proc/self/task"))
    if threads > 1:
        raise FailedPrecondition(
            f"importing {', '.join(shared)} started {threads - 1} threads: "
            f"a host process with threads cannot fork"
        )
    limit_heap()
    # Keep the garbage collector off the objects that exist now: it would write to their pages,
    # and so copy them.
    StartupMemory().release()


def _import(module: str) -> None:
    try:
        importlib.import_module(module)
    except ImportError as error:
        raise _installation_error(module, str(error)) from error


def _check_installed(module: str) -> None:
    """Check that a module exists; its own process imports it."""
    try:
        found = importlib.util.find_spec(module)
    except ImportError as error:
        raise _installation_error(module, str(error)) from error
    if found is None:
        raise _installation_error(module, "there is no such module")


def _installation_error(module: str, reason: str) -> FailedPrecondition:
    return FailedPrecondition(
        f"module {module} cannot be imported, the installation is incomplete: {reason}"
    )
