"""Decides which containers their node restarts while it has no manager. Pure.

To the cluster, such a container equals one that never crashed. So a task qualifies only if no
manager needs to know of its exit: for a rollback, a count of attempts, a sidecar or a volume.
"""

from manager.state.lifecycle.app_facts import AppFacts
from manager.state.sidecars import shares_namespaces
from manager.state.view import View
from shoal.model.apps.one_shot import may_run_once
from shoal.model.apps.scale import spec_digest
from shoal.model.apps.spec_journal import Outcome, SpecJournal, journal_key
from shoal.model.assignment import LocalRestarts
from shoal.model.defaults import is_job, mounts_in, restart_rule
from shoal.model.ingress.traefik_source import is_proxy
from shoal.model.nodes.plugins import is_volume_plugin
from shoal.model.objects import Task
from shoal.model.replication.records import ReplicatedVolume
from shoal.model.states import RestartCondition
from shoal.model.volumes.local_volumes import is_network_filesystem, volumes_of_task


def local_restarts(view: View, task: Task, app: AppFacts) -> LocalRestarts | None:
    """Return what the task's node does while it has no manager; None: as in Swarm."""
    spec = task.service_spec
    is_ingress = is_proxy(spec.name, task.spec.container_spec)
    if not is_ingress and not app.is_deployed:
        return None
    if not _is_always_replaced(view, task) or not (is_ingress or _has_worked(view, task)):
        return LocalRestarts()
    rule = restart_rule(spec)
    return LocalRestarts(
        after_failure=True,
        # Without a restart policy, exit code 0 may show that the service is a job.
        after_success=rule.condition is RestartCondition.ANY and not may_run_once(spec),
        delay_ms=round(rule.delay.total_seconds() * 1000),
    )


def _is_always_replaced(view: View, task: Task) -> bool:
    """Whether a manager would do no more after a failure than start an equal container."""
    spec, rule = task.service_spec, restart_rule(task.service_spec)
    if rule.condition is RestartCondition.NONE or rule.max_attempts or is_job(spec):
        return False
    return not shares_namespaces(view, spec) and not _has_movable_volume(view, task)


def _has_worked(view: View, task: Task) -> bool:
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
