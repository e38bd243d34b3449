"""Converts nodes, services and tasks into the rows of the live state. Pure."""

from manager.apps.api_views.app import service_status
from manager.monitoring.problems.service_state import Standing, exit_code_of
from manager.orchestration.services.rolling_update import next_deadline
from manager.orchestration.tasks.readiness import update_state
from manager.orchestration.tasks.slots import OutdatedTasks
from manager.orchestration.tasks.update_rules import rule_of
from manager.reboots.requests import why_needed
from manager.reboots.status import reboot_state
from manager.state.serving import is_down, shown_desired_state
from manager.state.view import View, contact_address_of, is_lost, public_addresses_of
from shoal.model.api.host_usage import HostUsage
from shoal.model.api.live_state import NodeRow, RolloutRow, ServiceRow, TaskRow
from shoal.model.apps.versions import app_of
from shoal.model.canary.records import CANDIDATE_OF_LABEL, Canary
from shoal.model.defaults import is_job, mode_of
from shoal.model.formats.port_ranges import with_ranges
from shoal.model.ids import NodeID, ServiceID
from shoal.model.objects import Node, NodeDescription, Task
from shoal.model.states import NodeState

_STEPS = 200
"""Usage is rounded to this many steps of the total, so that rows do not change constantly."""
_CPU_STEP = 5


def node_row(view: View, node: Node, usage: HostUsage | None) -> NodeRow:
    described, totals = node.description or NodeDescription(), view.totals(node.id)
    usage = usage if usage and not is_lost(node) else HostUsage()
    memory = described.resources.memory_bytes
    return NodeRow(
        id=node.id,
        name=node.name,
        address=contact_address_of(view, node),
        public_addresses=public_addresses_of(view, node),
        role=node.spec.role,
        state=NodeState.DISCONNECTED if is_lost(node) and not is_down(node) else node.state,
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


def _rounded(used: int, total: int) -> int:
    return round(_STEPS * used / total) * total // _STEPS if total else 0


def service_row(view: View, standing: Standing, host: NodeID) -> ServiceRow:
    service, tasks = standing.service, standing.tasks
    status = service_status(view, service, tasks, host)
    return ServiceRow(
        id=service.id,
        name=service.spec.name,
        app=app_of(service.spec.labels),
        image=status.image,
        mode=mode_of(service.spec),
        state=status.state,
        message=status.message,
        running=tasks.ready if is_job(service.spec) else max(tasks.ready, standing.serving),
        desired=status.desired,
        urls=status.urls,
        ports=tuple(with_ranges(status.ports)),
        version=service.version,
        updated_at=service.updated_at,
        can_roll_back=service.previous_spec is not None,
        has_ended=status.has_ended,
        activity=status.activity,
        rollout=_rollout(view, standing),
        scaling=status.scaling,
        canary=canary_mode(view, service.id),
        candidate_of=service.spec.labels.get(CANDIDATE_OF_LABEL, ""),
    )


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
    )


def task_row(task: Task, outdated: OutdatedTasks) -> TaskRow:
    status = task.status
    return TaskRow(
        id=task.id,
        service_id=task.service_id,
        slot=task.slot,
        node_id=task.node_id or "",
        state=status.state.api_name,
        desired_state=shown_desired_state(outdated.view, task).api_name,
        error=status.err,
        exit_code=exit_code_of(task),
        container_id=status.container.container_id if status.container else "",
        since=status.timestamp,
        old=outdated.includes(task),
    )
