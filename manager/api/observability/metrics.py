"""Metrics of the cluster, the control loop and the store, fetched by this host's agent."""

import asyncio
from collections import Counter
from collections.abc import Iterator

from manager.api.backend import Backend
from manager.cluster_objects.operations import ClusterOperations
from manager.ingress.certificates.inventory import Inventory
from manager.orchestration.control_loop.statistics import PASS_BOUNDS, LoopStatistics
from manager.orchestration.control_loop.table import TABLE
from manager.state.app_policies.restarting_nodes import counts_as_ready
from manager.state.replicas import is_asleep
from manager.state.serving import count_tasks
from manager.state.view import View
from manager.volumes.replication.status import volume_statuses
from shoal.model.api.metrics import Sample, histogram_samples, sample
from shoal.model.apps.versions import app_of
from shoal.model.autoscaling.settings import active_scale_settings
from shoal.model.canary.records import Canary
from shoal.model.defaults import mode_of
from shoal.model.errors import Unavailable
from shoal.model.objects import Service
from shoal.model.states import TaskState

_USAGE_SECONDS = 3.0


async def manager_samples(backend: Backend) -> list[Sample]:
    """Return the manager's metrics. Without a quorum, omit the stale cluster metrics."""
    operations, view = backend.operations, backend.operations.memory
    async with asyncio.TaskGroup() as group:
        is_current = group.create_task(_is_current(operations), name="read barrier")
        of_store = await _store_samples(operations)
    # A single manager's barrier does not query etcd, so it would miss a hung etcd.
    has_quorum = is_current.result() and bool(of_store)
    samples = [
        sample("manager_has_quorum", has_quorum),
        sample("manager_is_leader", has_quorum and backend.leader() == operations.me),
        sample("store_revision", view.revision),
        *of_store,
        *_loop_samples(backend.loop_statistics),
    ]
    if not has_quorum:
        return samples
    states = Counter[TaskState]()
    for service in list(view.services()):
        samples += service_samples(view, service)
        states.update(task.status.state for task in view.tasks_of_service(service.id))
        await asyncio.sleep(0)  # let other requests run in a large cluster
    samples += [sample("cluster_tasks", states[state], state.api_name) for state in TaskState]
    return [*samples, *_node_samples(view), *volume_samples(view), *_certificate_samples(view)]


async def _is_current(operations: ClusterOperations) -> bool:
    try:
        await operations.barrier.wait()
    except Unavailable:
        return False
    return True


async def _store_samples(operations: ClusterOperations) -> list[Sample]:
    try:
        async with asyncio.timeout(_USAGE_SECONDS):
            usage = await operations.store_usage()
    except Unavailable, TimeoutError:
        return []
    return [
        sample("store_used_bytes", usage.data),
        sample("store_file_bytes", usage.file),
        sample("store_quota_bytes", usage.quota),
    ]


def _loop_samples(loop: LoopStatistics) -> Iterator[Sample]:
    yield from histogram_samples(
        "control_loop_pass_duration_seconds", PASS_BOUNDS, loop.passes, loop.pass_seconds
    )
    for name in dict.fromkeys(row.name for row in TABLE):
        yield sample("control_loop_decisions_total", loop.decisions[name], name)
    yield sample("control_loop_conflicts_total", loop.conflicts)
    yield sample("control_loop_errors_total", loop.errors)


def service_samples(view: View, service: Service) -> Iterator[Sample]:
    """Yield the metrics of a service, its canary and its autoscaling."""
    if service.pending_delete:  # a new service may have its name already
        return
    labels, mode = (service.spec.name, app_of(service.spec.labels)), mode_of(service.spec).value
    counts = count_tasks(view, service)
    yield sample("service_desired_tasks", counts.desired, *labels, mode)
    yield sample("service_running_tasks", counts.running, *labels, mode)
    if service.update_status is not None:
        yield sample("service_update_state", 1, *labels, service.update_status.state.value)
    if (canary := view.keyed(Canary, service.id)) is not None:
        yield sample("service_canary_phase", 1, *labels, canary.phase.value)
        if canary.is_routed:
            yield sample("service_canary_share_ratio", canary.share / 100, *labels)
    if (scale := active_scale_settings(service.spec)) is not None:
        yield sample("service_min_replicas", scale.min, *labels)
        yield sample("service_max_replicas", scale.max, *labels)
        yield sample("service_asleep", is_asleep(view, service), *labels)


def _node_samples(view: View) -> Iterator[Sample]:
    for node in view.nodes():
        labels, totals = (node.hostname, node.id), view.totals(node.id)
        is_ready, availability = counts_as_ready(view, node), node.spec.availability
        yield sample("cluster_node_ready", is_ready, *labels, node.role.value, availability)
        yield sample("cluster_node_reserved_cpus", totals.nano_cpus / 1e9, *labels)
        yield sample("cluster_node_reserved_memory_bytes", totals.memory_bytes, *labels)


def volume_samples(view: View) -> Iterator[Sample]:
    """Yield the metrics of the replicated volumes."""
    for volume in volume_statuses(view):
        labels = volume.name, volume.app
        yield sample("volume_current_copies", volume.current_copies, *labels)
        yield sample("volume_state", 1, *labels, volume.state.value)
        yield sample("volume_size_bytes", volume.size, *labels)
        if volume.used is not None:
            yield sample("volume_used_bytes", volume.used, *labels)
        for copy in volume.copies:
            state = "down" if copy.is_down else copy.state.value
            yield sample("volume_copy_state", 1, *labels, copy.hostname, copy.node, state)


def _certificate_samples(view: View) -> Iterator[Sample]:
    inventory = Inventory(view)
    for name in sorted(inventory.names):
        served = inventory.served(name)
        if known := [served] if served is not None else inventory.covering(name):
            end = max(certificate.not_after for certificate in known)
            yield sample("certificate_expiry_time_seconds", end.timestamp(), name)
