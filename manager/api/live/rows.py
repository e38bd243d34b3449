"""Converts nodes, services and tasks into the rows of the live state. Pure."""

from msgspec.structs import replace

from manager.apps.api_views.app import service_status
from manager.monitoring.problems.service_state import Standing, exit_code_of
from manager.orchestration.services.rolling_update import next_deadline
from manager.orchestration.tasks.readiness import IN_PROGRESS, PAUSED, update_state
from manager.orchestration.tasks.slots import OutdatedTasks
from manager.orchestration.tasks.update_rules import rolls_back, rule_of
from manager.reboots.requests import why_needed
from manager.reboots.status import is_away, is_queued, reboot_state
from manager.state.serving import is_down, shown_desired_state
from manager.state.view import View, contact_address_of, is_lost, public_addresses_of
from shoal.model.api.apps.status import ServiceStatus
from shoal.model.api.host_usage import HostUsage
from shoal.model.api.live_state import NodeRow, RolloutRow, ServiceRow, TaskRow
from shoal.model.apps.lifecycle import is_temporary
from shoal.model.apps.versions import app_of
from shoal.model.canary.records import CANDIDATE_OF_LABEL, Canary, CanaryMode
from shoal.model.defaults import mode_of
from shoal.model.formats.port_ranges import with_ranges
from shoal.model.ids import NodeID, ServiceID
from shoal.model.objects import Node, NodeDescription, Task
from shoal.model.states import Availability, NodeState, TaskState

_STEPS = 200
"""Usage is rounded to this many steps of the total, so that rows do not change constantly."""
_CPU_STEP = 5


def node_row(view: View, node: Node, usage: HostUsage | None) -> NodeRow:
    described, totals = node.description or NodeDescription(), view.totals(node.id)
    usage = usage if usage and not is_lost(node) else HostUsage()
    memory = described.resources.memory_bytes
    state = NodeState.DISCONNECTED if is_lost(node) and not is_down(node) else node.state
    return NodeRow(
        id=node.id,
        name=node.name,
        address=contact_address_of(view, node),
        public_addresses=public_addresses_of(view, node),
        role=node.spec.role,
        state=state,
        shown_state=_shown_node_state(view, node, state),
        is_away=is_away(view, node.id),
        is_reboot_queued=is_queued(view, node.id),
        down_since=node.down_since if is_down(node) else None,
        availability=node.spec.availability,
        message=node.message,
        platform=f"{described.platform.os}/{described.platform.architecture}".strip("/"),
        release=usage.release,
        labels=node.spec.labels,
        tasks=totals.tasks,
        nano_cpus=described.resources.nano_cpus,
        reserved_nano_cpus=totals.nano_cpus,
        used_cpu_percent=usage.cpu_percent and round(usage.cpu_percent / _CPU_STEP) * _CPU_STEP,
        memory_bytes=memory,
        reserved_memory_bytes=totals.memory_bytes,
        used_memory_bytes=_rounded(usage.used_memory_bytes, memory),
        disk_bytes=usage.disk_bytes,
        used_disk_bytes=_rounded(usage.disk_bytes - usage.free_disk_bytes, usage.disk_bytes),
        reboot=reboot_state(view, node.id),
        reboot_needed=why_needed(view, node.id),
    )


def _shown_node_state(view: View, node: Node, state: NodeState) -> str:
    if is_away(view, node.id):
        return reboot_state(view, node.id)
    if state is not NodeState.READY or node.spec.availability == Availability.ACTIVE:
        return state
    if node.spec.availability == Availability.PAUSE:
        return "paused"
    return "draining" if view.totals(node.id).tasks else "drained"


def _rounded(used: int, total: int) -> int:
    return round(_STEPS * used / total) * total // _STEPS if total else 0


def service_row(view: View, standing: Standing, host: NodeID, fault: str = "") -> ServiceRow:
    """Return the row of a service. With a `fault`, such as errors at its URL, it is failing."""
    service = standing.service
    status = service_status(view, service, standing.tasks, host)
    if fault and status.state == "running":
        status = replace(status, state="failing", message=fault)
    app = app_of(service.spec.labels)
    is_stopped = status.state in ("stopped", "stopping")
    is_over = status.state in ("completed", "failed")
    return ServiceRow(
        id=service.id,
        name=service.spec.name,
        app=app,
        key=status.name if app and not is_temporary(service.spec.labels) else "",
        image=status.image,
        mode=mode_of(service.spec),
        state=status.state,
        shown_state=_shown_state(status),
        message=status.message,
        running=status.running,
        desired=status.desired,
        urls=status.urls,
        ports=tuple(with_ranges(status.ports)),
        version=service.version,
        updated_at=service.updated_at,
        can_roll_back=service.previous_spec is not None,
        is_job=status.is_job,
        is_lasting=status.is_lasting,
        is_up=not (is_stopped or is_over or status.has_no_replicas),
        can_start=status.has_ended or (is_stopped and not status.activity),
        has_no_replicas=status.has_no_replicas,
        activity=status.activity,
        rollout=_rollout(view, standing),
        scaling=status.scaling,
        canary=canary_mode(view, service.id),
        candidate_of=service.spec.labels.get(CANDIDATE_OF_LABEL, ""),
    )


def _shown_state(status: ServiceStatus) -> str:
    """A badge has one word for what `shoal status` adds: a canary, or an outage."""
    state = status.shown_state
    if state == "running" and status.canary is not None:
        return "preview" if status.canary.mode == CanaryMode.PREVIEW else "canary"
    return "down" if status.down and state in ("paused", "waiting") else state


def canary_mode(view: View, service: ServiceID) -> str:
    canary = view.keyed(Canary, service)
    return "" if canary is None or canary.has_ended else canary.mode


def _rollout(view: View, standing: Standing) -> RolloutRow | None:
    service, tasks = standing.service, standing.tasks
    if (status := service.update_status) is None or update_state(service) is None:
        return None
    return RolloutRow(
        state=status.state,
        message=status.message,
        started_at=status.started_at,
        completed_at=status.completed_at,
        old=max(standing.serving - len(tasks.running), 0),
        new=len(tasks.running),
        starting=len(tasks.coming),
        failed=len(service.update.failed) if service.update else 0,
        deadline=next_deadline(view, service),
        failure_action=rule_of(service).failure_action,
        has_ended=status.state not in (*IN_PROGRESS, *PAUSED),
        is_paused=status.state in PAUSED,
        is_rollback=rolls_back(service),
    )


def task_row(task: Task, outdated: OutdatedTasks) -> TaskRow:
    status, desired = task.status, shown_desired_state(outdated.view, task)
    is_stopping = not task.ended and desired >= TaskState.SHUTDOWN
    return TaskRow(
        id=task.id,
        service_id=task.service_id,
        slot=task.slot,
        node_id=task.node_id or "",
        state=status.state.api_name,
        shown_state="stopping" if is_stopping else status.state.api_name,
        has_ended=task.ended,
        desired_state=desired.api_name,
        error=status.err,
        exit_code=exit_code_of(task),
        container_id=status.container.container_id if status.container else "",
        since=status.timestamp,
        old=outdated.includes(task),
    )
