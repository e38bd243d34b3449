"""Builds the API's view of an app's state and URLs. Pure."""

from collections.abc import Iterator

from manager.apps.api_views.canaries import running_canary
from manager.apps.api_views.data_activity import data_activity
from manager.apps.api_views.history import services_behind
from manager.apps.api_views.scaling import scaling_status
from manager.apps.history.history_store import read_history
from manager.ingress.traefik_service import active_settings
from manager.orchestration.scheduler.port_nodes import stays_for_ports
from manager.orchestration.services.cron_jobs import planned_run, run_start
from manager.orchestration.tasks.cron_schedules import schedules_of
from manager.orchestration.tasks.readiness import (
    NO_NODE,
    PAUSED,
    Readiness,
    readiness_of,
    trouble_of,
    update_state,
)
from manager.orchestration.tasks.slots import unreachable
from manager.orchestration.updates.journal_entries import entries_of
from manager.state.app_policies.job_runs import blocking_run
from manager.state.app_policies.role_table import Occasion, command_for, ruling
from manager.state.ip_versions import WILDCARDS, ip_version_of
from manager.state.pauses import CRON_JOBS
from manager.state.replicas import is_asleep
from manager.state.serving import count_tasks, is_down, is_unhealthy
from manager.state.view import (
    View,
    contact_address_of,
    creation_order,
    has_mesh,
    is_stopped,
    public_addresses_of,
)
from shoal.model.api.apps.review_apps import ReviewStatus
from shoal.model.api.apps.status import AppStatus, ServiceStatus
from shoal.model.apps.lifecycle import is_one_off
from shoal.model.apps.one_shot import BECAME_JOB, is_one_shot
from shoal.model.apps.spec_journal import Outcome
from shoal.model.apps.versions import app_of, short_name
from shoal.model.backups.take_over import UNTIL_TAKE_OVER
from shoal.model.defaults import (
    image_of,
    ingress_ports,
    is_job,
    is_periodic,
    job_schedule,
    mode_of,
    protocol_of,
)
from shoal.model.formats.addresses import host_and_port
from shoal.model.git.reviews import ReviewApp
from shoal.model.ids import NodeID
from shoal.model.ingress.routes import urls_of
from shoal.model.objects import Service
from shoal.model.run_options import address_ports
from shoal.model.shoal_labels import LOCAL_ONLY, is_on
from shoal.model.states import UpdateState

_UPDATE_WORDS = {
    UpdateState.UPDATING: "updating",
    UpdateState.ROLLBACK_STARTED: "rolling back",
    **dict.fromkeys(PAUSED, "paused"),
}


def app_status(view: View, app: str, host: NodeID) -> AppStatus:
    """Return an app's status. Ports that are the same on all nodes are shown at `host`."""
    services = sorted(view.services_of_app(app), key=lambda service: service.spec.name)
    history, review = read_history(view, app), view.keyed(ReviewApp, app)
    return AppStatus(
        name=app,
        version=history.current_number,
        newest_version=history.running_number,
        behind=services_behind(view, history),
        services=tuple(
            service_status(view, service, readiness_of(view, service), host)
            for service in services
        ),
        review=review_status(view, review) if review else None,
    )


def review_status(view: View, review: ReviewApp) -> ReviewStatus:
    services = view.services_of_app(review.own_name) if active_settings(view) else ()
    urls = {url for service in services for url in urls_of(service.spec)}
    return ReviewStatus(
        name=review.name,
        app=review.own_name,
        of=review.app,
        domain=review.domain,
        urls=tuple(sorted(urls, key=lambda url: (len(url.split("/")[2]), url))),
        expires=review.expires,
        is_ending=review.is_ending,
    )


def service_status(
    view: View, service: Service, tasks: Readiness, host: NodeID
) -> ServiceStatus:
    """Return the status of one service, whether or not it belongs to an app."""
    state, message = _state(view, service, tasks)
    if activity := data_activity(view, service):
        message = f"the rollout is {activity}, and the app starts again afterwards"
    of_any_spec = 0 if is_job(service.spec) else count_tasks(view, service).running
    running = max(tasks.ready - _ended_replicas(service, tasks), of_any_spec)
    return ServiceStatus(
        name=short_name(service.spec),
        id=service.id,
        image=image_of(service.spec),
        state=state,
        message=message,
        activity=activity,
        running=running,
        down=not (running or is_job(service.spec)) and (tasks.desired > 0 or tasks.lacks_nodes),
        has_ended=_has_ended(view, service, tasks),
        desired=tasks.desired,
        canary=running_canary(view, service),
        scaling=scaling_status(view, service),
        mode=mode_of(service.spec).value,
        next_run=planned_run(view, service),
        run_started=run_start(view, service) if is_periodic(service.spec) else None,
        urls=tuple(urls_of(service.spec)) if active_settings(view) is not None else (),
        ports=tuple(dict.fromkeys(_ports(view, service, tasks, host))),
    )


def _ended_replicas(service: Service, tasks: Readiness) -> int:
    """Count the replicas of an app's service that have exited with 0 while others run."""
    is_service = app_of(service.spec.labels) and not is_job(service.spec)
    return len(tasks.completed) if is_service and tasks.running else 0


def _has_ended(view: View, service: Service, tasks: Readiness) -> bool:
    if is_job(service.spec) or not app_of(service.spec.labels):
        return False
    if tasks.given_up or not tasks.completed:
        return bool(tasks.given_up)
    return ruling(view, service, Occasion.START, tasks.completed).runs


def _state(view: View, service: Service, tasks: Readiness) -> tuple[str, str]:
    if is_asleep(view, service):
        return "asleep", "the next request wakes it"
    if is_stopped(view, service):
        left = view.tasks_of_service(service.id)
        is_over = all(task.ended or unreachable(view, task) for task in left)
        return "stopped" if is_over else "stopping", ""
    if is_one_off(service.spec.labels):
        if tasks.crashed:
            return "failed", trouble_of(tasks.crashed[0])
        return "completed" if tasks.completed else "running", "a one-off task"
    if any(blocking_run(view, task) for task in tasks.coming):
        return (
            "waiting",
            "a run may still be in progress on a node where Shoal does not respond",
        )
    if schedule := job_schedule(service.spec):
        if tasks.crashed and not tasks.completed:
            return "failing", trouble_of(max(tasks.crashed, key=creation_order))
        is_paused = bool(schedules_of(service.spec)) and CRON_JOBS.holds(view)
        return "scheduled", f"{schedule}, {UNTIL_TAKE_OVER}" if is_paused else schedule
    return _state_of_tasks(view, service, tasks)


def _state_of_tasks(view: View, service: Service, tasks: Readiness) -> tuple[str, str]:
    update = service.update_status
    if update is not None and update_state(service) in _UPDATE_WORDS:
        return _UPDATE_WORDS[update.state], update.message
    if tasks.is_ready:
        if _has_failed_update(view, service):
            return "running", "its last update was rolled back"
        if ended := _ended_replicas(service, tasks):
            return "running", (
                f"{ended} of {tasks.desired} replicas exited with status 0;"
                f" {command_for('app start', service.spec)} starts them again"
            )
        state = "completed" if tasks.completed and not tasks.running else "running"
        return state, BECAME_JOB if is_one_shot(service.spec) else ""
    if tasks.lacks_nodes:
        return "waiting", NO_NODE
    if tasks.blocked is not None:
        return "failing" if is_unhealthy(tasks.blocked) else "waiting", trouble_of(
            tasks.blocked
        )
    if failed := (*tasks.crashed, *tasks.given_up):
        return "failing", trouble_of(max(failed, key=creation_order))
    return "starting", ""


def _has_failed_update(view: View, service: Service) -> bool:
    """Whether the service was rolled back after a failure."""
    if update_state(service) is not UpdateState.ROLLBACK_COMPLETED:
        return False
    outcomes = [entry.outcome for entry in entries_of(view, service)[-2:-1]]
    return service.previous_spec is None or outcomes == [Outcome.FAILED]


def _ports(view: View, service: Service, tasks: Readiness, host: NodeID) -> Iterator[str]:
    published = [
        (node, port)
        for port in ingress_ports(service.endpoint.ports)
        for node in _entry_nodes(view, service, tasks, host)
    ]
    for task in tasks.running:
        published += [(task.node_id or host, port) for port in task.status.ports]
    for identity, port in published:
        if (node := view.node(identity)) is not None and node.addr:
            address = contact_address_of(view, node)
            if (version := ip_version_of(service.spec, port)) == (4 if ":" in address else 6):
                address = WILDCARDS[version]  # it is closed at the node's usual address
            yield _address(address, port.published_port, protocol_of(port))
    nodes = (view.node(task.node_id or host) for task in tasks.running)
    names = " and ".join(sorted({node.name for node in nodes if node is not None}))
    for binding in address_ports(service.spec.labels) if names else ():
        # Only the node knows a dynamically assigned port. It reports those on 0.0.0.0.
        if binding.published and binding.address != WILDCARDS[4]:
            yield f"{_address(binding.address, binding.published, binding.protocol)} on {names}"


def _entry_nodes(view: View, service: Service, tasks: Readiness, host: NodeID) -> list[NodeID]:
    """Return the nodes at which to connect to a service's routing mesh ports."""
    running = {task.node_id for task in tasks.running if task.node_id}
    nodes = sorted(filter(None, map(view.node, running)), key=lambda node: node.name)
    if is_on(service.spec.labels, LOCAL_ONLY):
        return [node.id for node in nodes]
    if stays_for_ports(view, service.spec):
        for node in nodes:
            if not is_down(node) and public_addresses_of(view, node):
                return [node.id]
    return [_entry_node(view, host)]


def _entry_node(view: View, host: NodeID) -> NodeID:
    """Return `host`, or if it is behind NAT, a node that visitors reach."""
    own = view.node(host)
    if own is None or not has_mesh(view) or public_addresses_of(view, own):
        return host
    public = (n.id for n in view.nodes() if not is_down(n) and public_addresses_of(view, n))
    return next(public, host)


def _address(ip: str, port: int, protocol: str) -> str:
    return f"{host_and_port(ip, port)}/{protocol}"
