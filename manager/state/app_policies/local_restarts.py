"""Decides which containers their node restarts while it has no manager. Pure.

To the cluster, such a container equals one that never crashed. So a task qualifies only if no
manager needs to know of its exit: for a rollback, a count of attempts, a sidecar or a volume.
A boot is different, because the managers may have replaced the task while its host was off.
"""

from manager.state.app_policies.app_facts import AppFacts
from manager.state.app_policies.job_runs import updates_like_job
from manager.state.app_policies.lone_workers import is_lone_worker
from manager.state.app_policies.service_data import has_data
from manager.state.sidecars import shares_namespaces
from manager.state.view import View
from shoal.model.apps.one_shot import may_run_once
from shoal.model.apps.scale import spec_digest
from shoal.model.apps.spec_journal import Outcome, SpecJournal, journal_key
from shoal.model.assignment import LocalRestarts
from shoal.model.defaults import is_job, mounts_in, restart_rule, update_rule
from shoal.model.ingress.traefik_source import is_proxy
from shoal.model.nodes.plugins import is_volume_plugin
from shoal.model.objects import Task
from shoal.model.replication.records import ReplicatedVolume
from shoal.model.states import Availability, RestartCondition, UpdateOrder
from shoal.model.volumes.data_mounts import data_mounts
from shoal.model.volumes.local_volumes import is_network_filesystem, volumes_of_task


def local_restarts(view: View, task: Task, app: AppFacts) -> LocalRestarts | None:
    """Return what the task's node does while it has no manager; None: as in Swarm."""
    spec = task.service_spec
    is_ingress = is_proxy(spec.name, task.spec.container_spec)
    if not is_ingress and not app.is_deployed:
        return None
    if not _is_always_replaced(view, task) or not (is_ingress or has_worked(view, task)):
        return LocalRestarts()
    rule = restart_rule(spec)
    after_boot = _may_start_after_boot(view, task)
    return LocalRestarts(
        after_failure=True,
        # Without a restart policy, exit code 0 may show that the service is a job.
        after_success=rule.condition is RestartCondition.ANY and not may_run_once(spec),
        delay_ms=round(rule.delay.total_seconds() * 1000),
        after_boot=after_boot,
        may_run_twice=after_boot and _may_run_twice(view, task),
    )


def _may_start_after_boot(view: View, task: Task) -> bool:
    """Autolock promises that no disk has a usable secret, and a start would need them there."""
    cluster = view.cluster()
    node = view.node(task.node_id) if task.node_id is not None else None
    if cluster is not None and cluster.spec.encryption_config.auto_lock_managers:
        return False
    return task.wanted and node is not None and node.spec.availability != Availability.DRAIN


def _may_run_twice(view: View, task: Task) -> bool:
    """Whether the task has no data, and its updates run it beside its replacement anyway."""
    service = view.service(task.service_id)
    if service is None or has_data(view, service) or data_mounts(task.service_spec):
        return False
    if is_lone_worker(view, service) or updates_like_job(view, service):
        return False
    specs = (task.service_spec, service.spec)
    return all(update_rule(spec).order is UpdateOrder.START_FIRST for spec in specs)


def _is_always_replaced(view: View, task: Task) -> bool:
    """Whether a manager would do no more after a failure than start an equal container."""
    spec, rule = task.service_spec, restart_rule(task.service_spec)
    if rule.condition is RestartCondition.NONE or rule.max_attempts or is_job(spec):
        return False
    return not shares_namespaces(view, spec) and not _has_movable_volume(view, task)


def has_worked(view: View, task: Task) -> bool:
    """Whether the task's spec has outlasted a monitor period."""
    service = view.service(task.service_id)
    journal = view.keyed(SpecJournal, journal_key(service)) if service is not None else None
    if service is None or journal is None:
        return False
    worked = {entry.digest for entry in journal.entries if entry.outcome is Outcome.WORKED}
    is_present = (
        journal.spec_version == service.spec_version and task.spec == service.spec.task_template
    )
    if is_present and journal.entries[-1].digest in worked:
        return True
    return bool(worked) and spec_digest(task.service_spec) in worked


def _has_movable_volume(view: View, task: Task) -> bool:
    """Whether a task on another node could write to one of its volumes.

    The node also refuses for what only it knows, such as a bind mount of a network share.
    """
    for mount in mounts_in(task.service_spec):
        driver = mount.volume_options.driver_config if mount.volume_options else None
        if driver is not None and is_volume_plugin(driver.name):
            return True
        if driver is not None and is_network_filesystem(driver.options.get("type", "")):
            return True
    names = volumes_of_task(task, task.service_spec)
    return any(view.keyed(ReplicatedVolume, name) is not None for name in names)
